"""A worker lives, but its loader hangs."""

import json

import pytest
import safetensors.torch
from conftest import FORCE_SHARING, NO_TAKEOVER, processes_of, run_script

# Each sample has a weight of its own, which counts how often the sample was trained. One process hangs, where no
# signal reaches it.
SCRIPT = """
import pathlib, signal, sys, threading
import torch
import paceline

hung_rank, loader_processes = map(int, sys.argv[1:3])
loads = 0

def collate_that_hangs(samples):
    global loads
    loads += len(set(samples)) == len(samples)  # Before it trains, a worker tries the collator on one sample twice.
    if loads == 7 and paceline.rank() == hung_rank and not pathlib.Path("has_hung").exists():
        pathlib.Path("has_hung").touch()
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT, signal.SIGTERM])
        threading.Event().wait()
    return torch.tensor(samples)

loader = torch.utils.data.DataLoader(
    range(80), batch_size=8, shuffle=True, collate_fn=collate_that_hangs, num_workers=loader_processes
)
model = torch.nn.Embedding(80, 1, _weight=torch.zeros(80, 1))
optimizer = torch.optim.SGD(model.parameters(), lr=1)
model, optimizer, loader = paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
for epoch in paceline.epochs(3):
    for samples in loader:
        optimizer.zero_grad()
        model(samples).mean().neg().backward()
        model.weight.grad.sign_()
        optimizer.step()
"""
ALONE = ["-np", 1]


@pytest.mark.parametrize(
    "options, hung_rank, loader_processes",
    [
        pytest.param(ALONE, 0, 1, id="alone"),
        pytest.param(
            ["-np", 2, "--split-batches", "on", *FORCE_SHARING, *NO_TAKEOVER],
            1,
            0,
            id="synchronous",
            marks=pytest.mark.full,
        ),
        pytest.param(["-np", 1, "--sync", "bsp"], 0, 0, id="servers", marks=pytest.mark.full),
    ],
)
def test_a_hung_worker_is_named_and_restarted_and_each_sample_counts_once(
    tmp_path, options, hung_rank, loader_processes
):
    script = tmp_path / "train.py"
    script.write_text(SCRIPT)
    done = run_script(
        script, hung_rank, loader_processes, options=[*options, "--set", "cluster.hang_after=3"], cwd=tmp_path
    )
    assert done.returncode == 0, done.stderr
    assert "hangs: its loader has given no batch" in done.stderr
    run = tmp_path / "runs/latest"
    assert "in collate_that_hangs" in (run / f"logs/worker-{hung_rank}.log").read_text()
    summary = json.loads((run / "summary.json").read_text())
    assert [(failure["rank"], failure["cause"]) for failure in summary["failures"]] == [(hung_rank, "hang")]
    assert summary["policy"] or summary["exact"]
    assert options != ALONE or "gets the replica of step 6 in" in (run / "logs/coordinator-0.log").read_text()
    counts = safetensors.torch.load_file(run / "checkpoints/final.safetensors")["weight"]
    assert counts.flatten().tolist() == [3] * 80
    assert not processes_of(script)
