"""Lightning trains in a run what it trains alone. The live test runs this file as its script."""

import contextlib
import copy
import functools
import importlib
import json
import pathlib
import subprocess
import sys
import threading

import paceline.lightning
import paceline.script
import pytest
import torch
from lightning.pytorch import LightningModule, Trainer
from lightning.pytorch.callbacks import EarlyStopping, LambdaCallback, ModelCheckpoint
from lightning.pytorch.loggers.logger import DummyLogger
from lightning.pytorch.tuner import Tuner
from paceline._base import environment
from paceline.errors import InvalidArgument
from torch.optim import lr_scheduler
from torch.utils.data import DataLoader, IterableDataset

pytestmark = [pytest.mark.full, pytest.mark.filterwarnings("ignore::UserWarning")]


class Module(LightningModule):
    """Notes its counters and its learning rate after each step, and at each validation."""

    def __init__(self):
        super().__init__()
        torch.manual_seed(1)
        self.first, self.second = torch.nn.Linear(3, 3), torch.nn.Linear(3, 3)
        self.steps, self.validations = set(), []

    def training_step(self, batch, number):
        self.steps.add((self.current_epoch, self.global_step, self.trainer.optimizers[0].param_groups[0]["lr"]))
        return (self.second(self.first(batch).tanh()) - batch).square().mean()

    def validation_step(self, batch, number):
        self.validations.append((self.current_epoch, self.global_step))

    def configure_optimizers(self):
        optimizer = torch.optim.SGD(self.parameters(), lr=0.1, momentum=0.9)
        by_step = {"scheduler": lr_scheduler.ExponentialLR(optimizer, 0.99), "interval": "step"}
        return [optimizer], [by_step, lr_scheduler.ExponentialLR(optimizer, 0.5)]


class Skipping(Module):
    def training_step(self, batch, number):
        loss = super().training_step(batch, number)
        return None if self.current_epoch == 2 and batch.max() > 1.5 else loss


class Gan(Module):
    """Its generator steps in every second batch, so `global_step` does not follow from the number of batches."""

    def __init__(self):
        super().__init__()
        self.automatic_optimization = False

    def training_step(self, batch, number):
        generator, critic = self.optimizers()
        self.steps.add((self.current_epoch, self.global_step))
        fake = self.first(batch)
        critic.zero_grad()
        self.manual_backward((self.second(fake.detach()).tanh() - self.second(batch).tanh()).mean())
        critic.step()
        if number % 2:
            with self.toggled_optimizer(generator):
                generator.zero_grad()
                self.manual_backward(-self.second(fake).tanh().mean())
                generator.step()

    def on_train_epoch_end(self):
        self.lr_schedulers().step()

    def configure_optimizers(self):
        optimizers = [torch.optim.SGD(layer.parameters(), lr=0.1, momentum=0.5) for layer in (self.first, self.second)]
        return optimizers, [lr_scheduler.ExponentialLR(optimizers[0], 0.5)]


class Stream(IterableDataset):
    def __iter__(self):
        return iter(torch.randn(41, 3, generator=torch.Generator().manual_seed(1)))


ACCUMULATES = dict(accumulate_grad_batches=3, gradient_clip_val=0.5)


class Tuned(Module):
    """Searches for its learning rate."""

    lr = 0.1

    def prepare_data(self):
        if paceline.script.in_run():  # Another process finds the lock taken.
            lock = pathlib.Path(environment.settings.folder, "data.lock")
            probe = "import fcntl, sys; fcntl.lockf(open(sys.argv[1], 'ab'), fcntl.LOCK_EX | fcntl.LOCK_NB)"
            assert (
                b"BlockingIOError"
                in subprocess.run([sys.executable, "-S", "-c", probe, lock], capture_output=True).stderr
            )

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=self.lr)


def fit(module, loader=None, checkpoint=None, strategy=None, **options):
    usual = dict(max_epochs=3, accelerator="cpu", logger=False, enable_progress_bar=False, enable_model_summary=False)
    usual |= dict(enable_checkpointing="callbacks" in options, num_sanity_val_steps=0)
    trainer = Trainer(strategy=strategy or paceline.lightning.Strategy(), **usual | options)
    points = torch.randn(41, 3)
    loader = DataLoader(points, batch_size=4, shuffle=True) if loader is None else loader
    if isinstance(module, Tuned):
        Tuner(trainer).lr_find(module, loader, min_lr=1e-3, num_training=25)
    trainer.fit(module, loader, DataLoader(points[:1]), ckpt_path=checkpoint)
    return module


@pytest.fixture
def fit_in(monkeypatch, tmp_path):
    """Returns `fit` for a thread with its own session."""
    monkeypatch.chdir(tmp_path)  # These sessions have no folder, so they write here.
    local = threading.local()
    monkeypatch.setattr(paceline.lightning, "current", lambda: local.session)

    def fit_in(session, module, *args, **options):
        local.session = session
        monkeypatch.setattr(environment, "settings", session.settings)
        monkeypatch.setattr(paceline.lightning.rank_zero_only, "rank", 0)
        with pytest.raises(SystemExit) if session.settings.rank else contextlib.nullcontext():
            fit(module, *args, **options)
        return module

    return fit_in


def distance(first, second):
    first, second = (torch.cat([tensor.flatten() for tensor in state.values()]) for state in (first, second))
    return float((first - second).norm() / second.norm())


@pytest.mark.parametrize("window, shares", [(1, [3, 1]), (3, [8, 4])])
def test_a_cross_entropy_may_have_class_weights(fit_in, window, shares):
    from fake_run import FakeRun

    class Weighted(Module):
        def training_step(self, batch, number):
            return torch.nn.functional.cross_entropy(self.first(batch), batch.argmax(1), torch.tensor([1.0, 3.0, 9.0]))

    options = dict(max_epochs=1, limit_train_batches=9, accumulate_grad_batches=window)
    alone, run = (
        fit(Weighted(), **options),
        FakeRun(lambda step: shares if step else [sum(shares)], background_audit=True),
    )
    main, _ = run.train(lambda session: fit_in(session, Weighted(), **options), 2)
    torch.testing.assert_close(main.state_dict(), alone.state_dict())
    assert [effect.name for effect, _ in run.findings] == ["MULTIPLE", "NOTE"] * (window > 1)


@pytest.mark.parametrize("kind, options, shares", [(Module, ACCUMULATES, [7, 5]), (Gan, {}, [3, 1])])
def test_the_check_lets_lightning_slice(fit_in, kind, options, shares):
    from fake_run import FakeRun

    alone = fit(kind(), **options)
    run = FakeRun(lambda step: [sum(shares)] if step < 3 else shares, background_audit=True)
    for module in run.train(lambda session: fit_in(session, kind(), **options), 2):
        assert distance(module.state_dict(), alone.state_dict()) < 1e-5
    assert run.rule.audit_result.name == "MEAN" and not run.findings


def test_dry_runs_shift_no_counter_of_the_module(fit_in):
    from fake_run import FakeRun

    class Counting(Module):
        calls = 0

        def training_step(self, batch, number):
            self.calls += 1
            return super().training_step(batch, number)

    run = FakeRun(lambda _: [2, 2], audit=True)
    assert run.train(lambda session: fit_in(session, Counting(), max_epochs=1, limit_train_batches=3).calls, 2) == [
        3,
        3,
    ]


def test_dry_runs_reach_no_callback_and_dummies_no_metric(fit_in):
    from fake_run import FakeRun

    class Counting(Module):
        def training_step(self, batch, number):
            self.log("samples", float(len(batch)), on_step=False, on_epoch=True, reduce_fx="sum")
            return super().training_step(batch, number)

        def on_train_epoch_end(self):
            self.samples = self.trainer.callback_metrics["samples"]

    def script(session):
        numbers = []
        callback = LambdaCallback(on_train_batch_end=lambda *arguments: numbers.append(arguments[-1]))
        return fit_in(session, Counting(), max_epochs=1, limit_train_batches=3, callbacks=[callback]).samples, numbers

    assert FakeRun(lambda _: [2, 2], replays={1: 1}, background_audit=True).train(script, 2) == [
        (8, [0, 1, 2]),
        (4, [0, 1, 2]),
    ]


def test_a_run_notices_a_callback_that_averages_weights(fit_in):
    from fake_run import FakeRun

    def script(session, averages):
        average = torch.optim.swa_utils.AveragedModel(Module())
        own = LambdaCallback(on_train_batch_end=lambda _, module, *__: average.update_parameters(module))
        fit_in(session, Module(), max_epochs=1, callbacks=[own] * averages)

    for averages, effects in (False, []), (True, ["WAITS", "DIFFERENCE"]):
        run = FakeRun(lambda _: [4], aborts={5: 0})
        run.train(lambda session: script(session, averages), 1)
        assert [effect.name for effect, _ in run.findings] == effects


@pytest.mark.parametrize(
    "name, every, kinds", [("validated", 6, []), ("trained", 6, ["monitor"]), ("validated", 5, ["late_validation"])]
)
def test_a_run_notices_a_decision_by_another_metric_than_alone(fit_in, caplog, name, every, kinds):
    from fake_run import FakeRun

    class Logging(Module):
        def on_train_batch_start(self, *_):
            self.log("trained", 1.0)

        def validation_step(self, batch, number):
            self.log("validated", 1.0)

    run, options = FakeRun(lambda _: [7, 5]), ACCUMULATES | dict(max_epochs=1, val_check_interval=every)
    run.train(lambda session: fit_in(session, Logging(), callbacks=[EarlyStopping(name)], **options), 2)
    assert [kind for _, kind in run.findings] == kinds
    assert caplog.text.count("even with sync_dist: trained. ") == caplog.text.count("training loss of epoch 1") == 1


@pytest.mark.parametrize(
    "kind, options, shares",
    [
        (Module, ACCUMULATES | dict(max_steps=11, val_check_interval=5), ([8, 4], [7, 5], [1, 9, 2])),
        (Skipping, dict(limit_train_batches=5), ([2, 2], [3, 1], [1, 2, 1])),
        (Gan, dict(limit_train_batches=5), ([2, 2], [3, 1], [1, 2, 1])),
    ],
)
def test_lightning_gives_the_weights_and_the_counters_of_one_machine(fit_in, kind, options, shares):
    """The shares cut batches, the last window is short, a worker joins in the second epoch, and workers are late."""
    from fake_run import FakeRun

    alone = fit(kind(), **options)
    run = FakeRun(
        lambda step: shares[0 if step < 2 else 1 if step < 6 else 2], aborts={1: 0, 3: 0, 10: 0}, replays={2: 0, 7: 1}
    )
    main, other, joiner = run.train(lambda session: fit_in(session, kind(), **options), 3)
    for module in (main, other, joiner):
        assert distance(module.state_dict(), alone.state_dict()) < 1e-5
        assert (module.trainer.global_step, module.trainer.current_epoch) == (
            alone.trainer.global_step,
            alone.trainer.current_epoch,
        )
    assert main.steps == other.steps == alone.steps and sorted(joiner.steps) == sorted(alone.steps)[6:]
    assert [epoch for epoch, _ in main.validations] == [epoch for epoch, _ in alone.validations]


@pytest.mark.parametrize("decided, promoted_at, saved", [(3, 6, [6, 9]), (6, 6, [9]), (6, 1, [9])])
def test_a_new_main_worker_counts_each_validation_once_and_gets_rank_zero(
    fit_in, tmp_path, monkeypatch, decided, promoted_at, saved
):
    from fake_run import successor_session
    from paceline._state.replica import Record

    class Logging(Module):
        def validation_step(self, batch, number):
            self.log("loss", 1.0)

    stop, saves = EarlyStopping("loss", patience=9), ModelCheckpoint(tmp_path, "{step}", save_top_k=-1)
    entry = {
        "state": stop.state_dict() | {"best_score": torch.tensor(0.0), "wait_count": decided // 3},
        "folder": "out",
        "best": None,
    }
    session = successor_session(monkeypatch, 11, Record(0, decided, 0, {"EarlyStopping": entry}), promoted_at)
    trainer = fit_in(session, Logging(), max_epochs=1, val_check_interval=3, callbacks=[stop, saves]).trainer
    assert stop.wait_count == 3 and {path.stem for path in tmp_path.glob("*.ckpt")} == {
        f"step={step}" for step in saved
    }
    assert (trainer.global_rank, paceline.lightning.rank_zero_only(lambda: "saved")()) == (0, "saved")


def test_lightning_logs_the_loss_of_all_workers_and_the_validation(fit_in):
    from fake_run import FakeRun, Heard

    class Logging(Module):
        def training_step(self, batch, number):
            self.log("own", 1.0)
            loss = super().training_step(batch, number)
            trained.add(b"loss", self.global_step + 1, loss.item(), len(batch))
            return loss

        def validation_step(self, batch, number):
            self.log("loss", float(self.global_step))

    def script(session):
        session.recorder.start(heard)
        fit_in(session, Logging(), max_epochs=2, **ACCUMULATES)

    heard, trained = Heard(), Heard()
    fit(Logging(), max_epochs=2, **ACCUMULATES)
    alone = trained.means("loss")
    FakeRun(lambda _: [7, 5]).train(script, 2)
    assert heard.means("loss") == pytest.approx(alone, rel=1e-4)
    assert heard.means("val_loss") == pytest.approx({4: 4, 8: 8}) and set(heard.values) == {
        "loss",
        "learning_rate",
        "val_loss",
    }
    assert (8, 4) in heard.lengths


def test_lightning_shares_a_stream_and_resumes_in_it(fit_in, tmp_path):
    from fake_run import FakeRun

    alone = fit(Module(), DataLoader(Stream(), 4), **ACCUMULATES)

    def script(session, checkpoint=None):
        saves = ModelCheckpoint(tmp_path, "{step}", every_n_train_steps=1, save_top_k=-1, enable_version_counter=False)
        return fit_in(session, Module(), DataLoader(Stream(), 4), checkpoint, callbacks=[saves], **ACCUMULATES)

    workers = FakeRun(lambda step: [7, 5] if step < 6 else [1, 9, 2], aborts={0: 0, 5: 0}, replays={2: 0}).train(
        script, 3
    )
    assert workers[0].validations == alone.validations
    workers += FakeRun(lambda _: [12]).train(lambda session: script(session, tmp_path / "step=6.ckpt"), 1)
    assert max(distance(module.state_dict(), alone.state_dict()) for module in workers) < 1e-5


def test_lightning_saves_and_logs_each_step_once_although_steps_abort(fit_in, tmp_path):
    from fake_run import FakeRun

    class Logging(Module):
        def on_train_batch_start(self, *_):
            self.log("own", 1.0)

    def options(name):
        logger, steps = DummyLogger(), logged.setdefault(name, [])
        logger.log_metrics = lambda metrics, step: steps.append(step)
        saves = ModelCheckpoint(tmp_path / name, "{step}", every_n_train_steps=1, save_top_k=-1)
        return ACCUMULATES | dict(callbacks=[saves], logger=logger, log_every_n_steps=1)

    def script(session):
        return fit_in(session, Logging(), **options(f"worker{session.settings.rank}"))

    logged = {}
    alone = fit(Logging(), **options("alone"))
    main, _ = FakeRun(lambda _: [7, 5], aborts={0: 0, 3: 0, 4: 1, 11: 0}, replays={5: 0, 6: 0, 7: 0}).train(script, 2)
    assert (main.steps, main.validations) == (alone.steps, alone.validations)
    for own, expected in zip(*(sorted(tmp_path.glob(f"{name}/*.ckpt")) for name in ("worker0", "alone")), strict=True):
        assert distance(torch.load(own)["state_dict"], torch.load(expected)["state_dict"]) < 1e-5
    assert logged["worker0"] == logged["alone"] == list(range(12))


def test_lightning_resumes_in_the_middle_of_an_epoch_from_the_first_machines_file(fit_in, tmp_path):
    from fake_run import FakeRun

    def run(checkpoints=(None, None), **options):
        def script(session):
            return fit_in(session, Module(), loader, checkpoints[session.settings.rank], **ACCUMULATES, **options)

        return FakeRun(lambda _: [5, 7]).train(script, 2)[1]

    loader = DataLoader(torch.randn(41, 3), batch_size=4)
    whole = run(callbacks=[ModelCheckpoint(tmp_path, "{step}", every_n_train_steps=5, save_top_k=-1)])
    resumed = run([tmp_path / "step=5.ckpt", tmp_path / "missing.ckpt"])
    assert (
        sorted(resumed.steps) == sorted(whole.steps)[5:] and distance(resumed.state_dict(), whole.state_dict()) < 1e-5
    )


def test_lightning_follows_the_steps_that_other_workers_make(fit_in):
    from fake_run import sparse_session

    alone = fit(Module(), **ACCUMULATES)
    sparse = fit_in(sparse_session(steps=[1, 2, 9], extra_before=8), Module(), **ACCUMULATES)
    assert sparse.validations == alone.validations == [(0, 4), (1, 8), (2, 12)]
    assert max(sparse.steps) == pytest.approx(sorted(alone.steps)[9])

    for loader in DataLoader(Stream(), 4), torch.ones(5, 1, 3):
        own = fit_in(sparse_session(steps=[1, 2, 6, 8]), Module(), loader, max_steps=12, max_epochs=-1, **ACCUMULATES)
        assert [step for _, step, _ in sorted(own.steps)] == [1, 2, 6, 8] and own.trainer.global_step == 12

    with pytest.raises(InvalidArgument, match="reload_dataloaders_every_n_epochs"):
        fit_in(sparse_session(steps=[]), Module(), reload_dataloaders_every_n_epochs=1)


def test_a_newcomer_whose_first_epoch_ends_without_it_has_metrics_for_its_callbacks(fit_in, monkeypatch):
    from fake_run import SparseBackend, sparse_session
    from paceline._base.backend import Pause, Reason

    class Logging(Module):
        def validation_step(self, batch, number):
            self.log("loss", 1.0)

    def leave_behind(backend, epoch, *limits):
        return (
            Pause(Reason.BEHIND, 1, run_epoch=1)
            if epoch == 0 and not backend.steps
            else usual(backend, epoch, *limits)
        )

    usual = SparseBackend.next
    monkeypatch.setattr(SparseBackend, "next", leave_behind)
    module = fit_in(sparse_session(steps=[0]), Logging(), max_epochs=2, callbacks=[EarlyStopping("loss")])
    assert module.trainer.current_epoch == 2


@pytest.mark.cold
def test_two_unequal_workers_end_with_the_weights_of_one_lightning_trainer(tmp_path, monkeypatch):
    from conftest import FORCE_SHARING, run_script

    monkeypatch.chdir(tmp_path)
    done = run_script(
        pathlib.Path(__file__), options=["-np", 2, *FORCE_SHARING, "--step-floor-ms", "60,120"], cwd=tmp_path
    )
    assert done.returncode == 0 and done.stdout.count("saved") == 1, done.stderr
    summary = json.loads((tmp_path / "runs/latest/summary.json").read_text())
    assert summary["batches"] == 24 and all(summary["steps"]) and not summary["failures"]
    doubts = {doubt["kind"]: doubt["text"] for doubt in summary["unchecked"]}
    assert "lightning 99.0" in doubts["version_lightning"] and doubts["version_lightning"] in done.stderr
    saved = torch.load(tmp_path / "last.ckpt")
    assert saved["global_step"] == 24
    assert distance(saved["state_dict"], fit(Tuned(), max_epochs=6, **ACCUMULATES).state_dict()) < 1e-5


if __name__ == "__main__":
    importlib.import_module("lightning").__version__ = "99.0"  # An untested version trains, with a warning.
    fit(Tuned(), strategy="auto", max_epochs=6, **ACCUMULATES).trainer.save_checkpoint("last.ckpt")
    print("saved")


POINTS = torch.randn(22, 3, generator=torch.Generator().manual_seed(1))


class Points(IterableDataset):
    read = 0

    def __iter__(self):
        while self.read < len(POINTS):
            self.read += 1
            yield POINTS[self.read - 1]
        self.read = 0

    def state_dict(self):
        return {"read": self.read}

    def load_state_dict(self, state):
        self.read = state["read"]


class SizedPoints(Points):
    def __len__(self):
        return len(POINTS)


@pytest.mark.parametrize(
    "data, shuffle", [(POINTS, True), (Points(), False), (SizedPoints(), False)], ids=["shuffled", "stream", "sized"]
)
def test_a_checkpoint_has_the_position_of_a_stateful_loader(fit_in, tmp_path, data, shuffle):
    """An epoch has six steps."""
    from fake_run import FakeRun
    from torchdata.stateful_dataloader import StatefulDataLoader

    def train(fit, folder, checkpoint=None):
        module, saves = Module(), ModelCheckpoint(tmp_path / folder, "{step}", every_n_train_steps=2, save_top_k=-1)
        module.configure_optimizers = lambda: torch.optim.SGD(module.parameters(), lr=0.1, momentum=0.9)
        loader = StatefulDataLoader(copy.copy(data), 4, shuffle=shuffle)
        return fit(module, loader, checkpoint and tmp_path / checkpoint, max_epochs=2, callbacks=[saves])

    def train_together(*arguments):
        run = FakeRun(lambda _: [3, 1])
        return run.train(lambda session: train(functools.partial(fit_in, session), *arguments), 2)[0]

    def train_alone(*arguments):
        environment.settings = None
        return train(fit, *arguments)

    expected = train_alone("alone").state_dict()
    assert distance(train_together("run").state_dict(), expected) < 1e-5
    for step in (2, 6):
        assert distance(train_together(f"from {step}", f"run/step={step}.ckpt").state_dict(), expected) < 1e-5
    for checkpoint in ("run/step=4.ckpt", "from 2/step=4.ckpt", "from 6/step=8.ckpt"):
        assert distance(train_alone("again", checkpoint).state_dict(), expected) < 1e-5


def test_a_copy_of_the_module_in_a_dry_run_has_its_own_methods(fit_in):
    from fake_run import FakeRun

    class Copying(Module):
        def training_step(self, batch, number):
            seen.append(({"log", "on_train_batch_end", "__reduce_ex__"} & vars(self).keys(), vars(copy.copy(self))))
            return super().training_step(batch, number)

    seen = []
    FakeRun(lambda _: [2, 2], audit=True).train(lambda session: fit_in(session, Copying(), max_epochs=1), 2)
    assert any(own for own, _ in seen) and not any(own & copied.keys() for own, copied in seen)
