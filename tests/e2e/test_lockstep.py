"""The processes of a run with split batches."""

import json

import safetensors.torch
from conftest import run_script

# Each sample has a weight of its own, which counts how often the sample was trained.
SCRIPT = '''
import json, os, pathlib, signal, sys
import torch
import paceline

epochs, has_faults = int(sys.argv[1]), len(sys.argv) > 2
loader = torch.utils.data.DataLoader(range(80), batch_size=8, shuffle=True)
model = torch.nn.Embedding(80, 1, _weight=torch.zeros(80, 1))
optimizer = torch.optim.SGD(model.parameters(), lr=1, maximize=True)
model, optimizer, loader = paceline.prepare(model, optimizer, loader)
faults = {14: "coordinator", 33: "launcher"} if has_faults and paceline.rank() == 0 else {}
for epoch in paceline.epochs(epochs):
    for samples in loader:
        optimizer.zero_grad()
        model(samples).mean().backward()
        model.weight.grad.sign_()
        optimizer.step()
        if faults and paceline.steps() >= min(faults):
            processes = json.loads(pathlib.Path("runs/latest/processes.json").read_text())["processes"]
            pids = {each["role"]: each["pid"] for each in processes}
            assert set(pids) == {"coordinator", "worker"}
            if faults.pop(min(faults)) == "coordinator":
                os.kill(pids["coordinator"], signal.SIGKILL)
            else:
                os.kill(os.getppid(), signal.SIGINT)
'''


def test_each_sample_counts_once_after_a_lost_coordinator_a_stop_and_a_resume(tmp_path):
    (tmp_path / "train.py").write_text(SCRIPT)
    run = tmp_path / "runs/latest"
    options = ["-np", 2, "--split-batches", "on", "--local-steps", 1]
    stopped = run_script("train.py", 10**6, "faults", options=options, cwd=tmp_path)
    assert stopped.returncode == 130, stopped.stderr
    first = json.loads((run / "summary.json").read_text())
    assert [failure["role"] for failure in first["failures"]] == ["coordinator"]
    assert (first["servers"], first["policy"], first["mode"]) == (0, None, "exact") and min(first["share"]) > 0
    assert "times as fast as the fastest machine alone" in stopped.stderr.splitlines()[-1]

    epochs = first["batches"] // 10 + 2
    resumed = run_script("train.py", epochs, options=["--resume", "latest", "-np", 1], cwd=tmp_path)
    assert resumed.returncode == 0, resumed.stderr
    second = json.loads((run / "summary.json").read_text())
    assert second["ledger"]["before"] == first["batches"] >= 30
    assert (second["batches"], second["samples"], second["samples_owed"]) == (10 * epochs, 80 * epochs, 0)
    counts = safetensors.torch.load_file(run / "checkpoints/final.safetensors")["weight"]
    assert counts.flatten().tolist() == [epochs] * 80
