"""A large gradient passes through shared memory, and its means return before the commit."""

import runpy

import pytest
from conftest import FORCE_SHARING
from test_split_batches import run

# Worker 2 dies when it has stored some means, and its other buckets are still to be sent.
SCRIPT = """
import os, signal, torch, paceline
from paceline._engines.worker_exchange import WorkerExchange

arrivals = WorkerExchange.arrivals

def watched(self):
    for offset in arrivals(self):
        yield offset
        if paceline.rank() == 2 and paceline.steps() > 5 and 0 < offset < len(self.vector):
            os.kill(os.getpid(), signal.SIGKILL)

if __name__ == "__main__":
    WorkerExchange.arrivals = watched
torch.manual_seed(0)
loader = torch.utils.data.DataLoader(range(48), batch_size=12, shuffle=True)
model = torch.nn.ModuleList(torch.nn.Embedding(48, 24_000) for _ in range(8))
optimizer = torch.optim.SGD(model.parameters(), lr=1e3)
paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
for epoch in paceline.epochs(5):
    for samples in loader:
        optimizer.zero_grad()
        sum(layer(samples).square().mean() for layer in model).backward()
        optimizer.step()
"""


@pytest.mark.full
def test_a_worker_that_dies_among_the_early_means_changes_no_weight(tmp_path):
    options = ["-n", 3, *FORCE_SHARING, "--step-floor-ms", 150, "--set", "cluster.restarts=0"]
    _, summary, weights = run(tmp_path, SCRIPT, *options)
    alone = runpy.run_path(str(tmp_path / "train.py"))["model"].state_dict()
    assert summary["exact"] and summary["failures"]
    assert all((weights[name] - tensor).norm() < 1e-5 * tensor.norm() for name, tensor in alone.items())
