"""Under `--sync bsp` the workers divide each batch, and make the steps of one machine.

Other policies learn about as much.
"""

import json
import re
import runpy
import signal

import pytest
import safetensors.torch
import torch
from conftest import DEADLINE, run_script, start_script, wait_for_file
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
paceline.prepare(model, optimizer, loader, scheduler, gradient_accumulation_steps={accumulation},
                 depends_on_iteration_count={depends_on_iteration_count})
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


@pytest.mark.parametrize(
    "masks, accumulation, depends_on_iteration_count, clip",
    [
        pytest.param(True, 1, True, "clip_grad_norm_", id="tokens"),
        pytest.param(False, 5, True, "clip_grad_value_", id="slices", marks=pytest.mark.full),
        pytest.param(False, 5, False, "clip_grad_value_", id="micro-batches", marks=pytest.mark.full),
    ],
)
def test_bsp_has_the_weights_of_one_machine_although_a_worker_is_killed(
    tmp_path, masks, accumulation, depends_on_iteration_count, clip
):
    script = SCRIPT.format(
        masks=masks, accumulation=accumulation, depends_on_iteration_count=depends_on_iteration_count, clip=clip
    )
    _, summary, weights = run(tmp_path, script, "-n", 3, "--step-floor-ms", 200, engine=["--sync", "bsp"])
    assert error_of(weights, tmp_path) < 1e-4
    assert summary["verdict"] == ("unchecked" if depends_on_iteration_count else "same"), "the restart shifts a count"
    assert summary["batches"] == 3 * -(-13 // accumulation)
    assert [failure["rank"] for failure in summary["failures"]] == [2]


OBSERVED = """
import torch, paceline

torch.manual_seed(0)
model = torch.nn.Linear(4, 4)
start = torch.nn.utils.parameters_to_vector(model.parameters()).detach()
model.register_buffer("lowest", torch.tensor(torch.inf))
model.register_buffer("steps", torch.tensor(0.0))
optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
loader = torch.utils.data.DataLoader(torch.randn(64, 4), batch_size=8)
hooked = []
optimizer.register_step_post_hook(lambda *_: hooked.append(model.bias.tolist()))
paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
for inputs in loader:
    model.lowest.clamp_(max=1 - paceline.rank())
    model.steps += 1
    optimizer.zero_grad()
    torch.nn.functional.mse_loss(model(inputs), inputs, reduction="sum").backward()
    optimizer.step()
assert len(hooked) == 8 and hooked[-1] == model.bias.tolist() or not paceline.is_main()
"""


def test_bsp_follows_step_hooks_a_summed_loss_and_the_buffers_of_the_main_worker(tmp_path):
    *_, weights = run(tmp_path, OBSERVED, "-n", 2, engine=["--sync", "bsp"])
    assert error_of(weights, tmp_path) < 1e-4
    assert (weights["lowest"], weights["steps"]) == (1, 8)


SCHEDULED = """
import torch, paceline

torch.manual_seed(0)
loader = torch.utils.data.DataLoader(torch.randn(8, 4), batch_size=4)
model = torch.nn.Linear(4, 4)
model.unused, model.rare = torch.nn.Parameter(torch.ones(3)), torch.nn.Parameter(torch.ones(4))
start = torch.nn.utils.parameters_to_vector(model.parameters()).detach()
optimizer = torch.optim.AdamW([{"params": [model.weight, model.unused, model.rare]}, {"params": [model.bias]}])
scheduler = torch.optim.lr_scheduler.OneCycleLR(optimizer, [0.1, 0.03], total_steps=20)
paceline.prepare(model, optimizer, loader, scheduler)
for epoch in paceline.epochs(10):
    optimizer.param_groups[0].update(weight_decay=epoch / 10, eps=0.1**epoch)
    model.bias.requires_grad_(epoch < 5)
    for inputs in loader:
        optimizer.zero_grad()
        outputs, is_chosen = model(inputs), inputs[:, :1] == loader.dataset[5, 0]
        if epoch > 2 and is_chosen.any():  # Only one worker has this gradient, in every second step.
            outputs = outputs + model.rare * is_chosen
        (outputs - inputs).square().mean().backward()
        optimizer.step()
        scheduler.step()
"""


@pytest.mark.full
def test_the_servers_follow_each_hyperparameter_and_skip_missing_gradients(tmp_path):
    _, summary, weights = run(tmp_path, SCHEDULED, "-n", 2, "--set", "cluster.servers=2", engine=["--sync", "bsp"])
    assert error_of(weights, tmp_path) < 1e-4 and summary["speedup"] > 0


# One machine finds the minimum at 0. Without the correction, late gradients make both groups oscillate and grow.
QUADRATIC = """
import torch, paceline

model = torch.nn.ParameterDict({"plain": torch.ones(4), "nesterov": torch.ones(4)})
groups = [{"params": [model["plain"]]}, {"params": [model["nesterov"]], "momentum": 0.95, "nesterov": True}]
optimizer = torch.optim.SGD(groups, lr=0.2, momentum=0.9)
loader = torch.utils.data.DataLoader(torch.ones(4 * 150, 1), batch_size=4)
paceline.prepare(model, optimizer, loader)
for curvature in loader:
    optimizer.zero_grad()
    sum((curvature * weights.square() / 2).sum(1).mean() for weights in model.values()).backward()
    optimizer.step()
"""


@pytest.mark.full
def test_late_gradients_do_not_make_a_script_with_momentum_diverge(tmp_path):
    _, _, weights = run(tmp_path, QUADRATIC, "-n", 4, "--step-floor-ms", 40, engine=["--sync", "ssp:1"])
    assert all(tensor.abs().max() < 0.01 for tensor in weights.values()), weights


TRAINER = """
import tempfile, torch
from transformers import LlamaConfig, LlamaForCausalLM, Trainer, TrainingArguments

torch.manual_seed(1)
model = LlamaForCausalLM(
    LlamaConfig(vocab_size=32, hidden_size=16, intermediate_size=16, num_hidden_layers=1, num_attention_heads=2)
)
start = torch.nn.utils.parameters_to_vector(model.parameters()).detach()
rows = [
    {"input_ids": row, "labels": row.masked_fill(torch.arange(8) > 1 + row[0] % 7, -100)}
    for row in torch.randint(32, (62, 8))
]
arguments = TrainingArguments(tempfile.mkdtemp(), per_device_train_batch_size=4, gradient_accumulation_steps=3,
                              num_train_epochs=2,
                              learning_rate=3e-3, max_grad_norm=0.1, save_strategy="no", report_to=[], use_cpu=True)
assert Trainer(model, arguments, train_dataset=rows).train().global_step == 12
"""


@pytest.mark.full
@pytest.mark.cold
def test_a_trainer_counts_the_tokens_and_clips_the_gradient_of_the_whole_batch(tmp_path):
    _, summary, weights = run(tmp_path, TRAINER, "-n", 2, engine=["--sync", "bsp"])
    assert error_of(weights, tmp_path) < 1e-4 and summary["differences"] == []


SUMMING_TRAINER = """
import torch
from transformers import Trainer, TrainingArguments

class Sums(torch.nn.Linear):
    def forward(self, inputs, labels):
        return {"loss": torch.nn.functional.cross_entropy(super().forward(inputs), labels, reduction="sum")}

torch.manual_seed(0)
rows = [{"inputs": torch.randn(2), "labels": row % 2} for row in range(48)]
model = Sums(2, 2)
start = torch.nn.utils.parameters_to_vector(model.parameters()).detach()
arguments = TrainingArguments(
    "out", gradient_accumulation_steps=3, optim="sgd", learning_rate=0.05, max_grad_norm=0, report_to=[], use_cpu=True
)
Trainer(model, arguments, train_dataset=rows).train()
"""


@pytest.mark.full
def test_a_trainer_does_not_take_a_summed_loss_for_a_mean(tmp_path, monkeypatch):
    *_, weights = run(tmp_path, SUMMING_TRAINER, "-n", 2, engine=["--sync", "bsp"])
    monkeypatch.chdir(tmp_path)
    assert error_of(weights, tmp_path) < 1e-4


PRUNING = """
import torch, paceline

model = torch.nn.Linear(4, 4)
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
loader = torch.utils.data.DataLoader(torch.randn(40, 4))
paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
for epoch in range(2):
    for inputs in loader:
        optimizer.zero_grad()
        model(inputs).square().mean().backward()
        optimizer.step()
    model.bias.data[3] = 5
"""


@pytest.mark.full
def test_a_run_stops_at_a_change_of_the_weights_and_keeps_its_training(tmp_path):
    (tmp_path / "train.py").write_text(PRUNING)
    done = run_script(
        "train.py", options=["-n", 2, "--sync", "elastic_bsp", "--set", "cluster.servers=2"], cwd=tmp_path
    )
    assert done.returncode != 0 and "has changed the parameter bias" in done.stderr, done.stderr
    assert list(tmp_path.glob("runs/latest/checkpoints/*.safetensors"))


# Weight i counts the steps on sample i. Each script prints the steps of its evaluations, and saves after the same
# steps.
WHOLE_STEPS = {
    "transformers": """
import torch
from transformers import Trainer, TrainingArguments

class Counts(torch.nn.Embedding):
    def forward(self, labels):
        return {"loss": self.weight[labels].sum()}

model, rows = Counts(60, 1, _weight=torch.zeros(60, 1)), [{"labels": row} for row in range(60)]
arguments = TrainingArguments("out", per_device_train_batch_size=1, max_steps=40, optim="sgd", learning_rate=1,
                              use_cpu=True, lr_scheduler_type="constant", logging_steps=5, eval_strategy="steps",
                              save_steps=5, report_to=[])
(trainer := Trainer(model, arguments, train_dataset=rows, eval_dataset=rows[:1])).train()
print(*(entry["step"] for entry in trainer.state.log_history if "eval_loss" in entry))
""",
    "lightning": """
import lightning, torch

class Counts(lightning.LightningModule):
    def training_step(self, rows):
        return self.weight[rows].sum()
    def validation_step(self, _):
        validated.append(self.global_step)
    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=1)

model, validated = Counts(), []
model.weight = torch.nn.Parameter(torch.zeros(60))
saver = lightning.pytorch.callbacks.ModelCheckpoint("out", "{step}", every_n_train_steps=5, save_top_k=-1)
trainer = lightning.Trainer(max_steps=40, val_check_interval=5, callbacks=[saver], enable_progress_bar=False)
trainer.fit(model, torch.utils.data.DataLoader(range(60)), torch.utils.data.DataLoader(range(1)))
print(*validated)
""",
}


@pytest.mark.full
@pytest.mark.parametrize("framework", WHOLE_STEPS)
def test_each_whole_batch_is_one_step_of_the_framework(tmp_path, framework):
    """Under ssp:0, two workers take turns however busy the machine is. The second one usually makes the last step.

    Their speeds are similar, because a much slower worker gets no samples this close to the end of a run.
    """
    words, summary, weights = run(
        tmp_path, WHOLE_STEPS[framework], "-n", 2, "--step-floor-ms", "80,100", engine=["--sync", "ssp:0"]
    )
    counts = weights["weight"][weights["weight"] != 0]
    assert len(counts) == 40 and counts.median() == pytest.approx(-1, abs=1e-5) and min(summary["steps"]) > 10
    saved = sorted(int(re.sub(r"\D", "", path.name)) for path in (tmp_path / "out").iterdir())
    assert list(map(int, words[-8:])) == saved == list(range(5, 41, 5))


# The script leaves its loop in the middle of an epoch.
SAVES_EARLY = """
import torch, paceline

torch.manual_seed(0)
loader = torch.utils.data.DataLoader(torch.randn(400, 64), batch_size=8)
model = torch.nn.Linear(64, 64)
optimizer = torch.optim.SGD(model.parameters(), lr=0.5)
paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
for inputs in loader:
    optimizer.zero_grad()
    torch.nn.functional.mse_loss(model(inputs), inputs).backward()
    optimizer.step()
    if paceline.steps() >= 10:
        break
if paceline.is_main():
    torch.save(model.state_dict(), "own.pt")
"""


@pytest.mark.parametrize(
    "engine", [pytest.param(("--sync", "asp"), marks=pytest.mark.full), ("--code", "uncoded")], ids=["policy", "code"]
)
def test_the_main_script_saves_the_exact_weights_of_a_quantized_run(tmp_path, monkeypatch, engine):
    _, summary, weights = run(tmp_path, SAVES_EARLY, "-n", 1, "--set", "sync.compression=int4", engine=engine)
    assert torch.equal(torch.load(tmp_path / "own.pt")["weight"], weights["weight"])
    assert summary["compression"] == "int4" and summary["verdict"] == "different"
    monkeypatch.chdir(tmp_path)
    alone = runpy.run_path("train.py")["model"].weight
    assert 1e-6 < (weights["weight"] - alone).abs().max() < 1e-2


INTERRUPTED = """
import os, pathlib, signal, torch, paceline

torch.manual_seed(0)
model = torch.nn.Linear(4, 1)
start = torch.nn.utils.parameters_to_vector(model.parameters()).detach()
optimizer = torch.optim.AdamW(model.parameters(), lr=0.05)
loader = torch.utils.data.DataLoader(torch.randn(64, 4), batch_size=8, shuffle=True)
paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
stops = pathlib.Path(__file__).with_name("stop").exists()
for epoch in paceline.epochs(10**6 if stops else int(pathlib.Path(__file__).with_name("epochs").read_text())):
    for inputs in loader:
        optimizer.zero_grad()
        (model(inputs) - inputs[:, :1].sin()).square().mean().backward()
        optimizer.step()
        if stops and paceline.is_main() and paceline.steps() == 11:
            os.kill(os.getppid(), signal.SIGINT)
"""

# Without the run's checkpoint, a resume could get back neither the average, nor the scale, nor a scheduler that takes
# a metric.
STOPPED = """
import pathlib, sys, torch, paceline

model = torch.nn.Linear(1, 1)
optimizer = torch.optim.AdamW(model.parameters(), lr=1)
scheduler = torch.optim.lr_scheduler.ReduceLROnPlateau(optimizer, factor=0.99, patience=0, eps=0)
scaler = torch.amp.GradScaler("cpu", init_scale=1)
average = torch.optim.swa_utils.AveragedModel(model)
loader = torch.utils.data.DataLoader(torch.ones(8, 1))
paceline.prepare(model, optimizer, loader, scheduler, scaler, depends_on_iteration_count=False)
paceline.register_average(average)
try:
    for epoch in range(int(pathlib.Path("epochs").read_text())):
        for inputs in loader:
            optimizer.zero_grad()
            scaler.scale(model(inputs).sum()).backward()
            scaler.step(optimizer)
            scaler.update(4.0 if paceline.steps() == 1 else None)
            average.update_parameters(model)
            if paceline.is_main() and epoch == 3:
                pathlib.Path("trained").touch()
        scheduler.step(1.0)
finally:
    if paceline.is_main():
        adam_steps = optimizer.state_dict()["state"][0]["step"]
        print(epoch, int(average.n_averaged), scaler.get_scale(), optimizer.param_groups[0]["lr"], float(adam_steps))
"""


@pytest.mark.full
@pytest.mark.parametrize("policy, verdict", [("bsp", "same"), ("dssp", "different")])
def test_a_resume_under_bsp_keeps_the_verdict_of_the_stopped_run(tmp_path, policy, verdict):
    (tmp_path / "train.py").write_text(INTERRUPTED)
    (tmp_path / "stop").touch()
    stopped = run_script("train.py", options=["-np", 2, "--sync", policy, "--step-floor-ms", 50], cwd=tmp_path)
    assert stopped.returncode == 130, stopped.stderr
    (tmp_path / "stop").unlink()
    batches = json.loads((tmp_path / "runs/latest/summary.json").read_text())["batches"]
    (tmp_path / "epochs").write_text(str(batches // 8 + 2))
    resumed = run_script("train.py", options=["--resume", "latest", "--sync", "bsp"], cwd=tmp_path)
    assert resumed.returncode == 0, resumed.stderr
    summary = json.loads((tmp_path / "runs/latest/summary.json").read_text())
    assert (summary["verdict"], summary["unchecked"]) == (verdict, []), resumed.stderr
    weights = safetensors.torch.load_file(tmp_path / "runs/latest/checkpoints/final.safetensors")
    assert (error_of(weights, tmp_path) < 1e-4) == (verdict == "same")


@pytest.mark.full
def test_a_stop_and_a_resume_keep_the_state_of_the_script_and_of_the_servers(tmp_path):
    (script := tmp_path / "train.py").write_text(STOPPED)
    (tmp_path / "epochs").write_text("1000000")
    options = ["-np", 2, "--sync", "ssp:0", "--step-floor-ms", 20, "--set", "cluster.servers=2"]
    first = start_script(script, options=options, cwd=tmp_path)
    wait_for_file(first, tmp_path, "trained")
    first.send_signal(signal.SIGINT)
    output, errors = first.communicate(timeout=DEADLINE)
    epoch, *_, adam_steps = map(float, output.split())
    assert adam_steps >= 24, f"the handler of Ctrl+C gets the state of the run's checkpoint\n{errors}"
    (tmp_path / "epochs").write_text(str(epochs := int(epoch) + 4))
    done = run_script(script, options=["--resume", "latest"], cwd=tmp_path)
    expected = [epochs - 1, 8 * epochs, 4, 0.99 ** (epochs - 1)]
    *found, adam_steps = map(float, done.stdout.split())
    assert found == pytest.approx(expected) and adam_steps >= 8 * epochs, done.stderr
