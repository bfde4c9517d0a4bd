"""A script that stops early keeps its best model, whatever happens to its main worker.

The runs take this file as their script.

The training pulls a slope to 3, and the validation wants 1. So the second epoch is the best, and the fifth is the
last. Each script causes its own fault, in the validation of the fourth epoch or in the step after it.
"""

import json
import os
import pathlib
import re
import signal
import sys

import paceline
import pytest
import torch

pytestmark = pytest.mark.full

EPOCH_STEPS, BATCH, RATE, PATIENCE = 5, 4, 0.02, 3
BEST_STEP, FAULT_STEP, LAST_STEP = 10, 20, 25
BEST_SLOPE = 3 * (1 - (1 - 2 * RATE) ** BEST_STEP)
TRAINING, VALIDATION = torch.full([EPOCH_STEPS * BATCH], 3.0), torch.ones(1)


class Line(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.slope = torch.nn.Parameter(torch.zeros(1))

    def forward(self, labels):
        if paceline.rank() == 0 and paceline.steps() == FAULT_STEP and not os.path.exists("fault"):
            cause_fault(sys.argv[2], "step" if self.training else "validation")
        return {"loss": (self.slope - labels).square().mean()}


def cause_fault(fault, moment):
    if not fault.endswith(moment):
        return
    pathlib.Path("fault").touch()
    if fault.startswith("kill"):
        os.kill(os.getpid(), signal.SIGKILL)
    os.kill(int(pathlib.Path("pid").read_text()), signal.SIGINT if fault.startswith("resume") else signal.SIGKILL)
    if fault.startswith("loss"):
        os.kill(os.getpid(), signal.SIGKILL)
    while paceline.status()["phase"] == "training":  # The script must not end before the run has heard of Ctrl+C.
        os.sched_yield()


def validates_by_steps():
    """With a slow main worker, a framework gets epochs of twice the length, and also validates halfway."""
    return "slow" in sys.argv[2]


def data():
    return TRAINING.repeat(1 + validates_by_steps()), VALIDATION


def plain():
    model = Line()
    optimizer, loader = torch.optim.SGD(model.parameters(), RATE), torch.utils.data.DataLoader(TRAINING, BATCH)
    model, optimizer, loader = paceline.prepare(model, optimizer, loader)
    best, bad = float("inf"), 0
    for _ in paceline.epochs(20):
        for batch in loader:
            optimizer.zero_grad()
            model.train()(batch)["loss"].backward()
            optimizer.step()
        if (loss := model.eval()(VALIDATION)["loss"].item()) < best:
            best, bad = loss, 0
            torch.save(model.slope, "best.pt")
        elif (bad := bad + 1) == PATIENCE:
            break
    return paceline.is_main() and torch.load("best.pt")


def trainer():
    import transformers

    class Tracker(transformers.TrainerCallback):
        def on_train_begin(self, args, state, control, **_):
            self.logs = [] if state.is_world_process_zero else None

        def on_log(self, args, state, control, logs, **_):
            if state.is_world_process_zero:
                self.logs.append(logs)

    options = dict(
        num_train_epochs=20, per_device_train_batch_size=BATCH, optim="sgd", learning_rate=RATE, max_grad_norm=0
    )
    options |= dict(eval_strategy="epoch", save_strategy="epoch", save_total_limit=2, load_best_model_at_end=True)
    if validates_by_steps():
        options |= dict(eval_strategy="steps", save_strategy="steps", eval_steps=EPOCH_STEPS, save_steps=EPOCH_STEPS)
    args = transformers.TrainingArguments(
        "out", lr_scheduler_type="constant", use_cpu=True, logging_strategy="epoch", **options
    )
    training, validation = ([{"labels": label} for label in labels] for labels in data())
    model, stop = Line(), transformers.EarlyStoppingCallback(PATIENCE)
    transformers.Trainer(model, args, None, training, validation, callbacks=[stop, Tracker()]).train()
    return model.slope.item()


def lightning():
    from lightning.pytorch import LightningModule, Trainer, callbacks, loggers

    class Module(Line, LightningModule):
        def training_step(self, batch):
            return self(batch)

        def validation_step(self, batch):
            self.log_dict(self(batch))

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), RATE)

    saves, stop = callbacks.ModelCheckpoint(monitor="loss"), callbacks.EarlyStopping("loss", patience=PATIENCE)
    options = dict(
        max_epochs=20,
        accelerator="cpu",
        logger=loggers.CSVLogger("."),
        enable_progress_bar=False,
        enable_model_summary=False,
    )
    options["val_check_interval"] = EPOCH_STEPS if validates_by_steps() else 1.0
    loaders = (torch.utils.data.DataLoader(labels, BATCH) for labels in data())
    Trainer(callbacks=[saves, stop], **options).fit(Module(), *loaders)
    return os.path.exists(saves.best_model_path) and torch.load(saves.best_model_path)["state_dict"]["slope"]


def start(folder, loop, fault, *options, command="run"):
    from conftest import start_script

    folder.mkdir(exist_ok=True)
    process = start_script(__file__, loop, fault, options=options, cwd=folder, command=command)
    (folder / "pid").write_text(str(process.pid))
    return process


def finish(process, folder, code=0):
    output, errors = process.communicate(timeout=600)
    print(errors)
    assert process.returncode == code
    return json.loads((folder / "runs/latest/summary.json").read_text()), output + errors


FAULTS = {
    "resume after a step": ["-np", 1],
    "kill in a validation": ["-np", 2, "--split-batches", "on", "--accept-difference=counter"],
    "slow main worker": ["-np", 2, "--step-floor-ms", "1000,10"],
}


# tests/differential kills and resumes the frameworks.
@pytest.mark.parametrize(
    "loop, fault",
    [
        *(("plain", fault) for fault in FAULTS),
        ("trainer", "slow main worker"),
        ("lightning", "slow main worker"),
    ],
)
def test_the_best_model_is_kept_and_the_verdict_is_true(tmp_path, loop, fault):
    options = ["--exact", *FAULTS[fault]]
    if fault.startswith("resume"):
        finish(start(tmp_path, loop, fault, *options), tmp_path, code=130)
        options += ["--resume", "latest", "--accept-difference=counter"]
    summary, errors = finish(start(tmp_path, loop, fault, *options), tmp_path)
    assert summary["steps"][0] == LAST_STEP if "slow" in fault else (tmp_path / "fault").exists()

    if loop == "plain" and "slow" not in fault:  # The loop has lost its variables, and replaces its file.
        (kept,) = (path for path in tmp_path.glob("best*") if torch.load(path).item() == pytest.approx(BEST_SLOPE))
        assert kept.name in errors and summary["verdict"] != "same"
    else:
        assert json.loads((tmp_path / "result").read_text()) == [LAST_STEP, pytest.approx(BEST_SLOPE)]
        assert summary["batches"] == LAST_STEP and summary["verdict"] in (
            "same",
            "unchecked" if loop == "plain" else "same",
        )


@pytest.mark.parametrize(
    "loop, name", [("trainer", f"checkpoint-{BEST_STEP}"), ("lightning", f"step={BEST_STEP}.ckpt")]
)
def test_another_machine_stops_at_the_right_step_and_names_the_lost_model(tmp_path, loop, name):
    fault, options = (
        "loss in a validation",
        ["--exact", "--split-batches", "on", "--min-machines", 2, "--set", "cluster.lost_after=6"],
    )
    first = start(tmp_path / "first", loop, fault, "--open=127.0.0.1:0", "-np", 1, *options)
    key = next(found[1] for line in first.stderr if (found := re.search(r"paceline join (\S+)", line)))
    summary, said = finish(start(tmp_path / "second", loop, fault, key, "-np", 1, command="join"), tmp_path / "second")
    (best,), (difference,) = (tmp_path / "first").rglob(f"*{name}"), summary["differences"]
    assert summary["batches"] == LAST_STEP and str(best) in difference["text"] and not summary["unchecked"]
    if loop == "trainer":
        assert f"most recently in {tmp_path}/second/out/checkpoint-" in said
        assert "{'loss': " in said and "{'eval_loss': " in said and "stays false for Tracker," in said


if __name__ == "__main__":
    slope = globals()[sys.argv[1]]()
    if paceline.is_main():
        pathlib.Path("result").write_text(json.dumps([paceline.steps(), float(slope)]))
