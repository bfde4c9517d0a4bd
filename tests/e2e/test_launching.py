"""A run starts the way people start things: as a module, a command, a shell script or a function, and on machines at
once.
"""

import contextlib
import json
import os
import re
import signal
import socket
import sys

import pytest
from conftest import BUILD, FORCE_SHARING, NO_TAKEOVER, processes_of, run_script, start_script, wait_for

SCRIPT = """
import os, pathlib, sys, torch, paceline

def main():
    folder, epochs = pathlib.Path(sys.argv[1]), int(sys.argv[2])
    x = torch.randn(64, 8)
    loader = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(x, x.sum(1, keepdim=True)), batch_size=8)
    model = torch.nn.Linear(8, 1)
    model, optimizer, loader = paceline.prepare(model, torch.optim.SGD(model.parameters(), lr=0.01), loader)
    for epoch in paceline.epochs(epochs):
        for inputs, targets in loader:
            optimizer.zero_grad()
            torch.nn.functional.mse_loss(model(inputs), targets).backward()
            optimizer.step()
        (folder / f"trains-{os.getpid()}").touch()
        if (folder / "enough").exists():
            break

if __name__ == "__main__":
    main()
"""
TOKEN = "0123456789abcdef" * 2


def executable(path, text):
    path.write_text(text)
    path.chmod(0o755)


def summary(folder):
    return json.loads((folder / "runs/latest/summary.json").read_text())


def read_until(process, words):
    said = ""
    while words not in said:
        line = process.stderr.readline()
        assert line, said
        said += line
    return said


@pytest.mark.full
@pytest.mark.parametrize("sync", [pytest.param("--split-batches=on", marks=pytest.mark.nightly), "--sync=bsp"])
def test_a_machine_that_starts_first_waits_and_trains_a_module_from_the_first_step(tmp_path, sync):
    package = tmp_path / "project/package"
    package.mkdir(parents=True)
    (package / "__init__.py").write_text("")
    (package / "script.py").write_text(SCRIPT)
    (package / "train.py").write_text("from .script import main\nmain()\n")
    (tmp_path / "other").mkdir()
    with socket.create_server(("127.0.0.1", 0)) as forwarder:
        port = forwarder.getsockname()[1]
        variables = {"PACELINE_JOIN": f"127.0.0.1:{port}/{TOKEN}", "PYTHONPATH": str(package.parent)}
        other = start_script(
            "package.train", tmp_path, 1, command="join", options=["-m"], cwd=tmp_path / "other", **variables
        )
        forwarder.accept()[0].close()  # The port is open, and the run is not there.
        read_until(other, "s for the run to begin")
    other.send_signal(signal.SIGSTOP)
    follower = next(pid for pid in processes_of(tmp_path) if pid != other.pid)
    os.kill(follower, signal.SIGSTOP)
    try:
        options = ["--open", "--min-machines", 2, sync, *FORCE_SHARING, *([] if "bsp" in sync else NO_TAKEOVER), "-m"]
        first = start_script("package.train", tmp_path, 1, options=options, cwd=tmp_path, **variables)
        said = read_until(first, "s for 1 more machine (1 of 2 is ready)")
    finally:
        os.kill(follower, signal.SIGCONT)
        other.send_signal(signal.SIGCONT)
    assert f":{port}/{TOKEN} -m package.train" in said
    for machine in (first, other):
        errors = machine.communicate(timeout=600)[1]
        assert machine.returncode == 0, errors
    assert [steps > 0 for steps in summary(tmp_path)["steps"]] == [True, True]


@pytest.mark.full
def test_a_console_script_whose_machines_do_not_come_trains_nothing(tmp_path):
    (tmp_path / "bin").mkdir()
    executable(tmp_path / "bin/train", f"#!{sys.executable}\n{SCRIPT}")
    done = run_script(
        "train",
        tmp_path,
        1,
        options=["--open=127.0.0.1:0", "--min-machines", 3, "--set", "cluster.join_timeout=0"],
        cwd=tmp_path,
        PATH=f"{tmp_path}/bin:{os.environ['PATH']}",
    )
    assert done.returncode == 4, done.stderr
    assert "for 2 more machines (1 of 3 is ready), and has trained nothing" in done.stderr
    assert not list(tmp_path.glob("trains-*"))


@pytest.mark.parametrize(
    "words, variables, sentence",
    [
        (["run", "-m", "no.such"], {}, "finds no module no.such"),
        (["run", "no-such-command"], {}, "no such command in PATH"),
        (["run", "--no-python", "train.sh"], {}, "chmod +x train.sh"),
        (["run", "--min-machines", "2", "train.sh"], {}, "add --open"),
        (
            ["join", f"127.0.0.1:1/{TOKEN}", "--set", "cluster.join_timeout=0.1", "train.sh"],
            {},
            "s for the run: nothing listens",
        ),
    ],
    ids=["module", "command", "not executable", "closed run", "no run"],
)
def test_what_cannot_start_is_refused(paceline, tmp_path, words, variables, sentence):
    (tmp_path / "train.sh").write_text("#!/bin/sh\n")
    done = paceline(*words, env=variables)
    assert done.code != 0 and sentence in done.err, done
    assert not (tmp_path / "runs").exists()


@pytest.mark.full
@pytest.mark.cold  # The agent looks for the script among its descendants.
def test_python_below_a_shell_script_restarts_saves_and_resumes(tmp_path):
    (tmp_path / "train.py").write_text(SCRIPT)
    # The script uses small descriptors, `subprocess` closes all others, and the last command hides Python's exit code.
    executable(
        tmp_path / "train.sh",
        """#!/bin/sh
exec 3>&1 4>&1 5>&1 6>&1 7>&1 8>&1 9>&1
python3 -c 'import subprocess, sys; subprocess.run(sys.argv[1:])' python3 train.py "$@"
echo done
""",
    )
    run = start_script(
        "train.sh", tmp_path, 10**6, options=["--accept-difference=counter", "--no-python"], cwd=tmp_path
    )

    def trainers():
        return {int(path.name.partition("-")[2]) for path in tmp_path.glob("trains-*")}

    (killed,) = wait_for("the first epoch", trainers)
    os.kill(killed, signal.SIGKILL)
    wait_for("another Python", lambda: trainers() - {killed})
    for pid in sorted(processes_of(tmp_path)):  # A job scheduler ends a job in this way.
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)
    errors = run.communicate(timeout=600)[1]
    assert run.returncode == 143 and "worker 0 is lost: killed by signal 9" in errors, errors
    assert (tmp_path / "runs/latest/checkpoints/last.safetensors").exists(), errors
    assert not processes_of(tmp_path)
    (tmp_path / "enough").touch()
    options = ["--resume", "latest", "--accept-difference=counter", "--no-python"]
    done = run_script("train.sh", tmp_path, 10**6, options=options, cwd=tmp_path)
    assert (done.returncode, done.stdout) == (0, "done\n"), done.stderr


CELLS = """
import paceline, torch
RATE = 0.1

class Model(torch.nn.Linear):
    pass

def train(epochs):
    x = torch.randn(64, 2)
    loader = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(x, x.sum(1, keepdim=True)), batch_size=8)
    model = Model(2, 1)
    model, optimizer, loader = paceline.prepare(model, torch.optim.SGD(model.parameters(), lr=RATE), loader)
    for epoch in paceline.epochs(epochs):
        for inputs, targets in loader:
            optimizer.zero_grad()
            torch.nn.functional.mse_loss(model(inputs), targets).backward()
            optimizer.step()
    print("workers:", paceline.size())
    return model.state_dict()
---
weights = paceline.notebook_launcher(train, args=(10,), num_processes=2)
assert torch.allclose(weights["weight"], torch.ones(1, 2), atol=0.01), weights
---
def broken():
    return RATE / 0
paceline.notebook_launcher(broken)
"""


@pytest.mark.full
def test_a_notebook_launches_its_functions(tmp_path, monkeypatch):
    import nbformat
    from nbclient import NotebookClient

    monkeypatch.setenv("PYTHONPATH", str(BUILD / "python"))
    notebook = nbformat.v4.new_notebook(cells=[nbformat.v4.new_code_cell(text) for text in CELLS.split("---")])
    NotebookClient(notebook, timeout=600, allow_errors=True, resources={"metadata": {"path": str(tmp_path)}}).execute()
    _, trained, broken = (cell.outputs for cell in notebook.cells)
    assert {output.output_type for output in trained} == {"stream"}, trained
    said = "".join(output.text for output in trained)
    assert "workers: " in said and re.search(r"steps: +80 in .* 2 workers", said)
    assert broken[-1].ename == "Unavailable"
    assert re.search(r"return RATE / 0.*ZeroDivisionError", broken[-1].evalue, re.DOTALL)
