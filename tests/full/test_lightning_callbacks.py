"""Lightning's callbacks do in a run what they do alone, also on a worker that joins late.

A live test runs this file as its script.
"""

import os
import pathlib
import signal
import time

import pytest
import test_lightning
import torch
from lightning.pytorch import callbacks
from lightning.pytorch.loggers.logger import DummyLogger
from lightning.pytorch.utilities import rank_zero_only
from paceline.errors import InvalidArgument
from test_lightning import Module, distance, fit
from torch.utils.data import DataLoader

pytestmark = [pytest.mark.full, pytest.mark.filterwarnings("ignore::UserWarning")]

fit_in = test_lightning.fit_in
# An epoch has 4 steps.
LOADER = DataLoader(torch.randn(16, 3, generator=torch.Generator().manual_seed(1)), batch_size=4)


class Backboned(Module):
    @property
    def backbone(self):
        return self.first

    def configure_optimizers(self):
        return torch.optim.SGD(self.second.parameters(), lr=0.1, momentum=0.9)


class ByEpoch(Module):
    def configure_optimizers(self):
        optimizer = torch.optim.SGD(self.parameters(), lr=0.1, momentum=0.9)
        return [optimizer], [torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5)]


class Decay(callbacks.Callback):
    """Sets the rate from a count of the steps, from a factor outside its state, and from the last rate."""

    def __init__(self):
        self.steps, self.factor, self.validations = 0, 1.0, 0

    def on_train_epoch_start(self, trainer, module):
        self.factor *= 0.9
        trainer.optimizers[0].param_groups[0]["lr"] *= self.factor / (1 + 0.01 * self.steps)

    def on_train_batch_end(self, trainer, *_):
        self.steps += trainer.global_step > self.steps

    def on_validation_end(self, trainer, module):
        self.validations += 1

    def state_dict(self):
        return {"steps": self.steps, "validations": self.validations}

    def load_state_dict(self, values):
        vars(self).update(values)


KINDS = {
    "backbone": (Backboned, lambda: callbacks.BackboneFinetuning(1, lambda epoch: 1.5)),
    "ema": (Module, lambda: callbacks.EMAWeightAveraging(decay=0.8, update_starting_at_epoch=1)),
    "swa": (ByEpoch, lambda: callbacks.StochasticWeightAveraging(0.01, swa_epoch_start=2, annealing_epochs=4)),
    "own": (ByEpoch, Decay),
}


def options_of(name):
    return dict(callbacks=[KINDS[name][1]()], max_epochs=5, enable_checkpointing=False)


@pytest.mark.parametrize("name", KINDS)
@pytest.mark.parametrize("joins_at", [12, 14], ids=["at_an_epochs_start", "in_an_epoch"])
def test_a_worker_that_skips_epochs_gets_the_callbacks_of_one_machine(fit_in, name, joins_at):
    from fake_run import FakeRun

    kind = KINDS[name][0]
    alone = fit(kind(), LOADER, **options_of(name))
    run = FakeRun(lambda step: [4] if step < joins_at else [1, 3], aborts={17: 0})
    for module in run.train(lambda session: fit_in(session, kind(), LOADER, **options_of(name)), 2):
        assert distance(module.state_dict(), alone.state_dict()) < 1e-5
    assert not run.findings


def test_an_older_record_brings_the_decisions_and_leaves_the_rest(fit_in):
    from fake_run import FakeRun

    class Logging(ByEpoch):
        def validation_step(self, batch, number):
            self.log("loss", 1.0)

    def script(session):
        decay = Decay()
        fit_in(session, Logging(), LOADER, callbacks=[decay], max_epochs=3, enable_checkpointing=False)
        return decay.state_dict()

    run = FakeRun(lambda step: [4] if step < 10 else [1, 3])
    assert run.train(script, 2) == [{"steps": 12, "validations": 3}] * 2


@pytest.mark.parametrize("changes_rate, starts", [(False, [0, 1, 2]), (True, [0, 0, 1, 2])])
def test_a_start_runs_again_only_if_a_replica_has_undone_it(fit_in, changes_rate, starts):
    """Worker 1 needs the hooks for its dry runs. Then it gets a replica from before them."""
    from fake_run import FakeRun

    class Starting(ByEpoch):
        starts = ()

        def on_train_epoch_start(self):
            self.starts += (self.current_epoch,)
            self.trainer.optimizers[0].param_groups[0]["lr"] /= 1 + changes_rate

    alone = fit(Starting(), LOADER)
    _, other = FakeRun(lambda _: [2, 2], calibrations=1).train(lambda session: fit_in(session, Starting(), LOADER), 2)
    assert list(other.starts) == starts and distance(other.state_dict(), alone.state_dict()) < 1e-5


def test_the_hooks_of_a_skipped_epoch_neither_save_nor_log_and_may_fail(fit_in, tmp_path, monkeypatch):
    from fake_run import SparseBackend, sparse_session
    from paceline._base.backend import Pause, Reason

    class Saving(ByEpoch):
        def on_train_epoch_start(self):
            torch.save(self.state_dict(), tmp_path / f"{self.current_epoch}.pt")
            self.trainer.save_checkpoint(tmp_path / f"{self.current_epoch}.ckpt")
            assert self.current_epoch != 1

    class Logger(DummyLogger):
        @rank_zero_only
        def log_metrics(self, metrics, step):
            logs.append(step)

    def leave_behind(backend, epoch, *limits):
        return usual(backend, epoch, *limits) if epoch else Pause(Reason.BEHIND, 8, run_epoch=2)

    usual, logs, kinds = SparseBackend.next, [], []
    monkeypatch.setattr(SparseBackend, "next", leave_behind)
    monkeypatch.setattr(SparseBackend, "report", lambda _, effect, kind, *__: kinds.append(kind))
    options = dict(callbacks=[callbacks.LearningRateMonitor("epoch")], logger=Logger(), enable_checkpointing=False)
    fit_in(sparse_session(steps=range(8, 12)), Saving(), LOADER, **options)
    assert (
        {path.name for path in tmp_path.glob("*pt")} == {"2.pt", "2.ckpt"} and logs == [8] and "skipped_epoch" in kinds
    )


def test_a_timer_goes_on_from_the_time_of_the_replica(fit_in):
    from fake_run import FakeRun

    def script(session):
        timer = callbacks.Timer()
        timer.load_state_dict({"time_elapsed": {"train": 0 if session.settings.rank else 1e6}})
        fit_in(session, ByEpoch(), LOADER, callbacks=[timer], max_epochs=1, enable_checkpointing=False)
        return timer.time_elapsed()

    assert FakeRun(lambda step: [4] if step < 2 else [1, 3]).train(script, 2) == pytest.approx([1e6, 1e6], rel=0.1)


def test_a_script_may_register_an_average_for_its_second_fit(fit_in):
    from fake_run import sparse_session

    session, average = sparse_session(steps=range(4)), [torch.zeros(1)]
    fit_in(session, ByEpoch(), LOADER, max_epochs=1)
    session.add_average(average)
    session.begin_training()
    assert session.components.averages == [average]


class OwnFinetuning(callbacks.BaseFinetuning):
    def freeze_before_training(self, module):
        self.freeze(module.backbone)


@pytest.mark.parametrize(
    "callback, policy",
    [
        (callbacks.GradientAccumulationScheduler({2: 2}), ""),
        (callbacks.ModelPruning("l1_unstructured", amount=0.1), ""),
        (callbacks.SpikeDetection(), ""),
        (callbacks.StochasticWeightAveraging(0.01), ""),
        (callbacks.BackboneFinetuning(2), "asp"),
        (OwnFinetuning(), "asp"),
    ],
    ids=lambda value: value if isinstance(value, str) else type(value).__name__,
)
def test_a_callback_that_cannot_work_is_refused_before_the_run_hears_of_the_script(fit_in, callback, policy):
    from paceline._base.environment import Settings
    from paceline._step.session import Session

    module = Backboned()
    module.norm = torch.nn.BatchNorm1d(3)
    session = Session(Settings(policy=policy), lambda *_: pytest.fail("the script has joined"))
    with pytest.raises(InvalidArgument, match=type(callback).__name__):
        fit_in(session, module, LOADER, callbacks=[callback])


def test_a_run_resumes_in_the_epoch_in_which_a_callback_has_unfrozen_layers(tmp_path):
    from conftest import DEADLINE, run_script, start_script, wait_for_file

    run = start_script(pathlib.Path(__file__), options=["-np", 1], cwd=tmp_path)
    wait_for_file(run, tmp_path, "paused")
    run.send_signal(signal.SIGINT)
    errors = run.communicate(timeout=DEADLINE)[1]
    assert run.returncode == 130, errors
    resumed = run_script(pathlib.Path(__file__), options=["-np", 1, "--resume", "latest"], cwd=tmp_path)
    assert resumed.returncode == 0, resumed.stderr
    assert (
        distance(torch.load(tmp_path / "model.pt"), fit(Backboned(), LOADER, **options_of("backbone")).state_dict())
        < 1e-5
    )


if __name__ == "__main__":
    import paceline

    class Stopping(Backboned):
        def on_train_batch_start(self, *_):
            if self.global_step == 5 and not os.path.exists("paused"):
                pathlib.Path("paused").touch()
                while paceline.status()["phase"] in ("starting", "training"):  # The status offers no way to wait.
                    time.sleep(0.05)

    torch.save(fit(Stopping(), LOADER, strategy="auto", **options_of("backbone")).state_dict(), "model.pt")
