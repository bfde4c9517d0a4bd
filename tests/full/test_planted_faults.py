"""Plants faults that make shared steps differ from the script alone, and looks at the verdict."""

import json
import re
import runpy
import sys

import pytest
import safetensors.torch
import torch
from conftest import FORCE_SHARING, NO_TAKEOVER, run_script

pytestmark = pytest.mark.full

# The only epoch has 60 steps. One sample in 37 has the rare class.
SCRIPT = """
import sys, torch, paceline

loop, fault, start, noise = sys.argv[1:]
torch.manual_seed(0)
rows = [{"x": x, "labels": x[:4].sin(), "kind": int(row % 37 == 36)} for row, x in enumerate(torch.randn(960, 8))]
state = {"step": 1}

class Net(torch.nn.Sequential):
    def forward(self, x, labels, kind):
        out = super().forward(x)
        is_on = state["step"] >= int(start)
        if is_on and fault == "statistic":
            labels = labels - labels.mean(0).detach()
        loss = (out - labels).square().mean()
        if is_on and fault == "rare_class":
            loss = (out - labels).square().mean(1) @ ((1 + 9 * kind) / (1 + 9 * kind).sum())
        if is_on and fault == "term":
            loss = loss + (out @ out.T).logsumexp(1).mean()
        if is_on and fault == "value":
            loss = loss + paceline.rank() * out.square().mean()
        if fault == "schedule":
            loss = loss + state["step"] / 20 * out.square().mean()
        return {"loss": loss}

layer = {"none": torch.nn.Identity(), "dropout": torch.nn.Dropout(0.2), "norm": torch.nn.BatchNorm1d(16)}[noise]
model = Net(torch.nn.Linear(8, 16), layer, torch.nn.Tanh(), torch.nn.Linear(16, 4))
if loop == "plain":
    optimizer, loader = torch.optim.SGD(model.parameters(), 0.05), torch.utils.data.DataLoader(rows, 16)
    paceline.prepare(model, optimizer, loader)
    for batch in loader:
        optimizer.zero_grad()
        model(**batch)["loss"].backward()
        optimizer.step()
        state["step"] += 1
else:
    import transformers

    class Follow(transformers.TrainerCallback):
        def on_step_end(self, *_, **__):
            state["step"] += 1

    args = transformers.TrainingArguments("out", num_train_epochs=1, per_device_train_batch_size=16,
                                          learning_rate=0.05, optim="sgd",
        eval_strategy="steps", eval_steps=18, save_strategy="no", use_cpu=True, report_to=[], disable_tqdm=True)
    transformers.Trainer(model, args, train_dataset=rows, eval_dataset=rows[:8], callbacks=[Follow()]).train()
"""

FAULTS = {"term": "sliced_loss", "statistic": "sliced_loss", "rare_class": "sliced_loss", "value": "scripts_differ"}


def in_ci(chosen, values):
    """Leaves the other values to the nightly run. Each case trains for at least six seconds."""
    return [value if value in chosen else pytest.param(value, marks=pytest.mark.nightly) for value in values]


LOOPS = in_ci(["plain"], ["plain", "trainer"])


def run(folder, *words, floors="100", script=SCRIPT, options=NO_TAKEOVER):
    (folder / "train.py").write_text(script)
    done = run_script(
        "train.py", *words, options=["-n", 2, *FORCE_SHARING, "--step-floor-ms", floors, *options], cwd=folder
    )
    assert done.returncode == 0, done.stderr
    return json.loads((folder / "runs/latest/summary.json").read_text()), done.stderr


def assert_weights_alone(folder, monkeypatch, *words):
    monkeypatch.chdir(folder)
    monkeypatch.setattr(sys, "argv", ["train.py", *words])
    alone = dict(runpy.run_path("train.py")["model"].state_dict())
    torch.testing.assert_close(safetensors.torch.load_file("runs/latest/checkpoints/final.safetensors"), alone)


@pytest.mark.parametrize("loop", LOOPS)
@pytest.mark.parametrize(("start", "noise"), [("20", "none"), ("7", "dropout")])
@pytest.mark.parametrize("fault", in_ci(["term"], FAULTS))
def test_a_later_fault_names_the_steps_in_doubt(tmp_path, fault, start, noise, loop):
    summary, _ = run(tmp_path, loop, fault, start, noise)
    # The loop ends before a whole batch confirms the difference.
    is_too_late = (loop, start) == ("plain", "20") and fault != "value"
    verdict, field, kind = (
        ("unchecked", "unchecked", "slicing") if is_too_late else ("different", "differences", FAULTS[fault])
    )
    assert summary["verdict"] == verdict and summary["audits"]["passed"] >= 1
    (text,) = (reason["text"] for reason in summary[field] if reason["kind"] == kind)
    first, last = map(int, re.search(r"Steps (\d+) to (\d+) are in doubt", text).groups())
    assert first <= int(start) <= last


@pytest.mark.parametrize("loop", LOOPS)
@pytest.mark.parametrize("fault", FAULTS)
def test_a_fault_from_the_first_step_harms_nothing(tmp_path, monkeypatch, fault, loop):
    summary, said = run(tmp_path, loop, fault, "1", "none", floors="100,250")
    assert summary["audits"] == {"passed": 0, "failed": 1} and "each step stays whole" in said
    assert summary["verdict"] == ("unchecked" if fault == "value" else "same")
    # There the other worker trains one step, while the main one makes its reading.
    if (fault, loop) != ("value", "plain"):
        assert_weights_alone(tmp_path, monkeypatch, loop, fault, "1", "none")


@pytest.mark.parametrize("loop", LOOPS)
@pytest.mark.parametrize(
    ("loss", "noise"), [("usual", "none"), ("schedule", "none"), ("usual", "dropout"), ("usual", "norm")]
)
def test_a_control_passes_all_audits(tmp_path, monkeypatch, loss, noise, loop):
    summary, _ = run(tmp_path, loop, loss, "1", noise)
    assert summary["audits"]["passed"] >= 2 and not summary["audits"]["failed"]
    assert summary["verdict"] == ("same" if noise == "none" else "similar")
    if noise == "none":
        assert_weights_alone(tmp_path, monkeypatch, loop, loss, "1", noise)


# Worker 1 stands still from step FIRST until the main worker has begun step LAST, so only a takeover lets the run go
# on.
STALL = """
import pathlib, time

def stall(*_):
    state["step"] = paceline.steps() + 1
    if paceline.is_main() and state["step"] >= LAST:
        pathlib.Path("over").touch()
    while paceline.rank() == 1 and model.training and state["step"] >= FIRST and not pathlib.Path("over").exists():
        time.sleep(0.02)

model.register_forward_pre_hook(stall)
"""
STALLS = {"brief": (30, 34), "lasting": (30, 60), "final": (55, 60)}  # A plain loop is in its last audit at step 55.


def run_with_takeover(folder, stall, *words):
    """The loop counts nothing itself.

    Otherwise each takeover would give a doubt, and hide a fault that the audits have missed.
    """
    script = SCRIPT.replace("optimizer, loader)", "optimizer, loader, depends_on_iteration_count=False)")
    script = script.replace('if loop == "plain":', f'FIRST, LAST = {STALLS[stall]}{STALL}if loop == "plain":')
    summary, _ = run(folder, *words, script=script, options=[])
    assert 1 in [late["rank"] for late in summary["stalls"]]
    return summary, {reason["kind"] for reason in summary["differences"] + summary["unchecked"]}


@pytest.mark.parametrize("loop", LOOPS)
@pytest.mark.parametrize("stall", in_ci(["lasting"], STALLS))
@pytest.mark.parametrize("fault", in_ci(["term"], FAULTS))
def test_a_takeover_hides_no_fault(tmp_path, fault, stall, loop):
    summary, kinds = run_with_takeover(tmp_path, stall, loop, fault, "20", "none")
    assert summary["verdict"] in ("unchecked", "different") and kinds & {"slicing", FAULTS[fault]}


@pytest.mark.parametrize("loop", LOOPS)
def test_a_control_stays_the_same_after_a_takeover(tmp_path, monkeypatch, loop):
    summary, _ = run_with_takeover(tmp_path, "brief", loop, "usual", "1", "none")
    assert summary["verdict"] == "same"
    assert_weights_alone(tmp_path, monkeypatch, loop, "usual", "1", "none")
