"""A command and a function train on a Ray cluster."""

import json
import os
import pathlib
import runpy
import subprocess
import sys
import uuid

import launched_models
import pyarrow.fs
import pytest
import ray
import ray.tune
import safetensors.torch
import tomli
import torch
from conftest import BIN, DEADLINE, FORCE_SHARING, processes_of, start_script, wait_for
from ray.cluster_utils import Cluster

pytestmark = [pytest.mark.full, pytest.mark.cold]

# It trains until the file `enough` exists, or for the given number of steps. Each worker counts its steps in a file.
PROGRAM = """
import os, pathlib, sys, time, torch, transformers

marks, steps = pathlib.Path(sys.argv[1]), int(sys.argv[2])

class Model(torch.nn.Linear):
    def forward(self, x, labels):
        time.sleep(0 if steps else 0.04 * len(x))  # Without any work, all workers but one would sit out.
        return {"loss": (super().forward(x) - labels).square().mean()}

class Marks(transformers.TrainerCallback):
    def on_step_end(self, args, state, control, **_):
        with (marks / f"{state.is_world_process_zero}-{os.getenv('RAY_RAYLET_PID')}").open("a") as file:
            file.write(".")
        control.should_training_stop = state.global_step == steps if steps else (marks / "enough").exists()

torch.manual_seed(0)
args = transformers.TrainingArguments("out", max_steps=10**6, per_device_train_batch_size=12, optim="sgd",
                                      learning_rate=1e-3, save_strategy="no", logging_strategy="no",
                                      disable_tqdm=True, use_cpu=True)
trainer = transformers.Trainer(Model(8, 1), args, train_dataset=torch.load("rows.pt"), callbacks=[Marks()])
trainer.train()
trainer.save_model()
print("steps:", trainer.state.global_step)
"""


class LocalCluster(Cluster):
    def add_node(self, **options):
        """A node deletes the job's folder before it unpacks it. Real nodes share no disk, so each gets its own."""
        if self.head_node:  # The driver needs the default folder, which the head creates.
            options["runtime_env_dir_name"] = f"resources-{uuid.uuid4().hex[:8]}"
        return super().add_node(**options)


@pytest.fixture
def cluster(monkeypatch, tmp_path):
    monkeypatch.setenv("PYTHONPATH", str(BIN.parent / "python"))
    monkeypatch.setenv("RAY_worker_niceness", "0")
    cluster = LocalCluster(initialize_head=True, head_node_args={"num_cpus": 0, "include_dashboard": False})
    (tmp_path / "project").mkdir()
    yield cluster
    ray.shutdown()
    cluster.shutdown()


@pytest.mark.nightly
def test_an_unchanged_command_loses_its_first_node_and_gets_another(cluster, tmp_path, monkeypatch):
    nodes = {
        str(node.all_processes["raylet"][0].process.pid): node
        for node in [cluster.add_node(num_cpus=1) for _ in range(3)]
    }
    project = tmp_path / "project"
    (project / "train.py").write_text(PROGRAM)
    torch.save([{"x": row[:8], "labels": row[8:]} for row in torch.randn(1200, 9)], project / "rows.pt")
    written = (project / "train.py").stat().st_mtime_ns
    options = ["--on", "ray", "-np", "3", *FORCE_SHARING, "--split-batches", "on"]
    run = start_script("train.py", tmp_path, 0, options=options, cwd=project, RAY_ADDRESS=cluster.address)

    def have_trained(count):
        assert run.poll() is None, run.communicate()
        return len({mark.name.split("-")[1] for mark in tmp_path.glob("*-*") if mark.stat().st_size > 3}) == count

    wait_for("three workers", lambda: have_trained(3))
    cluster.remove_node(nodes[next(tmp_path.glob("True-*")).name.split("-")[1]], allow_graceful=False)
    cluster.add_node(num_cpus=1)
    wait_for("another worker", lambda: have_trained(4))
    (tmp_path / "enough").touch()
    output, errors = run.communicate(timeout=DEADLINE)
    assert run.returncode == 0, errors
    summary = json.loads((project / "runs/latest/summary.json").read_text())
    assert summary["collective_exchanges"] == 0, "Gloo is not encrypted"
    assert f"{(project / 'runs/latest').resolve()}/checkpoints/final.safetensors" in errors
    assert "    paceline join" not in errors and "dashboard: " not in errors
    assert (project / "train.py").stat().st_mtime_ns == written, "only new files come back"
    trained = safetensors.torch.load((project / "out/model.safetensors").read_bytes())
    monkeypatch.chdir(project)
    monkeypatch.setattr(sys, "argv", ["train.py", str(tmp_path), output.split("steps:")[1].split()[0]])
    torch.testing.assert_close(
        trained, dict(runpy.run_path("train.py")["trainer"].model.state_dict()), atol=1e-5, rtol=0
    )


@pytest.mark.nightly
def test_train_forms_one_run_and_loses_its_first_node(cluster, tmp_path):
    project = tmp_path / "project"
    floors = "--set=cluster.step_floor_ms=[1, 2, 3]"
    train = launched_models.command(project, "--on", "ray", "-np", "3", "--report", "mine.html", floors)
    (project / ".rayignore").write_text("run.toml")
    variables = os.environ | {"RAY_ADDRESS": cluster.address, "PACELINE_PYTHON": sys.executable}
    run = subprocess.Popen(train, cwd=project, env=variables, stdout=subprocess.PIPE)
    try:
        folder = wait_for("the run's folder", lambda: next(project.glob("runs/*-ray-*"), None))
        (folder / "hold").write_text("5")
        nodes = [cluster.add_node(num_cpus=1) for _ in range(3)]
        first = wait_for("the first machine", lambda: next(folder.glob("*/latest/owner.key"), None)).parent
        launched_models.wait_for_three_machines(first)
        configs = [tomli.loads(path.read_text()) for path in folder.glob("*/latest/config.toml")]
        assert sorted(config["cluster"]["step_floor_ms"] for config in configs) == [[1], [2], [3]]
        child = json.loads((first / "processes.json").read_text())["processes"][0]["pid"]
        its = pathlib.Path(f"/proc/{child}/environ").read_text().split("\0")
        (lost,) = [node for node in nodes if f"RAY_RAYLET_PID={node.all_processes['raylet'][0].process.pid}" in its]
        cluster.remove_node(lost, allow_graceful=False)
        wait_for("the end of its processes", lambda: not processes_of(first.resolve()))
        (folder / "hold").unlink()
        launched_models.check(run.communicate(timeout=DEADLINE)[0], workers=3)
    finally:
        run.kill()
    assert (
        run.returncode == 0
        and (project / "runs/latest/checkpoints/final.safetensors").exists()
        and (project / "mine.html").exists()
    )


@pytest.mark.nightly
def test_a_tune_trial_stores_its_results_where_the_nodes_cannot_write(cluster, tmp_path, monkeypatch):
    from paceline.ray import Trainer

    def train(config):
        import paceline

        model = torch.nn.Linear(1, 1)
        loader = torch.utils.data.DataLoader(torch.load("rows.pt"), batch_size=2)
        model, optimizer, loader = paceline.prepare(model, torch.optim.SGD(model.parameters(), **config), loader)
        for batch in loader:
            optimizer.zero_grad()
            model(batch).mean().backward()
            optimizer.step()
        pathlib.Path("out/deep").mkdir(parents=True)
        torch.save([model.state_dict(), torch.arange(3_000_000)], "out/deep/model.gz")  # It travels in two chunks.
        paceline.ray.report({"bias": model.bias[0]}, ray.train.Checkpoint.from_directory("out"))

    def trial(config):
        import paceline.ray

        filesystem = pyarrow.fs.SubTreeFileSystem(str(tmp_path), pyarrow.fs.LocalFileSystem())
        result = paceline.ray.Trainer(train, config=config, storage_path="bucket", storage_filesystem=filesystem).fit()
        result.checkpoint.to_directory(tmp_path / "loaded")
        return {"folder": result.path, **result.metrics}

    cluster.add_node(num_cpus=2)
    torch.save(torch.ones(8, 1), tmp_path / "project/rows.pt")
    ray.init(address=cluster.address, runtime_env={"working_dir": str(tmp_path / "project")})
    (result,) = ray.tune.Tuner(
        trial, param_space={"lr": 0.1}, run_config=ray.tune.RunConfig(storage_path=str(tmp_path / "tune"))
    ).fit()
    assert not result.error
    folder = tmp_path / result.metrics["folder"]
    weights, padding = torch.load(tmp_path / "loaded/deep/model.gz")
    assert (
        weights["bias"]
        == result.metrics["bias"]
        == safetensors.torch.load_file(folder / "checkpoints/final.safetensors")["bias"]
    )
    assert padding.equal(torch.arange(3_000_000))
    assert os.listdir(folder / "files") == ["out"] and not (folder / "owner.key").exists()

    monkeypatch.setattr("paceline._launch.ray_cluster._NOTICE_SECONDS", 0.1)
    with pytest.raises(ray.train.TrainingFailedError, match=r"placed 0 of 1 workers.*GPU.*join_timeout"):
        Trainer(
            print, resources={"GPU": 1}, storage_path=tmp_path, options=["--set", "cluster.join_timeout=0.3"]
        ).fit()


def test_the_workers_spread_over_the_nodes(cluster, tmp_path):
    for _ in range(3):
        cluster.add_node(num_cpus=8)
    cluster.wait_for_nodes()
    script = tmp_path / "project/node.sh"
    # Each worker waits for the others, because the run ends with the main worker's script.
    script.write_text(f"""#!/bin/sh
echo $RAY_RAYLET_PID >> {tmp_path}/nodes
until [ $(wc -l < {tmp_path}/nodes) -ge 3 ]; do sleep 0.1; done
""")
    script.chmod(0o700)
    options = ["--on", "ray", "-np", "3", "--no-python"]
    run = start_script(script, options=options, cwd=script.parent, RAY_ADDRESS=cluster.address)
    errors = run.communicate(timeout=DEADLINE)[1]
    assert len(set((tmp_path / "nodes").read_text().split())) == 3, errors


def test_a_uri_never_becomes_a_local_folder():
    import paceline.ray

    with pytest.raises(paceline.InvalidArgument, match="storage_path"):
        paceline.ray.Trainer(print, storage_path="s4://bucket/runs")
