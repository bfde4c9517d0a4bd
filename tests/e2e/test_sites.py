"""What the scripts of a run on partitioned data must agree on, and what each of them gets."""

import json
import re

import pytest
import safetensors.torch
import torch
from conftest import run_script

# `{change}` may make the script depend on `own`, which only this worker has.
SCRIPT = """
import itertools, os, torch, paceline
from torch import nn

def site(number):
    generator = torch.Generator().manual_seed(number)
    labels = (torch.rand(20 + 10 * number, generator=generator) < 0.2 + 0.5 * number).long()
    return torch.utils.data.TensorDataset(torch.randn(len(labels), 3, generator=generator) + 5 * number, labels)

def sums(dataset):
    return {{"sum": dataset.tensors[0].sum(0), "counts": dataset.tensors[1].bincount(minlength=2)}}

numbers = [min(paceline.rank(), 1)] if os.environ["WORKERS"] != "1" else [0, 1]
train_set = paceline.partitioned({{str(number): site(number) for number in numbers}}, totals=sums)
own, totals = sums(site(numbers[0])), train_set.totals
torch.manual_seed(0)
model = nn.Sequential(nn.Linear(3, 4), nn.Identity(), nn.Linear(4, 2))
model.register_buffer("mean", totals["sum"] / len(train_set))
weight, stop, epochs = 1 / totals["counts"], None, paceline.epochs(3)
{change}
loader = torch.utils.data.DataLoader(train_set, batch_size=10, shuffle=True)
optimizer = torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.5)
paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
losses = []
for epoch in epochs:
    for inputs, labels in loader:
        optimizer.zero_grad()
        nn.functional.cross_entropy(model(inputs - model.mean), labels, weight).backward()
        optimizer.step()
        if paceline.is_main() and paceline.steps() == stop:
            break
    losses.append(paceline.epoch_loss(0))
    if paceline.is_main() and paceline.steps() == stop:
        break
torch.save((model.state_dict(), totals, losses), f"result-{{paceline.rank()}}.pt")
"""


def train(folder, change="", workers=2, options=()):
    folder.mkdir(exist_ok=True)
    (folder / "train.py").write_text(SCRIPT.format(change=change))
    return run_script(
        "train.py", options=["-np", workers, "--sync", "bsp", *options], cwd=folder, WORKERS=str(workers)
    )


def results(folder, done, workers):
    """Checks that each script has ended with the run's model."""
    assert done.returncode == 0, done.stderr
    summary = json.loads((folder / "runs/latest/summary.json").read_text())
    found = [torch.load(folder / f"result-{rank}.pt") for rank in range(workers)]
    for weights, _, _ in found:
        final = safetensors.torch.load_file(folder / "runs/latest" / summary["model_file"])
        torch.testing.assert_close({name: weights[name] for name in final}, final, rtol=0, atol=0)
    return found


def test_all_sites_get_the_totals_and_the_losses_of_all_data_also_after_a_resume(tmp_path):
    (alone,) = results(tmp_path / "1", train(tmp_path / "1", workers=1), 1)
    assert alone[1]["counts"].sum() == 50
    done = train(tmp_path, options=["--max-steps", 5])
    for _, totals, losses in results(tmp_path, done, 2):
        torch.testing.assert_close((totals, losses[0]), (alone[1], alone[2][0]), rtol=1e-5, atol=0)
    assert re.search(r"training loss of epoch 1: \S+ \(all workers\)", done.stderr)
    assert "gradient code" not in "".join(log.read_text() for log in (tmp_path / "runs/latest/logs").glob("worker*"))
    done = train(tmp_path, options=["--resume", "latest", "--max-steps", 15])
    for weights, totals, losses in results(tmp_path, done, 2):
        torch.testing.assert_close((weights, totals, losses[-1]), (*alone[:2], alone[2][-1]), rtol=1e-4, atol=1e-6)


@pytest.mark.parametrize(
    "change, workers",
    [("stop = 7", 2), pytest.param("stop, epochs = 5, range(3)", 3, marks=pytest.mark.full)],
    ids=["inside an epoch", "with a copy"],
)
def test_all_scripts_continue_after_an_early_stop(tmp_path, change, workers):
    results(tmp_path, train(tmp_path, change, workers), workers)


@pytest.mark.parametrize(
    "change, words",
    [
        ('model.mean = own["sum"]', r"the buffer mean is not the same.*totals=f"),
        ('weight = 1 / own["counts"]', r"class weight of the cross entropy is not the same.*totals=f"),
        ("model[1] = nn.BatchNorm1d(4)", r"BatchNorm1d layer '1'.*GroupNorm.*--accept-difference batch_norm"),
    ],
    ids=["buffer", "class weights", "batch norm"],
)
def test_the_run_refuses_what_depends_on_one_sites_samples(tmp_path, change, words):
    done = train(tmp_path, change)
    assert done.returncode != 0 and re.search(words, " ".join(done.stderr.split())), done.stderr
    assert not list(tmp_path.glob("result-*"))


@pytest.mark.full
@pytest.mark.parametrize("mode, options", [(".eval()", []), ("", ["--accept-difference", "batch_norm"])])
def test_batch_norm_may_be_frozen_or_accepted(tmp_path, mode, options):
    results(tmp_path, train(tmp_path, f"model[1] = nn.BatchNorm1d(4){mode}", options=options), 2)
