"""`paceline.ray.Trainer` on three raylets, of which the first worker's is removed while it trains."""

import concurrent.futures
import os

import pytest
import ray
import torch
from conftest import BIN, ROOT, wait_for
from ray.cluster_utils import Cluster

pytestmark = pytest.mark.full


def train(folder):
    """Goes on until another machine has come in place of the one that was removed."""
    import os
    import pathlib
    import tempfile

    import paceline
    import ray.train
    import torch

    torch.manual_seed(0)
    x = torch.randn(960, 8)
    loader = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(x, (x.sum(1) > 0).long()), batch_size=8, shuffle=True)
    model = torch.nn.Linear(8, 2)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    model, optimizer, loader = paceline.prepare(model, optimizer, loader)
    mark = pathlib.Path(folder) / f"node-{paceline.rank()}-{os.environ['RAY_RAYLET_PID']}"
    while not (pathlib.Path(folder) / "enough").exists():
        for inputs, labels in loader:
            optimizer.zero_grad()
            torch.nn.functional.cross_entropy(model(inputs), labels).backward()
            optimizer.step()
        if paceline.size() == 3:
            mark.touch()
    with tempfile.TemporaryDirectory() as temporary:
        torch.save(model.state_dict(), f"{temporary}/model.pt")
        right = (model(x).argmax(1) == (x.sum(1) > 0)).float().mean()
        paceline.ray.report({"right": right}, checkpoint=ray.train.Checkpoint.from_directory(temporary))


def test_the_first_machine_is_removed_and_another_one_comes(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", f"{BIN.parent / 'python'}:{ROOT / 'tests'}:{ROOT / 'tests/full'}")
    monkeypatch.setenv("PATH", f"{BIN}:{os.environ['PATH']}")
    monkeypatch.setenv("RAY_worker_niceness", "0")
    import paceline.ray

    cluster = Cluster(initialize_head=True, head_node_args={"num_cpus": 0, "include_dashboard": False})
    try:
        nodes = {}
        for _ in range(3):
            node = cluster.add_node(num_cpus=1)
            nodes[str(node.all_processes["raylet"][0].process.pid)] = node
        ray.init(address=cluster.address)
        trainer = paceline.ray.Trainer(
            train,
            workers=(2, 3),
            config=str(tmp_path),
            storage_path=tmp_path / "runs",
            options=["--local-steps", "1", "--split-batches", "on"],
        )
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            fitted = pool.submit(trainer.fit)
            try:
                wait_for("three workers", lambda: fitted.done() or len(list(tmp_path.glob("node-*"))) == 3)
                cluster.remove_node(nodes[next(tmp_path.glob("node-0-*")).name.split("-")[2]], allow_graceful=False)
                cluster.add_node(num_cpus=1)
                wait_for("another worker", lambda: fitted.done() or len(list(tmp_path.glob("node-*"))) == 4)
            finally:
                (tmp_path / "enough").touch()
            result = fitted.result(timeout=300)
    finally:
        ray.shutdown()
        cluster.shutdown()
    assert result.metrics["right"] > 0.9
    assert result.checkpoint.path.startswith(str(tmp_path / "runs")), "where all machines can read it"
    assert torch.load(f"{result.checkpoint.path}/model.pt").keys() == {"weight", "bias"}
    assert os.path.exists(f"{result.path}/checkpoints/final.safetensors")
