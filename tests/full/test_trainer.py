"""Hugging Face's Trainer trains in a run what it trains alone."""

import contextlib
import itertools
import json
import pathlib
import signal

import accelerate
import peft
import pytest
import safetensors.torch
import torch
import transformers

pytestmark = pytest.mark.full


def collate(rows):
    labels = torch.nn.utils.rnn.pad_sequence([row["input_ids"] for row in rows], batch_first=True, padding_value=-100)
    return {"input_ids": labels.clamp(min=0), "attention_mask": labels >= 0, "labels": labels}


def make_trainer(folder, samples=41, data=None, callbacks=None, **options):
    """Returns a trainer of a tiny GPT-2 with LoRA adapters.

    A step has 3 micro-batches of 4 sequences of unequal length.
    """
    transformers.set_seed(1)
    config = transformers.GPT2Config(
        vocab_size=16,
        n_positions=16,
        n_embd=8,
        n_layer=1,
        n_head=1,
        resid_pdrop=0,
        embd_pdrop=0,
        attn_pdrop=0,
        initializer_range=0.5,
    )
    adapters = peft.LoraConfig(r=2, target_modules=["c_attn"], fan_in_fan_out=True, task_type="CAUSAL_LM")
    model = peft.get_peft_model(transformers.GPT2LMHeadModel(config), adapters)
    rows = [{"input_ids": torch.randint(16, [length])} for length in torch.randint(2, 16, [samples]).tolist()]
    usual = dict(
        per_device_train_batch_size=4,
        gradient_accumulation_steps=3,
        num_train_epochs=3,
        learning_rate=1e-2,
        adam_epsilon=1e-3,
    )
    usual |= dict(
        max_grad_norm=0.5,
        logging_steps=2,
        save_steps=5,
        eval_strategy="steps",
        eval_steps=5,
        disable_tqdm=True,
        use_cpu=True,
    )
    args = transformers.TrainingArguments(str(folder), **usual | options)
    return transformers.Trainer(model, args, collate, data(rows) if data else rows, rows[:2], callbacks=callbacks)


def weights(tensors):
    return torch.cat([tensor.detach().flatten() for name, tensor in sorted(tensors.items()) if "lora" in name])


def distance(first, second):
    return float((weights(first) - weights(second)).norm() / weights(second).norm())


def column(history, name):
    return [entry[name] for entry in history if name in entry]


def fake_run(shares, **faults):
    """Accelerate has one flag for all threads that says whether the optimizer may step.

    Here each thread keeps its own.
    """
    from fake_run import FakeRun

    class Run(FakeRun):
        def wait(self, is_ready):
            own = accelerate.state.GradientState().sync_gradients
            super().wait(is_ready)
            accelerate.state.GradientState().sync_gradients = own

    return Run(shares, **faults)


def train(trainer, session, heard=None, **options):
    from paceline._adapters.trainer import attach

    if heard:
        session.recorder.start(heard)
    attach(trainer, session)
    with pytest.raises(SystemExit) if session.settings.rank else contextlib.nullcontext():
        trainer.train(**options)
    return trainer


def test_a_worker_with_several_gpus_keeps_the_batch_size(tmp_path):
    from paceline._adapters.trainer import attach

    trainer = make_trainer(tmp_path)
    trainer.args._n_gpu, trainer._train_batch_size = 2, 8
    fake_run(lambda _: [12]).train(lambda session: attach(trainer, session), 1)
    assert (trainer.args.n_gpu, trainer.get_train_dataloader().batch_sampler.batch_size) == (1, 4)


@pytest.mark.parametrize(
    "takes_count, order, tokens", [(True, "group_by_length", "non_padding"), (False, "random", "all")]
)
def test_a_trainer_gives_the_weights_and_the_log_of_one_machine(tmp_path, takes_count, order, tokens):
    """The shares cut micro-batches, the last window is short, a worker joins in the second epoch, and workers are
    late.
    """
    from fake_run import Heard

    def make(folder):
        trainer = make_trainer(tmp_path / folder, train_sampling_strategy=order, include_num_input_tokens_seen=tokens)
        trainer.model_accepts_loss_kwargs = takes_count
        return trainer

    alone = make("alone")
    alone.train()
    faults = dict(aborts={0: 0, 3: 0, 4: 1, 5: 0, 8: 0, 11: 0}, replays={1: 0, 2: 1, 8: 1, 9: 0, 10: 0})
    run = fake_run(lambda step: [8, 4] if step < 2 else [7, 5] if step < 6 else [1, 9, 2], **faults)
    heard = Heard()
    main, *others = run.train(lambda session: train(make(f"worker{session.settings.rank}"), session, heard), 3)
    losses, rates = (list(heard.means(name).values()) for name in ("loss", "learning_rate"))
    assert [sum(losses[step : step + 2]) / 2 for step in range(0, 12, 2)] == pytest.approx(
        column(alone.state.log_history, "loss"), rel=1e-4
    )
    assert rates[1::2] == pytest.approx(column(alone.state.log_history, "learning_rate"))
    evaluated = {entry["step"]: entry["eval_loss"] for entry in alone.state.log_history if "eval_loss" in entry}
    assert heard.means("eval_loss") == pytest.approx(evaluated, rel=1e-4) and set(heard.values) == {
        "loss",
        "learning_rate",
        "eval_loss",
    }
    for trainer in (main, *others):
        assert distance(trainer.model.state_dict(), alone.model.state_dict()) < 1e-5
        assert (trainer.state.global_step, trainer.state.epoch) == (12, 3)
    for name in (
        "step",
        "epoch",
        "loss",
        "grad_norm",
        "learning_rate",
        "eval_loss",
        "train_loss",
        "num_input_tokens_seen",
        "total_flos",
    ):
        for trainer in (main, *others):
            assert column(trainer.state.log_history, name) == pytest.approx(
                column(alone.state.log_history, name), rel=1e-4
            ), name
    assert {path.name for path in tmp_path.glob("worker*/*")} == {"checkpoint-5", "checkpoint-10", "checkpoint-12"}
    for name in ("checkpoint-5", "checkpoint-10"):
        saved = (
            safetensors.torch.load_file(tmp_path / folder / name / "adapter_model.safetensors")
            for folder in ("worker0", "alone")
        )
        assert distance(*saved) < 1e-5
    assert not list(tmp_path.glob("worker[12]/*"))

    if order == "random":
        # Only the first machine has one.
        checkpoints = [str(tmp_path / "worker0/checkpoint-5"), str(tmp_path / "missing"), True]

        def resume(session):
            rank = session.settings.rank
            return train(make(f"resumed{rank}"), session, resume_from_checkpoint=checkpoints[rank])

        for resumed in fake_run(lambda _: [5, 4, 3]).train(resume, 3):
            assert distance(resumed.model.state_dict(), alone.model.state_dict()) < 1e-5


@pytest.mark.parametrize(
    "scale",
    [
        lambda mean, own, count: mean * own / count,
        lambda mean, own, count: mean * (own / count),
        torch.compile(lambda mean, own, count: mean * own / count, backend="aot_eager"),
        lambda mean, own, count: mean if count.to(mean.device) > 0 else None,
    ],
    ids=["divides_last", "divides_first", "compiled", "ignores_count"],
)
def test_a_loss_may_use_the_count_of_tokens_in_any_way(tmp_path, scale):
    def make(folder):
        def compute_loss(model, batch, num_items_in_batch):
            return scale(model(**batch).loss, batch["labels"].ge(0).sum(), num_items_in_batch)

        trainer = make_trainer(
            tmp_path / folder, samples=24, num_train_epochs=1, eval_strategy="no", save_strategy="no"
        )
        trainer.__class__ = type("Scaled", (transformers.Trainer,), {"compute_loss": staticmethod(compute_loss)})
        return trainer

    (alone := make("alone")).train()
    for trainer in fake_run(lambda _: [8, 4]).train(
        lambda session: train(make(str(session.settings.rank)), session), 2
    ):
        assert distance(trainer.model.state_dict(), alone.model.state_dict()) < 1e-5


def test_a_worker_that_gets_a_logged_step_with_its_replica_does_not_log_it_again(tmp_path):
    def script(session):
        return train(
            make_trainer(tmp_path / str(session.settings.rank), num_train_epochs=1, eval_strategy="no"), session
        )

    for trainer in fake_run(lambda step: [12] if step < 2 else [7, 5], aborts={2: 0}).train(script, 2):
        assert [entry["step"] for entry in trainer.state.log_history if "loss" in entry] == [2, 4]


def test_a_replica_from_before_a_log_adds_no_loss_to_the_next_log(tmp_path, monkeypatch):
    def make(folder):
        return make_trainer(tmp_path / folder, num_train_epochs=1, eval_strategy="no")

    means = {"loss": [100.0, 2], "train_loss": [100.0, 2]}
    monkeypatch.setattr("paceline._adapters.trainer_loss.Loss.state_dict", lambda _: means)
    (alone := make("alone")).train()
    run = fake_run(lambda step: [12] if step < 2 else [7, 5])
    _, joiner = run.train(lambda session: train(make(str(session.settings.rank)), session), 2)
    assert column(joiner.state.log_history, "loss") == pytest.approx(column(alone.state.log_history, "loss"), rel=1e-4)


def test_calibration_and_audit_change_nothing_and_copy_no_weights(tmp_path, monkeypatch):
    monkeypatch.delattr("paceline._step.watchers.audit.WeightStash")
    (alone := make_trainer(tmp_path / "alone", max_steps=3)).train()
    run = fake_run(lambda _: [7, 5], audit=True, calibrations=2)
    for trainer in run.train(
        lambda session: train(make_trainer(tmp_path / str(session.settings.rank), max_steps=3), session), 2
    ):
        assert distance(trainer.model.state_dict(), alone.model.state_dict()) < 1e-5
        assert column(trainer.state.log_history, "loss") == pytest.approx(
            column(alone.state.log_history, "loss"), rel=1e-4
        )
    assert run.rule.has_passed_audit and not run.findings


class Adapt(transformers.TrainerCallback):
    """Notes its events, changes the sampler and the optimizer after each evaluation, and stops at a token budget."""

    def __init__(self):
        self.sampler = torch.utils.data.WeightedRandomSampler(
            torch.ones(41), 41, generator=torch.Generator().manual_seed(1)
        )
        self.events, self.predictions = [], 0
        for name in (
            "epoch_begin",
            "step_begin",
            "substep_end",
            "pre_optimizer_step",
            "optimizer_step",
            "log",
            "epoch_end",
            "train_end",
        ):
            setattr(
                self,
                f"on_{name}",
                lambda _, state, *__, name=name, **___: self.events.append((name, len(state.log_history))),
            )

    def on_prediction_step(self, *_, **__):
        self.predictions += 1

    def on_step_end(self, args, state, control, **_):
        control.should_training_stop |= state.num_input_tokens_seen > 1200

    def on_evaluate(self, args, state, control, metrics, optimizer, eval_dataloader, **_):
        self.events.append(("evaluate", state.global_step, len(eval_dataloader)))
        self.sampler.weights[state.global_step :] *= round(metrics["eval_loss"])
        optimizer.param_groups[0]["eps"] *= 2


@pytest.mark.parametrize("strategy, has_records", [("epoch", True), ("steps", True), ("epoch", False)])
def test_the_callbacks_of_all_workers_get_the_events_of_one_machine(tmp_path, monkeypatch, strategy, has_records):
    """Worker 1 checks first, steps abort, and worker 2 joins after an evaluation.

    Without a record, a worker evaluates by itself.
    """

    def script(session=None):
        options = dict(
            eval_strategy=strategy, eval_steps=4, num_train_epochs=5, include_num_input_tokens_seen="non_padding"
        )
        trainer = make_trainer(tmp_path, callbacks=[adapt := Adapt()], save_strategy="no", **options)
        trainer._get_train_sampler = lambda *_: adapt.sampler
        trainer._total_train_tokens = 0  # TRL's count.
        train(trainer, session) if session else trainer.train()
        return trainer, adapt

    if not has_records:
        monkeypatch.setattr("paceline._adapters.trainer._Training._recorded", lambda _: ())
    (alone, expected), run = (
        script(),
        fake_run(lambda step: [7, 5] if step < 6 else [1, 9, 2], aborts={2: 0, 7: 0}, background_audit=True),
    )
    trainers, (main, other, late) = zip(*run.train(script, 3))
    for trainer in trainers:
        assert distance(trainer.model.state_dict(), alone.model.state_dict()) < 1e-5
        assert trainer.state.global_step == alone.state.global_step < 20
        assert trainer._total_train_tokens == alone.state.num_input_tokens_seen
    assert main.events == expected.events and not run.findings
    assert (other.predictions == late.predictions == 0) == has_records
    # A restore repeats on_step_begin.
    assert other.events[1 - len(expected.events) :] == expected.events[1:] or not has_records


def test_the_metrics_of_trl_leave_out_checks_dummies_and_aborted_steps(tmp_path):
    class Collecting(transformers.Trainer):
        __module__ = "trl.trainer"

        def compute_loss(self, model, inputs, **options):
            self._metrics["train"].setdefault("steps", []).append(self.state.global_step)
            return super().compute_loss(model, inputs, **options)

    def script(session):
        trainer = make_trainer(
            tmp_path, gradient_accumulation_steps=1, max_steps=3, eval_strategy="no", save_strategy="no"
        )
        trainer.__class__, trainer._metrics = Collecting, {"train": {}}
        return train(trainer, session)._metrics["train"]["steps"]

    assert fake_run(lambda _: [2, 2], aborts={2: 0}, replays={1: 1}, background_audit=True).train(script, 2) == [
        [0, 1, 2],
        [0, 2],
    ]


@pytest.mark.parametrize("takes_count", [False, True])
@pytest.mark.parametrize("window, shares", [(1, [3, 1]), (3, [8, 4])])
def test_a_subclass_may_take_its_own_cross_entropy(tmp_path, takes_count, window, shares):
    class Weighted(transformers.Trainer):
        def compute_loss(self, model, inputs, **_):
            return torch.nn.functional.cross_entropy(model(**inputs).logits.mT, inputs["labels"], torch.arange(16.0))

    def make():
        trainer = make_trainer(
            tmp_path,
            24,
            gradient_accumulation_steps=window,
            num_train_epochs=1,
            eval_strategy="no",
            save_strategy="no",
        )
        trainer.__class__, trainer.model_accepts_loss_kwargs = Weighted, takes_count
        return trainer

    alone, run = make(), fake_run(lambda step: shares if step else [sum(shares)], background_audit=True)
    alone.train()
    main, _ = run.train(lambda session: train(make(), session), 2)
    assert distance(main.model.state_dict(), alone.model.state_dict()) < 1e-5
    assert [effect.name for effect, _ in run.findings] == ["MULTIPLE", "NOTE"] * (window > 1)


@pytest.mark.parametrize("window, shares", [(1, [3, 1]), (3, [8, 4])])
def test_a_model_may_ignore_other_labels_than_its_batch_marks(tmp_path, window, shares):
    def ignore_more(_, args, inputs):
        return args, inputs | {"labels": inputs["labels"].masked_fill(inputs["labels"] < 4, -100)}

    def make():
        trainer = make_trainer(
            tmp_path,
            24,
            gradient_accumulation_steps=window,
            num_train_epochs=1,
            eval_strategy="no",
            save_strategy="no",
        )
        trainer.model.register_forward_pre_hook(ignore_more, with_kwargs=True)
        trainer.model_accepts_loss_kwargs = False
        return trainer

    alone, run = make(), fake_run(lambda step: shares if step else [sum(shares)])
    alone.train()
    main, _ = run.train(lambda session: train(make(), session), 2)
    assert distance(main.model.state_dict(), alone.model.state_dict()) < 1e-5
    assert ("MULTIPLE" in [effect.name for effect, _ in run.findings]) == (window > 1)


@pytest.mark.parametrize("loss, verdict", [("counted", "MEAN"), ("uncounted", "MEAN"), ("summed", "SUM")])
def test_an_audit_finds_how_the_parts_of_a_trainers_loss_add_up(tmp_path, loss, verdict):
    def make():
        trainer = make_trainer(
            tmp_path, eval_strategy="no", save_strategy="no", gradient_checkpointing=True, max_steps=6
        )
        trainer.model_accepts_loss_kwargs = loss == "counted"
        if loss == "summed":  # With several micro-batches, the run would keep them whole.
            trainer.args.per_device_train_batch_size = trainer._train_batch_size = 12
            trainer.args.gradient_accumulation_steps = 1
            trainer.compute_loss_func = lambda outputs, labels, **_: outputs.logits[labels >= 0].square().sum() / 1000
        return trainer

    (alone := make()).train()
    run = fake_run(lambda _: [7, 5], audit=True)
    for trainer in run.train(lambda session: train(make(), session), 2):
        assert distance(trainer.model.state_dict(), alone.model.state_dict()) < 1e-5
    assert run.rule.audit_result.name == verdict and not run.findings


@pytest.mark.parametrize("is_registered", [False, True])
def test_a_run_waits_for_a_callbacks_average_unless_it_is_registered(tmp_path, is_registered):
    def script(session):
        trainer, callback = (
            make_trainer(tmp_path, eval_strategy="no", save_strategy="no"),
            transformers.TrainerCallback(),
        )
        average = torch.optim.swa_utils.AveragedModel(trainer.model)
        callback.on_step_end = lambda *_, model, **__: average.update_parameters(model)
        trainer.add_callback(callback)
        if is_registered:
            session.add_average(average)
        train(trainer, session)
        assert average.n_averaged == 12

    run = fake_run(lambda _: [12], aborts={5: 0})
    run.train(script, 1)
    assert {kind for _, kind in run.findings} == (set() if is_registered else {"averaged_weights"})


@pytest.mark.parametrize("rate", [0, 0.5])
def test_a_trainers_copy_of_the_model_matters_only_if_it_changes(tmp_path, rate):
    def script(session):
        trainer, callback = (
            make_trainer(tmp_path, eval_strategy="no", save_strategy="no"),
            transformers.TrainerCallback(),
        )
        trainer.shadow = [parameter.detach().clone() for parameter in trainer.model.parameters()]
        callback.on_step_end = lambda *_, **__: setattr(
            trainer, "shadow", [tensor + rate for tensor in trainer.shadow]
        )
        trainer.add_callback(callback)
        train(trainer, session)

    (run := fake_run(lambda _: [12], aborts={5: 0})).train(script, 1)
    assert [kind for _, kind in run.findings] == ["averaged_weights"] * bool(rate)


def test_the_callback_refuses_only_a_trainer_that_is_not_attached(tmp_path, monkeypatch):
    import paceline

    def script(session):
        monkeypatch.setattr(paceline.Session, "current", lambda: session)
        with pytest.raises(paceline.InvalidArgument, match="not attached"):
            make_trainer(tmp_path, callbacks=[paceline.TrainerCallback()]).train()
        train(make_trainer(tmp_path, callbacks=[paceline.TrainerCallback()], max_steps=1), session)

    fake_run(lambda _: [12]).train(script, 1)


def test_what_would_fail_later_is_refused_before_the_first_step(tmp_path):
    from paceline._adapters.trainer import attach
    from paceline._base.environment import Settings
    from paceline._step.session import Session
    from paceline.errors import InvalidArgument

    trainer, session = (
        make_trainer(tmp_path),
        Session(Settings(), lambda *_: pytest.fail("the script has joined")),
    )
    attach(trainer, session)
    with pytest.raises(InvalidArgument, match="hyperparameter_search.*one `paceline run` for each trial"):
        trainer.hyperparameter_search(n_trials=2)
    trainer.args.enable_jit_checkpoint = True
    with pytest.raises(InvalidArgument, match="enable_jit_checkpoint"):
        attach(trainer, session)


class Stream(torch.utils.data.IterableDataset):
    def __init__(self, rows):
        self.rows = rows

    def __iter__(self):
        return itertools.islice(self.rows, 39)


def test_accelerate_shares_a_stream_and_sets_its_epoch():
    from fake_run import sparse_session
    from paceline._adapters.loops import LoaderLoop

    class Numbers(torch.utils.data.IterableDataset):
        def set_epoch(self, epoch):
            self.first = 10 * epoch

        def __iter__(self):
            return iter(range(self.first, self.first + 5))

    session, loader = (
        sparse_session(steps=[0, 2, 4]),
        accelerate.Accelerator(cpu=True).prepare(torch.utils.data.DataLoader(Numbers(), 2)),
    )
    session.add(torch.nn.Linear(1, 1))
    LoaderLoop(session, loader, 1)
    seen = [(batch.tolist(), loader.end_of_dataloader) for _ in range(2) for batch in loader]
    assert seen == [([0, 1], False), ([4], True), ([12, 13], False)]


@pytest.mark.parametrize("rank, problem", [(0, "folder does not exist"), (1, "no worker of the run has loaded")])
def test_nobody_trains_from_the_start_in_place_of_a_missing_checkpoint(tmp_path, monkeypatch, rank, problem):
    from fake_run import sparse_session
    from paceline._adapters import accelerator

    session = sparse_session([0], rank=rank)
    session.add(torch.nn.Linear(1, 1))
    monkeypatch.setattr(accelerator, "current", lambda: session)
    with pytest.raises(Exception, match=problem):
        accelerator.load_state(
            accelerate.Accelerator.load_state, accelerate.Accelerator(cpu=True), tmp_path / "missing"
        )
        session.begin_epoch()
        session.next_window()


@pytest.mark.parametrize("data", [None, Stream])
def test_a_trainer_with_little_memory_makes_the_steps_of_the_first(tmp_path, monkeypatch, data):
    def make(rank):
        return make_trainer(tmp_path / str(rank), data=data, max_steps=7 if data else -1, warmup_steps=2)

    alone = make(0)
    alone.train()
    run = fake_run(lambda _: [5, 7])
    run.publish_batching(monkeypatch, limit=2)
    for trainer in run.train(lambda session: train(make(session.settings.rank), session), 2):
        assert distance(trainer.model.state_dict(), alone.model.state_dict()) < 1e-5
        assert trainer.state.global_step == alone.state.global_step


@pytest.mark.parametrize(
    "data, version, kinds", [(None, "5.3", set()), (None, "4.51", {"epoch_end"}), (Stream, "5.3", {"stream_end"})]
)
def test_the_short_last_window_is_a_difference_on_older_versions(tmp_path, monkeypatch, data, version, kinds):
    trainer, run = make_trainer(tmp_path, 43, data=data, max_steps=5), fake_run(lambda _: [12])
    monkeypatch.setattr("transformers.__version__", version)
    run.train(lambda session: train(trainer, session), 1)
    assert {kind for _, kind in run.findings} == kinds


def test_a_trainer_shares_a_stream_and_resumes_in_it(tmp_path):
    def make(folder):
        return make_trainer(tmp_path / folder, data=Stream, max_steps=7)

    alone = make("alone")
    alone.train()
    run = fake_run(lambda step: [7, 5] if step < 3 else [1, 9, 2])
    workers = run.train(lambda session: train(make(f"worker{session.settings.rank}"), session), 3)
    checkpoint = str(tmp_path / "worker0/checkpoint-5")
    workers += fake_run(lambda _: [5, 7]).train(
        lambda session: train(make("resumed"), session, resume_from_checkpoint=checkpoint), 2
    )
    assert max(distance(trainer.model.state_dict(), alone.model.state_dict()) for trainer in workers) < 1e-5


@pytest.mark.parametrize("data", [None, Stream])
def test_a_trainer_that_skips_steps_evaluates_and_saves_at_the_steps_of_the_run(tmp_path, monkeypatch, data):
    from fake_run import SparseBackend, sparse_session

    findings, session = set(), sparse_session(steps=[1, 2, 6, 8], extra_before=8)
    monkeypatch.setattr(SparseBackend, "report", lambda _, effect, kind, *rest: findings.add((effect.name, kind)))
    trainer = train(make_trainer(tmp_path, data=data, max_steps=12, metric_for_best_model="loss"), session)
    assert ("DIFFERENCE", "late_validation") in findings
    assert trainer.state.global_step == trainer.lr_scheduler.last_epoch == 12
    assert [entry["step"] for entry in trainer.state.log_history if "eval_loss" in entry] == [7, 12]
    assert {path.name for path in tmp_path.iterdir()} == {"checkpoint-7", "checkpoint-12"}
    assert all(loss > 2 for loss in column(trainer.state.log_history, "loss")), (
        "the skipped steps do not count as a loss of 0"
    )


@pytest.mark.parametrize("decided, promoted_at, evaluated", [(8, 10, [10, 12]), (10, 10, [12]), (10, 3, [12])])
def test_a_new_main_worker_evaluates_and_saves_what_the_last_one_has_left(
    tmp_path, monkeypatch, decided, promoted_at, evaluated
):
    from fake_run import successor_session
    from paceline._state.replica import Record

    session = successor_session(monkeypatch, 12, Record(0, decided, 2, {}), promoted_at)
    trainer = train(make_trainer(tmp_path, max_steps=12, disable_tqdm=False), session)
    trainer.save_model(tmp_path / "result")
    assert [line["step"] for line in trainer.state.log_history if "eval_loss" in line] == evaluated
    assert {path.parent.name for path in tmp_path.glob("*/*.safetensors")} == {
        "result",
        *(f"checkpoint-{step}" for step in evaluated),
    }


# The shares of a live run depend on timing, and so does its rounding. At a rate of 2e-3 rounding moves the weights by
# 1e-7, and one lost sample moves them by 1e-5 to 1e-3. At a rate of 1e-2 the training amplifies rounding to 1e-4.
ENDLESS = dict(samples=598, logging_steps=50, save_steps=100, eval_steps=100)
ENDLESS |= dict(learning_rate=5e-4, lr_scheduler_type="constant", max_steps=10**6)
UNTIL_ENOUGH = f"""
import os, sys, paceline, transformers
sys.path.append({str(pathlib.Path(__file__).parent)!r})
from test_trainer import ENDLESS, make_trainer

class Stop(transformers.TrainerCallback):
    def on_step_end(self, args, state, control, **_):
        control.should_training_stop |= paceline.is_main() and os.path.exists("../enough")

open("started", "x")  # A second start fails.
trainer = paceline.prepare(make_trainer("saved", callbacks=[Stop()], **ENDLESS))
trainer.train()
trainer.save_model("..")
trainer.state.save_to_json("../state.json")
"""


@pytest.mark.nightly
@pytest.mark.parametrize("hosts", [4], indirect=True)
def test_a_frozen_host_a_killed_host_and_a_lost_leader_leave_the_weights_of_one_trainer(hosts, tmp_path):
    from conftest import FORCE_SHARING
    from open_runs import OpenRun

    options = ["--min-machines", 4, *FORCE_SHARING, "--split-batches", "on"]
    run = OpenRun(hosts, tmp_path, *options, script=UNTIL_ENOUGH, floor=600)
    for i in (1, 2, 3):
        run.admit(i)
    run.wait_for_steps(0, range(4))

    hosts.send_signal(1, signal.SIGSTOP)
    run.wait_for("the loss of host 1", lambda: run.machines(0)[1]["presence"] == "lost")
    run.wait_for_steps(0, [0, 2, 3], 5)
    assert not [alert for alert in run.status(0)["alerts"] if alert["rank"] == 1]
    hosts.send_signal(1, signal.SIGCONT)
    run.wait_for_steps(0, range(4), 5)

    hosts.kill(2)
    run.wait_for(
        "three voters", lambda: [machine["id"] for machine in run.machines(0) if machine["votes"]] == [0, 1, 3]
    )
    run.wait_for_steps(0, [0, 1, 3], 5)
    hosts.power_off(0)
    leader = run.wait_for("another leader", lambda: run.leader(1))
    run.wait_for_steps(leader, [1, 3], 5)
    (tmp_path / "enough").touch()
    assert run.exit_codes(1, 3) == [0, 0]

    assert json.loads((run.run_folder(leader) / "summary.json").read_text())["exact"]
    alone = make_trainer(
        tmp_path / "alone",
        **ENDLESS | dict(max_steps=json.loads((tmp_path / "state.json").read_text())["global_step"]),
    )
    alone.train()
    assert (
        distance(safetensors.torch.load_file(tmp_path / "adapter_model.safetensors"), alone.model.state_dict()) < 1e-5
    )
