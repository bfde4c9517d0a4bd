"""What differs between GPUs: their number, their need for a GradScaler, and their rounding."""

import json
import os

import pytest
from conftest import FORCE_SHARING, NO_TAKEOVER, run_script

FAKE_TORCH = """
from types import SimpleNamespace
open("asked", "w").close()
cuda, version = SimpleNamespace(device_count=lambda: 4), SimpleNamespace(hip="6")
"""

# The run ends with the main script, so that one waits for the lines of all workers.
SHOWS_GPUS = """
import json, os, signal
worker, meeting = json.loads(os.environ["PACELINE_WORKER"]), os.open("meeting", os.O_RDWR)
os.write(meeting, f"{os.getenv('HIP_VISIBLE_DEVICES') or os.getenv('CUDA_VISIBLE_DEVICES')}\\n".encode())
if worker["rank"]:
    signal.pause()
lines = open(meeting)
print(*sorted(next(lines).strip() for _ in range(worker["size"])))
"""


@pytest.mark.full
@pytest.mark.parametrize(
    "maker, options, shares, asks",
    [
        ("HIP", [], "1 2 3 5", True),
        ("HIP", ["-np", 1], "1,2,3,5,9", False),
        ("CUDA", ["-np", 2], "1,2 3,5", False),
        ("CUDA", ["-np", 6], "1 1 2 3 5 9", False),
    ],
)
def test_workers_divide_the_gpus_that_pytorch_counts(tmp_path, monkeypatch, maker, options, shares, asks):
    monkeypatch.setenv(f"{maker}_VISIBLE_DEVICES", "1,2,3,5,9")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    (tmp_path / "torch.py").write_text(FAKE_TORCH)
    (tmp_path / "train.py").write_text(SHOWS_GPUS)
    os.mkfifo(tmp_path / "meeting")
    done = run_script("train.py", options=options, cwd=tmp_path)
    assert (done.stdout.strip(), (tmp_path / "asked").exists()) == (shares, asks), done.stderr


# Two samples have only one division, so the roundings do not depend on the speeds of the workers.
TRAINS = """
import sys, torch, paceline
device, dtype, is_other = sys.argv[1], getattr(torch, sys.argv[2]), paceline.rank() == 1
if device == "sim":
    import sim_device
torch.set_default_device(device)
torch.manual_seed(0)
model = torch.nn.Sequential(torch.nn.Linear(8, 16), torch.nn.Tanh(), torch.nn.Linear(16, 4)).to(dtype)
optimizer = torch.optim.AdamW(model.parameters(), fused=is_other and dtype == torch.bfloat16)
scaler = torch.amp.GradScaler(device, enabled=is_other and dtype == torch.float32)
loader = torch.utils.data.DataLoader(torch.randn(100, 8, dtype=dtype), batch_size=2)
paceline.prepare(model, optimizer, scaler, loader)
for number, batch in enumerate(loader):
    optimizer.zero_grad()
    scaler.scale(
        model(batch).square().mean() * (torch.inf if scaler.is_enabled() and number in (30, 31, 35) else 1)
    ).backward()
    scaler.step(optimizer)
    scaler.update()
print(int(optimizer.state[model[0].bias]["step"]))
"""


def train(folder, *arguments):
    (folder / "train.py").write_text(TRAINS)
    # Without the floor, a worker could seem so slow on a busy machine that it sits out.
    options = ["-np", 2, "--split-batches", "on", *FORCE_SHARING, "--step-floor-ms", 150, *NO_TAKEOVER]
    done = run_script("train.py", *arguments, options=options, cwd=folder)
    assert done.returncode == 0, done.stderr
    summary = json.loads((folder / "runs/latest/summary.json").read_text())
    assert not summary["alerts"] and not summary["failures"]
    assert "a copy of theirs" not in next(folder.glob("runs/latest/logs/coordinator*")).read_text()
    return int(done.stdout), [difference["kind"] for difference in summary["differences"]]


@pytest.mark.full
def test_one_scaler_on_the_default_device_decides_for_all_workers(tmp_path, sim_device):
    assert train(tmp_path, "sim", "float32") == (47, ["overflow"])


@pytest.mark.full
def test_rounding_in_16_bits_is_reported_and_causes_no_copies(tmp_path):
    assert train(tmp_path, "cpu", "bfloat16") == (50, ["rounding"])
