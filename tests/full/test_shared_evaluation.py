"""The workers divide a Trainer's evaluations, and its metrics are those of one machine.

The live test runs this file as its script.
"""

import collections
import functools
import json
import os
import pathlib
import signal
import sys

import paceline
import pytest
import torch
import transformers
from test_trainer import fake_run, make_trainer, train

pytestmark = pytest.mark.full


def make(folder, samples=11, steps=2):
    """Returns a trainer that evaluates in the middle and after its last step.

    Its metric depends on the order of the samples.
    """
    trainer = make_trainer(
        folder, 200, max_steps=2 * steps, eval_steps=steps, per_device_eval_batch_size=2, save_strategy="no"
    )
    trainer.eval_dataset = trainer.train_dataset[:samples]
    trainer.compute_metrics = lambda output: {"ordered": float(abs(output.predictions[:, 1]).cumsum().mean())}
    return trainer


def metrics(history):
    pairs = (
        ((entry["step"], name), value)
        for entry in history
        for name, value in entry.items()
        if name.startswith("eval_")
    )
    return {key: value for key, value in pairs if not key[1].endswith(("_runtime", "_per_second"))}


@pytest.fixture
def run(monkeypatch):
    """`helped` has the steps after which the main worker has used a helper's result."""
    from paceline._adapters.trainer_evaluation import _Lead

    def from_helper(lead, *arguments):
        if (outputs := original(lead, *arguments)) is not None:
            run.helped.add(lead._session.progress.step)
        return outputs

    original = _Lead._from_helper
    monkeypatch.setattr(_Lead, "_from_helper", from_helper)
    monkeypatch.setattr("statistics.median", lambda _: 1.0)  # Both workers seem equally fast.
    run = fake_run(lambda _: [8, 4])
    run.shares_evaluations, run.helped = True, set()
    return run


def two_data_sets(trainer, rank):
    trainer.eval_dataset = {"first": trainer.eval_dataset, "second": trainer.train_dataset[20:30]}


def like_trl(trainer, rank):
    class Collecting(transformers.Trainer):
        def compute_loss(self, model, inputs, **options):
            if not model.training:
                self._metrics["eval"]["tokens"].append(inputs["labels"].numel())
            return super().compute_loss(model, inputs, **options)

    Collecting.__module__ = Collecting.compute_loss.__module__ = "trl.trainer.sft_trainer"
    trainer.__class__, trainer._metrics = Collecting, {"eval": collections.defaultdict(list)}
    trainer.compute_metrics = lambda _: {"tokens": sum(trainer._metrics["eval"].pop("tokens"))}


def own_subclass(trainer, rank):
    like_trl(trainer, rank)
    type(trainer).__module__ = type(trainer).compute_loss.__module__ = "__main__"


def other_data(trainer, rank):
    trainer.eval_dataset = [{"input_ids": (row["input_ids"] + rank) % 16} for row in trainer.eval_dataset]


def swapped_weights(trainer, rank):
    weight, swap = (
        next(weight for weight in trainer.model.parameters() if weight.requires_grad),
        transformers.TrainerCallback(),
    )

    def scale(factor, is_due):
        weight.data *= factor if is_due and rank == 0 else 1

    swap.on_step_end = lambda args, state, control, **_: scale(2, control.should_evaluate)
    swap.on_evaluate = lambda *_, **__: scale(0.5, True)
    trainer.add_callback(swap)


def random_model(trainer, rank):
    layer = trainer.model.transformer.drop
    layer.forward = lambda values: values if layer.training else values + 0 * torch.rand(())


def collecting_model(trainer, rank):
    layer = trainer.model.transformer.drop
    layer.rows, layer.forward = (
        [],
        lambda values: values if layer.training else layer.rows.append(len(values)) or values,
    )
    trainer.compute_metrics = lambda _: {"rows": sum(layer.rows)}


def damaged_messages(trainer, rank):
    if rank:
        usual = trainer.prediction_step
        trainer.prediction_step = functools.wraps(usual)(
            lambda *args: (usual(*args)[0], usual(*args)[1][None], usual(*args)[2])
        )


def metric_of_labels(trainer, rank):
    trainer.compute_metrics = lambda output: {"labels": float(output.label_ids.cumsum().mean())}


def changed_labels(trainer, rank):
    metric_of_labels(trainer, rank)
    usual = trainer.model.forward
    trainer.model.forward = functools.wraps(usual)(
        lambda labels, **inputs: usual(labels=labels.clamp_(max=9), **inputs)
    )


SHARED = [two_data_sets, like_trl, metric_of_labels]
ALONE = [own_subclass, other_data, swapped_weights, random_model, collecting_model, damaged_messages, changed_labels]


@pytest.mark.parametrize("change", SHARED + ALONE)
def test_the_main_worker_takes_only_results_that_equal_its_own(tmp_path, run, change):
    def script(session=None):
        change(trainer := make(tmp_path), session.settings.rank if session else 0)
        train(trainer, session) if session else trainer.train()
        return metrics(trainer.state.log_history)

    alone = script()
    assert run.train(script, 2) == [pytest.approx(alone, rel=1e-5)] * 2
    assert run.helped == ({2, 4} if change in SHARED else set())


@pytest.mark.parametrize("has_metrics", [False, True])
def test_a_helper_sends_no_labels_and_only_the_outputs_that_its_own_script_needs(
    tmp_path, run, monkeypatch, has_metrics
):
    from fake_run import FakeBackend
    from paceline._adapters.evaluation_checks import output_bytes

    def script(session):
        trainer = make(tmp_path)
        if session.settings.rank and not has_metrics:
            trainer.compute_metrics = None
        train(trainer, session, ignore_keys_for_eval=["past_key_values"])

    sent, usual = [], FakeBackend.send_evaluation
    monkeypatch.setattr(
        FakeBackend, "send_evaluation", lambda self, tree: sent.append(tree[1].get("outputs")) or usual(self, tree)
    )
    run.train(script, 2)
    results = [outputs for outputs in sent if outputs]
    assert results and all(
        output_bytes(labels) == 0 and (logits is not None) == has_metrics for _, logits, labels in results
    )
    assert bool(run.helped) == has_metrics


def test_a_helper_drops_a_withdrawn_batch_between_two_layers(tmp_path, run):
    from paceline._state import state

    def script(session):
        trainer = make(tmp_path)
        layers = trainer.model.transformer

        def withdraw(values):
            if not layers.training:
                tasks = dict(sender=0, training=0, step=trainer.state.global_step, evaluation=0, prefix="", batches={})
                run.inboxes[1] += map(state.pack, [None, ["Tasks", tasks], ["Tasks", tasks | {"batches": 1}]])
                begun.append(True)
            return values

        if session.settings.rank:
            layers.drop.forward = withdraw
        train(trainer, session)

    begun = []
    run.train(script, 2)
    assert begun and not run.helped


def test_a_worker_that_is_killed_in_an_evaluation_changes_no_metric(tmp_path):
    from conftest import FORCE_SHARING, run_script

    options = ["-n", 3, "--split-batches", "on", *FORCE_SHARING, "--set", "sync.take_over=false"]
    done = run_script(__file__, options=options, cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    (alone := make(tmp_path, 200, 5)).train()
    history, computed = json.loads((tmp_path / "result.json").read_text())
    assert metrics(history) == pytest.approx(metrics(alone.state.log_history), rel=1e-4)
    assert (tmp_path / "5-2").exists() and max(computed.values()) < 100


def main():
    """Worker 2 dies in the first evaluation.

    The main worker stops in its first batch until each helper has sent a result.

    A helper must have shared the step before. With --split-batches on, each worker gets a part of its first ten steps.
    Later a worker that seems slow on a busy machine may sit out, so the training must not be longer.
    """
    from conftest import wait_for

    computed, usual, rank = collections.Counter(), transformers.Trainer.prediction_step, paceline.rank()

    @functools.wraps(usual)
    def prediction_step(trainer, *args, **kwargs):
        computed[step := trainer.state.global_step] += 1
        if rank == 0:
            wait_for("the helpers", lambda: os.path.exists(f"{step}-1") and os.path.exists("5-2"))
        elif computed[step] == 2:
            pathlib.Path(f"{step}-{rank}").touch()
            if (step, rank) == (5, 2):
                os.kill(os.getpid(), signal.SIGKILL)
        return usual(trainer, *args, **kwargs)

    transformers.Trainer.prediction_step = prediction_step
    (trainer := make("out", 200, 5)).train()
    pathlib.Path("result.json").write_text(json.dumps([trainer.state.log_history, computed]))


if __name__ == "__main__":
    sys.path.append(str(pathlib.Path(__file__).parents[1]))
    main()
