"""Under an asynchronous policy, the main script's own counter is the run's step."""

import pytest
import torch
from conftest import run_script

# Weight i counts the updates with sample i. The loop stops in the middle of its epoch.
SCRIPT = """
import torch, paceline

loader = torch.utils.data.DataLoader(range(16 * 200), batch_size=16)
model = torch.nn.Embedding(16 * 200, 1, _weight=torch.zeros(16 * 200, 1))
optimizer = torch.optim.SGD(model.parameters(), lr=16)
paceline.prepare(model, optimizer, loader)
step, batches = 0, iter(loader)
while step < 100:
    optimizer.zero_grad()
    model(next(batches)).mean().backward()
    optimizer.step()
    step += 1
    if step % 10 == 0 and paceline.is_main():
        torch.save(-model.weight.detach().flatten(), f"ckpt-{step}.pt")
"""


@pytest.mark.parametrize(
    "policy, floors", [("dssp", "30,10"), pytest.param("elastic_bsp", "10,30", marks=pytest.mark.full)]
)
def test_each_checkpoint_has_the_batches_of_its_name(tmp_path, policy, floors):
    (tmp_path / "train.py").write_text(SCRIPT)
    options = ["-np", 2, "--sync", policy, "--step-floor-ms", floors, "--set", "optimizer.momentum_scale=none"]
    done = run_script("train.py", options=options, cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    for step in range(10, 101, 10):
        counts = torch.load(tmp_path / f"ckpt-{step}.pt")
        torch.testing.assert_close(counts[: 16 * step], torch.ones(16 * step))
        assert not counts[16 * (step + 9) :].any(), step
