"""A loop with its own token generator, micro-batches and a hand-set learning rate needs one added line."""

import json

import pytest
from conftest import run_script

SCRIPT = """
import json, sys
import torch
import torch.nn.functional as F
import paceline

STEPS, MICRO_BATCHES, ROWS, LENGTH, VOCABULARY = 24, 3, 12, 16, 32


def token_batches(tokens):
    for first in range(0, len(tokens) - 1, ROWS * LENGTH):
        chunk = tokens[first : first + ROWS * LENGTH + 1]
        rows = torch.arange(ROWS) + first // LENGTH
        yield chunk[:-1].view(ROWS, LENGTH), {"targets": chunk[1:].view(ROWS, LENGTH), "rows": rows}


class Muon(torch.optim.Optimizer):
    def __init__(self, parameters, lr):
        super().__init__(parameters, {"lr": lr})

    @torch.no_grad()
    def step(self):
        for weight in self.param_groups[0]["params"]:
            momentum = self.state[weight].setdefault("momentum", torch.zeros_like(weight)).lerp_(weight.grad, 0.1)
            update = momentum / (momentum.norm() + 1e-7)
            for _ in range(5):
                update = 1.5 * update - 0.5 * update @ update.T @ update
            weight -= self.param_groups[0]["lr"] * update


class Model(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.embedding, self.hidden = torch.nn.Embedding(VOCABULARY, 16), torch.nn.Linear(16, 16, bias=False)
        self.head = torch.nn.Linear(16, VOCABULARY)
        self.counts = torch.nn.Parameter(torch.zeros(STEPS * MICRO_BATCHES * ROWS))  # Each row has its own weight.

    def forward(self, inputs, targets):
        return F.cross_entropy(self.head(self.hidden(self.embedding(inputs)).relu()).flatten(0, 1), targets.flatten())


torch.manual_seed(0)
tokens = torch.randint(1, 3, (STEPS * MICRO_BATCHES * ROWS * LENGTH + 1,)).cumsum(0) % VOCABULARY
model, batches = Model(), token_batches(tokens)
optimizers = [
    torch.optim.AdamW([*model.embedding.parameters(), *model.head.parameters()], 0.05),
    (Muon if "muon" in sys.argv else torch.optim.AdamW)(model.hidden.parameters(), 0.05),
    torch.optim.SGD([model.counts], ROWS),
]
model, *optimizers, batches = paceline.prepare(model, *optimizers, batches)
for step in range(STEPS):
    for optimizer in optimizers[:2]:
        optimizer.param_groups[0]["lr"] = 0.05 * min(1, 2 * (1 - step / STEPS))
    for _ in range(MICRO_BATCHES):
        inputs, more = next(batches)
        (model(inputs, more["targets"]) - model.counts[more["rows"]].mean()).backward()
    for optimizer in optimizers:
        optimizer.step()
    model.zero_grad()
if paceline.is_main():
    loss = model(tokens[:999][None], tokens[1:1000][None]).item()
    print(json.dumps({"loss": loss, "counts": sorted(set(model.counts.round(decimals=2).tolist()))}))
"""


def result_in(output):
    return json.loads(next(line for line in output.splitlines() if line.startswith("{")))


@pytest.mark.full
@pytest.mark.parametrize(
    "optimizer, options, tolerance", [("muon", ["--split-batches", "on"], 1e-4), ("adamw", ["--sync", "dssp"], 0.2)]
)
def test_it_trains_each_row_once_and_ends_at_the_loss_of_plain_python(
    tmp_path, monkeypatch, capsys, optimizer, options, tolerance
):
    monkeypatch.setattr("sys.argv", ["train.py", optimizer])
    exec(SCRIPT, {})
    alone = result_in(capsys.readouterr().out)
    (tmp_path / "train.py").write_text(SCRIPT)
    done = run_script("train.py", optimizer, options=["-np", 2, "--step-floor-ms", "20,40", *options], cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    assert result_in(done.stdout) == {"loss": pytest.approx(alone["loss"], rel=tolerance), "counts": [1.0]}
    summary = json.loads((tmp_path / "runs/latest/summary.json").read_text())
    assert all(summary["steps"]) and summary["verdict"] == ("same" if optimizer == "muon" else "different")
