"""Exact gradients travel through Gloo, and no fault inside an all-reduce changes a weight."""

import json
import runpy

import pytest
from conftest import BIN, DEADLINE, FORCE_SHARING, NO_TAKEOVER
from test_split_batches import run

# The gradient has two buckets and several all-reduces. Each fault waits until a group has committed two steps since
# the last fault.
SCRIPT = """
import os, pathlib, signal, subprocess
import torch
import paceline
from paceline._engines.collective import CollectiveExchange

usual, faults = CollectiveExchange.await_mean, ["listen", "fail", "freeze", "die"]
frozen = pathlib.Path("frozen")

def await_mean(self):
    self.uses = getattr(self, "uses", 0) + 1
    fault = faults.pop(0) if paceline.rank() == 1 and self.uses > 2 else None
    if fault == "listen":
        os.system(f"ss -Htlnp | grep -e pid={os.getpid()}, -e pid=$(cat main), > listeners")
    if fault == "fail":
        self.flat.views[-1].fill_(1e3)
        self._group.fail(RuntimeError("a broken cable"))
    if fault == "freeze":
        frozen.symlink_to(str(os.getpid()))
    if fault in ("freeze", "die"):
        os.kill(os.getpid(), signal.SIGSTOP if fault == "freeze" else signal.SIGKILL)
    return usual(self)

if "EPOCHS" not in globals():
    CollectiveExchange.await_mean = await_mean
    if paceline.is_main():
        pathlib.Path("main").write_text(str(os.getpid()))
torch.manual_seed(0)
loader = torch.utils.data.DataLoader(range(60), batch_size=12, shuffle=True)
model = torch.nn.ModuleList([torch.nn.Embedding(60, 18_000), torch.nn.Embedding(60, 36_000)])
model.register_buffer("mask", torch.tensor([torch.finfo().min]))
optimizer = torch.optim.SGD(model.parameters(), lr=1e3)
scheduler = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: 1 + step % 7)
paceline.prepare(model, optimizer, loader, scheduler, depends_on_iteration_count=False)
for epoch in paceline.epochs(globals().get("EPOCHS", 10**6)):
    for samples in loader:
        optimizer.zero_grad()
        paceline.weight(len(samples))
        sum(layer(samples).mean() for layer in model).backward()
        optimizer.step()
        scheduler.step()
    if "EPOCHS" not in globals() and paceline.is_main() and frozen.is_symlink():
        state = paceline.status()["workers"][1]["state"]
        subprocess.run(f"kill -CONT {os.readlink(frozen)}", shell=True)
        if state == "out" and not os.path.exists(f"/proc/{os.readlink(frozen)}"):
            print(epoch + 1)
            break
"""


@pytest.mark.full
def test_a_worker_that_fails_freezes_and_dies_in_the_all_reduce_changes_no_weight(tmp_path):
    options = [
        "-n",
        3,
        "--exchange",
        "collective",
        *FORCE_SHARING,
        "--step-floor-ms",
        150,
        "--set",
        "cluster.restarts=0",
    ]
    printed, summary, weights = run(tmp_path, SCRIPT, *options)
    alone = runpy.run_path(str(tmp_path / "train.py"), {"EPOCHS": int(printed[0])})["model"].state_dict()
    assert weights["mask"] == alone.pop("mask")
    assert all((weights[name] - tensor).norm() < 1e-5 * tensor.norm() for name, tensor in alone.items())
    assert summary["exact"] and summary["collective_exchanges"] >= 6
    listeners = (tmp_path / "listeners").read_text().splitlines()
    assert listeners and all(line.split()[3].startswith("127.0.0.1:") for line in listeners)


# The mean of 1 and 2 ** -12 fits only float32. The weight would overflow float16.
TYPES = """
import torch, paceline

model = torch.nn.ParameterList(
    torch.zeros(40_000, dtype=getattr(torch, name)) for name in ("float16", "float32", "bfloat16", "float16")
)
optimizer, loader = (
    torch.optim.SGD(model.parameters(), lr=1e-3),
    torch.utils.data.DataLoader(torch.tensor([1, 2**-12] * 8), 2),
)
paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
for batch in loader:
    optimizer.zero_grad()
    paceline.weight(10**6 * len(batch))
    sum(weights.float().sum() * batch.mean() for weights in model).backward()
    optimizer.step()
    if paceline.is_main() and paceline.steps() > 4:
        assert all((weights.grad == torch.tensor(0.5 + 2**-13).to(weights)).all() for weights in model)
"""


@pytest.mark.full
@pytest.mark.parametrize("route", ["collective", "tls"])
def test_a_model_of_mixed_types_loses_no_bit_of_its_gradients(tmp_path, route):
    _, summary, _ = run(
        tmp_path, TYPES, "-n", 2, "--exchange", route, *FORCE_SHARING, "--step-floor-ms", 150, *NO_TAKEOVER
    )
    assert summary["exact"] and not summary["failures"] and min(summary["steps"]) > 3
    assert (summary["collective_exchanges"] > 3) == (route == "collective")
    assert summary["bytes"]["pulled"] < 2 * 8 * 40_000 * 16.2, "such a model travels in float32"


# Each worker lists the ports on which it listens.
PORTS = """
import os, torch, paceline

model = torch.nn.Linear(1, 1)
optimizer, loader = torch.optim.SGD(model.parameters()), torch.utils.data.DataLoader(torch.ones(80, 1), 4)
paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
for batch in loader:
    optimizer.zero_grad()
    model(batch).mean().backward()
    optimizer.step()
    os.system(f"ss -Htlnp | grep pid={os.getpid()}, >> listeners")
"""


@pytest.mark.full
@pytest.mark.parametrize("hosts", [2], indirect=True)
@pytest.mark.parametrize("exchange", ["auto", "collective"])
def test_the_scripts_of_a_job_listen_only_on_request_and_on_one_address(tmp_path, hosts, exchange):
    (tmp_path / "train.py").write_text(PORTS)
    options = ["--exchange", exchange, *FORCE_SHARING, "--step-floor-ms", "150", "--split-batches", "on"]
    job = {"OMPI_COMM_WORLD_SIZE": "2", "PACELINE_JOIN": f"{hosts.address(0)}:7077/{'5' * 32}"}
    command = [BIN / "paceline", "run", *options, tmp_path / "train.py"]
    tasks = [hosts.start(i, tmp_path / str(i), *command, OMPI_COMM_WORLD_RANK=str(i), **job) for i in (0, 1)]
    assert [task.wait(DEADLINE) for task in tasks] == [0, 0], (tmp_path / "0/err").read_text()
    summary = json.loads((tmp_path / "0/runs/latest/summary.json").read_text())
    assert all(summary["steps"]) and (summary["collective_exchanges"] > 0) == (exchange == "collective")
    for i in (0, 1):
        lines = (tmp_path / f"{i}/listeners").read_text().splitlines()
        addresses = {line.split()[3].rpartition(":")[0] for line in lines}
        assert addresses == ({hosts.address(i)} if exchange == "collective" else set())
