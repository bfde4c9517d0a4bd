"""A script that was written for torchrun trains with one more line what it trains with one process."""

import pytest
import torch
from conftest import FORCE_SHARING, run_script

SCRIPT = """
import copy, os, time, torch
from torch.distributed import all_reduce, barrier, init_process_group
from torch.nn.parallel import DistributedDataParallel
import paceline

assert os.environ["LOCAL_RANK"] == "0"
os.environ["MASTER_PORT"] = "1"
init_process_group("gloo")
data = torch.randn(160, 4)
sampler = torch.utils.data.DistributedSampler(data)
layers = torch.nn.Sequential(torch.nn.Linear(4, 4), torch.nn.Linear(4, 1))

def train(model, prepare, seconds):
    loader, optimizer = (
        torch.utils.data.DataLoader(data, 16, sampler=sampler),
        torch.optim.SGD(model.parameters(), 0.01),
    )
    first = DistributedDataParallel(model[0])
    prepare(first, model[1], optimizer, loader)
    second, sizes = DistributedDataParallel(model[1], static_graph=True), []
    for epoch in range(3):
        sampler.set_epoch(epoch)
        for batch in loader:
            time.sleep(seconds * len(batch))
            optimizer.zero_grad()
            (loss := (second(first(batch)) - 1).square().mean()).backward()
            optimizer.step()
            all_reduce(loss.detach())
            sizes.append(len(batch))
    return sizes

sizes = train(model := copy.deepcopy(layers), paceline.prepare, 0.002)
if int(os.getenv("RANK")) == 0:
    torch.save((paceline.rank(), model.state_dict()), "tmp.pt")
    os.replace("tmp.pt", "last.pt")
barrier()
train(layers, lambda *_: None, 0)
torch.testing.assert_close(torch.load("last.pt")[1], layers.state_dict())
torch.save(sizes, f"sizes-{paceline.rank()}.pt")
"""


def test_a_script_for_torchrun_trains_as_with_one_process(tmp_path):
    (tmp_path / "train.py").write_text(SCRIPT)
    done = run_script(
        tmp_path / "train.py",
        options=["-n", 2, "--torchrun-env", *FORCE_SHARING, "--split-batches", "on"],
        cwd=tmp_path,
    )
    assert done.returncode == 0, done.stderr
    assert "the workers share a batch of 16 samples" in done.stderr
    assert torch.load(tmp_path / "last.pt")[0] == 0
    assert min(torch.load(tmp_path / "sizes-0.pt")) < 16


@pytest.mark.parametrize(
    "line, needs_them",
    [
        ("os.environ['LOCAL_RANK']", True),
        ("rank = os.getenv('RANK')\nint(rank)", True),
        ("1 / int(os.getenv('RANK', 0))", False),
        pytest.param("import torch; torch.distributed.init_process_group('gloo')", True, marks=pytest.mark.full),
    ],
)
def test_the_error_of_a_script_that_needs_the_variables_names_the_option(tmp_path, line, needs_them):
    (tmp_path / "train.py").write_text(f"import os\n{line}")
    done = run_script(tmp_path / "train.py", options=["-n", 1], cwd=tmp_path)
    assert done.returncode != 0 and ("--torchrun-env" in done.stderr) == needs_them, done.stderr
