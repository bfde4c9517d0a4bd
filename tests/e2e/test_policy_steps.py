"""Under `--sync bsp` the workers divide each batch, and make the steps of one machine. Other policies learn about as much."""

import runpy

import pytest
import torch
from test_split_batches import run

SCRIPT = """
import os, pathlib, signal, torch, paceline
from torch import nn

torch.manual_seed(0)
x = torch.randn(122, 3, 8)  # The last batch is too short for three workers.
y = x[..., :4].argmax(-1).masked_fill((x[..., 5] > 0) & (torch.arange(3) > 0) & {masks}, -100)
loader = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(x, y), batch_size=10, shuffle=True)
model = nn.Sequential(nn.Linear(8, 32), nn.Tanh(), nn.Linear(32, 4))
start = nn.utils.parameters_to_vector(model.parameters()).detach()
optimizer = torch.optim.SGD(model.parameters(), lr=0.5, momentum=0.5)
scheduler = torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.5, total_steps=40, base_momentum=0.2, max_momentum=0.6)
paceline.prepare(model, optimizer, loader, scheduler, gradient_accumulation_steps={accumulation}, keeps_count={keeps_count})
for epoch in paceline.epochs(3):
    for inputs, labels in loader:
        if (paceline.rank(), paceline.steps()) == (2, 7) and not pathlib.Path("killed").exists():
            pathlib.Path("killed").touch()
            os.kill(os.getpid(), signal.SIGKILL)
        nn.functional.cross_entropy(model(inputs).flatten(0, 1), labels.flatten()).backward()
        if paceline.should_step():
            nn.utils.{clip}(model.parameters(), 0.1)
            optimizer.step()
            scheduler.step()
            optimizer.zero_grad()
"""


def error_of(weights, folder):
    """Returns the distance from the weights alone, over the change that the training makes."""
    alone = runpy.run_path(str(folder / "train.py"))
    named = dict(alone["model"].named_parameters())
    shared, own = (torch.cat([tensors[name].flatten() for name in named]) for tensors in (weights, named))
    return (shared - own).norm() / (own - alone["start"]).norm()


@pytest.mark.parametrize("masks, accumulation, keeps_count, clip", [
    pytest.param(True, 1, True, "clip_grad_norm_", id="tokens"),
    pytest.param(False, 5, True, "clip_grad_value_", id="slices", marks=pytest.mark.full),
    pytest.param(False, 5, False, "clip_grad_value_", id="micro-batches", marks=pytest.mark.full),
])
def test_bsp_has_the_weights_of_one_machine_although_a_worker_is_killed(tmp_path, masks, accumulation, keeps_count, clip):
    script = SCRIPT.format(masks=masks, accumulation=accumulation, keeps_count=keeps_count, clip=clip)
    _, summary, weights = run(tmp_path, script, "-n", 3, "--step-floor-ms", 200, engine=["--sync", "bsp"])
    assert error_of(weights, tmp_path) < 1e-4
    assert (summary["verdict"], summary["batches"]) == ("unchecked", 3 * -(-13 // accumulation))
    assert [failure["rank"] for failure in summary["failures"]] == [2]


TRAINER = """
import tempfile, torch
from transformers import LlamaConfig, LlamaForCausalLM, Trainer, TrainingArguments

torch.manual_seed(1)
model = LlamaForCausalLM(LlamaConfig(vocab_size=32, hidden_size=16, intermediate_size=16, num_hidden_layers=1, num_attention_heads=2))
start = torch.nn.utils.parameters_to_vector(model.parameters()).detach()
rows = [{"input_ids": row, "labels": row.masked_fill(torch.arange(8) > 1 + row[0] % 7, -100)} for row in torch.randint(32, (62, 8))]
arguments = TrainingArguments(tempfile.mkdtemp(), per_device_train_batch_size=4, gradient_accumulation_steps=3, num_train_epochs=2,
                              learning_rate=3e-3, max_grad_norm=0.1, save_strategy="no", report_to=[], use_cpu=True)
assert Trainer(model, arguments, train_dataset=rows).train().global_step == 12
"""


@pytest.mark.full
def test_a_trainer_counts_the_tokens_and_clips_the_gradient_of_the_whole_batch(tmp_path):
    _, summary, weights = run(tmp_path, TRAINER, "-n", 2, engine=["--sync", "bsp"])
    assert error_of(weights, tmp_path) < 1e-4 and summary["differences"] == []
