"""Makes Hugging Face's `Trainer` a worker of a run.

This file controls the loop. The `trainer_*.py` files beside it handle the loss, the callbacks and the evaluation.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import math
import os
import sys
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NoReturn

import torch
import transformers
from torch.optim import Optimizer
from torch.utils.data import DataLoader
from transformers import Trainer, TrainerControl, TrainerState, TrainingArguments
from transformers.trainer_callback import ExportableState
from transformers.trainer_utils import TrainOutput, get_last_checkpoint

from paceline import _compat_huggingface, _patches
from paceline._adapters import hub
from paceline._adapters.feeder import LATE_VALIDATION, Feeder, Work, next_multiple, start_lazily
from paceline._adapters.trainer_counters import Counters
from paceline._adapters.trainer_deciders import BestModel, CallbackState
from paceline._adapters.trainer_evaluation import SharedEvaluation
from paceline._adapters.trainer_events import ARGUMENTS, Events
from paceline._adapters.trainer_loss import Loss
from paceline._adapters.trainer_role import OtherProcess, Role
from paceline._base import refusals, versions
from paceline._base.backend import ENDLESS, TRAINING_OVER, Effect
from paceline._data.order import can_share, length_of
from paceline._state.replica import Progress
from paceline._step.session import Session
from paceline._step.watchers.audit import keeping_counters
from paceline.errors import InvalidArgument

_Event = Callable[[TrainingArguments, TrainerState, TrainerControl], TrainerControl]


class TrainerCallback(transformers.TrainerCallback):  # type: ignore[misc, unused-ignore]
    """Checks that a run has attached to the `Trainer`. A script does not need it. Without a run it does nothing.

    Examples
    --------
    `trainer = Trainer(model, args, train_dataset=data, callbacks=[paceline.TrainerCallback()])`
    """

    def on_train_begin(
        self, args: TrainingArguments, state: TrainerState, control: TrainerControl, **_: object
    ) -> None:
        session = Session.current()
        if session and session.setup.hook_owner is None:
            raise InvalidArgument(
                "the run has not attached to this Trainer", "call paceline.prepare(trainer), or leave out --no-attach"
            )


def attach(trainer: Trainer, session: Session, **options: Any) -> None:
    """Overrides the trainer's methods, so that it trains what the session says.

    A second call only sets options of the setup.
    """
    args = trainer.args
    if args.auto_find_batch_size:
        raise InvalidArgument(
            "auto_find_batch_size could give each worker another batch size", "set per_device_train_batch_size instead"
        )
    if getattr(args, "enable_jit_checkpoint", False):
        raise InvalidArgument(
            "enable_jit_checkpoint would save some seconds after SIGTERM, when the run has ended already",
            "leave that option out. The run saves its own checkpoint at SIGTERM, and --resume goes on from it",
        )
    if trainer.is_deepspeed_enabled or trainer.is_fsdp_enabled:
        refusals.refuse_sharding("FSDP or DeepSpeed")
    training = getattr(getattr(trainer.train, "func", None), "__self__", None)
    if not isinstance(training, _Training):
        training = _Training(trainer, session)
    training.options |= options


def _refuse_search(*_: object, **__: object) -> NoReturn:
    raise InvalidArgument(
        "Paceline does not support Trainer.hyperparameter_search, because each worker would choose other trials",
        "search with plain Python, or start one `paceline run` for each trial",
    )


class _Training:
    """Controls each `Trainer.train()` through the methods that a subclass would override.

    Each override gets the original method as its first argument.
    """

    _feeder: Feeder
    _loader: DataLoader[object]
    _events: Events
    _counters: Counters
    _evaluation: SharedEvaluation
    _ignore_keys: list[str] | None

    def __init__(self, trainer: Trainer, session: Session) -> None:
        self._trainer, self._session = trainer, session
        self.options: dict[str, Any] = {}
        self._loss = Loss(trainer, session)
        self._role = Role(trainer, session.settings)
        self._calls = 0  # Calls of training_step for this work.
        self._steps_in_epoch = 1
        self._shown = 0  # Last step that the callbacks have seen.
        self._reset()
        handler = trainer.callback_handler
        overrides: list[tuple[object, Callable[..., object]]] = [
            (trainer, self.train),
            (trainer, self.set_initial_training_values),
            (trainer, self.create_optimizer),
            (trainer, self.get_batch_samples),
            (trainer, self.training_step),
            (trainer, self._loss.log),
            (handler, self.on_train_begin),
            (handler, self.on_step_end),
            (handler, self.on_epoch_end),
            (handler, self._role.call_event),
        ]
        _patches.TRAINER.replace(trainer, "hyperparameter_search", _refuse_search)
        _compat_huggingface.wrap_requests(trainer, self._on_requests)
        for owner, method in overrides:
            _patches.TRAINER.replace(
                owner, method.__name__, functools.partial(method, getattr(owner, method.__name__))
            )
        _compat_huggingface.avoid_data_parallel(trainer)
        trainer.args.ignore_data_skip = True  # The session finds its place in a resumed epoch.
        if not session.settings.is_main_now:
            _patches.TRAINER.replace(
                trainer.args, "distributed_state", OtherProcess(trainer.args.distributed_state, session.settings)
            )

    def _reset(self) -> None:
        self._loss.reset()
        self._work: Work | None = None
        self._is_in_epoch = False
        self._begun: object = None  # Step and number of restores at the last `on_step_begin`.
        self._substeps = 0  # Calls of `on_substep_end` since then.
        # Requests of the callbacks that wait for a step, or for the end of the epoch.
        self._deferred = TrainerControl()
        self._serve: Callable[[], None] = lambda: None  # Logs, evaluates and saves the last step, as the control asks.
        self._undo = contextlib.ExitStack()  # Patches of one training.

    # ---- methods of the Trainer ----

    def train(self, original: Callable[..., TrainOutput], *args: Any, **kwargs: Any) -> TrainOutput:
        self._session.begin_training()
        self._session.configure(**self.options)
        # Such as a reference model.
        self._session.compare_frozen(_compat_huggingface.models_and_loaders_of(self._trainer.accelerator))
        self._reset()
        self._ignore_keys = args[2] if len(args) > 2 else kwargs.get("ignore_keys_for_eval")
        checkpoint = args[0] if args else kwargs.get("resume_from_checkpoint")
        if _is_missing(checkpoint, self._trainer.args.output_dir) and self._session.skips_checkpoint():
            args, kwargs = ((None, *args[1:]), kwargs) if args else (args, kwargs | {"resume_from_checkpoint": None})
        with self._undo:
            output = original(*args, **kwargs)
        self._feeder.end_training()
        trainer = self._trainer
        if self._session.setup.must_continue:
            trainer.args.save_on_each_node = True
            if self._feeder.best.step is not None:
                self._feeder.best.load()
        elif (
            not self._session.settings.is_main_now
            and trainer.args.load_best_model_at_end
            and trainer.state.best_model_checkpoint
        ):
            _compat_huggingface.load_best_model(trainer)  # The next training sends only the weights that train.
        return TrainOutput(output.global_step, output.metrics["train_loss"], output.metrics)

    def set_initial_training_values(
        self,
        original: Callable[..., tuple[Any, ...]],
        args: TrainingArguments,
        loader: DataLoader[object],
        *batch_size: int,
    ) -> tuple[object, ...]:
        """The Trainer's loop over an epoch gets no limit, because the run may add steps. `get_batch_samples` ends it.

        Before version 5.3, Transformers passes `batch_size`, and takes the limit from the loader's length.
        """
        epochs, self._steps_in_epoch, *unchanged, _, max_steps = original(args, loader, *batch_size)
        # Accelerate wraps PyTorch's loader.
        session, inner = self._session, getattr(loader, "base_dataloader", loader)
        self._loader = loader
        accelerator = self._trainer.accelerator
        accelerator.belongs_to_trainer = True
        self._undo.callback(_patches.TRAINER.wrap(accelerator, "backward", self._loss.backward))
        self._feeder = Feeder(session, inner if can_share(inner) else None, args.gradient_accumulation_steps)
        if self._feeder.is_shared:
            start_lazily(inner)
            # Trainers that generate their samples count their micro-batches, and compare the samples of a step.
            if hasattr(args, "num_generations") or session.setup.own_batching.batch_size > args.train_batch_size:
                session.configure(
                    division=dataclasses.replace(session.setup.division, batch_size=0, keeps_iterations=True)
                )
        if session.setup.run_batching:
            if args.max_steps > 0:
                max_steps = args.max_steps
            else:
                max_steps = math.ceil(args.num_train_epochs * session.setup.epoch_steps)
            self._steps_in_epoch, epochs = session.setup.epoch_steps, -(-max_steps // session.setup.epoch_steps)
        settings = {name: getattr(args, name) for name in ("max_grad_norm", "label_smoothing_factor")}
        session.configure(
            last_step=max_steps, optimizer_settings=settings, has_all_components=True, logs_whole_loss=True
        )
        session.configure(callbacks=lambda: self._trainer.callback_handler.callbacks, hook_owner=self._trainer)
        if batch_size:
            _compat_huggingface.hide_length_from_trainer(loader)
        return epochs, sys.maxsize, *unchanged, sys.maxsize, max_steps

    def create_optimizer(self, original: Callable[..., Optimizer], *args: object, **kwargs: object) -> Optimizer:
        """The session must wrap `step` before Accelerate does.

        With float16, Accelerate puts back the `step` that it has found.
        """
        result = original(*args, **kwargs)
        self._session.begin_training()  # A script may call this before train().
        self._session.add(self._trainer.optimizer)
        return result

    def get_batch_samples(
        self,
        original: Callable[..., tuple[list[object], torch.Tensor | int | None]],
        own_data: Iterator[object],
        _: int,
        device: torch.device,
    ) -> tuple[list[object], torch.Tensor | None]:
        trainer, feeder = self._trainer, self._feeder
        if not self._is_in_epoch:
            self._begin_epoch()
        self._work = work = feeder.next_work(own_data, self._redo_validation) if self._pass_steps_of_others() else None
        self._calls = 0
        if work is None:
            trainer.control.should_epoch_stop = True
            return [], None
        trainer.state.global_step = self._session.progress.step
        if work.accumulation < feeder.accumulation:
            self._compare_short_window(work.accumulation)
        work.batches, items = original(iter(work.batches), len(work.batches), device)
        self._counters.begin_window(work)
        if not self._follows_metric():
            self._evaluation.offer(work.window)
        if (
            items is None
            and type(trainer).compute_loss is Trainer.compute_loss
            and not (self._session.step and self._session.step.is_sum)
        ):
            self._loss.share_by_tokens(work, self._read)
        # The Trainer steps after a fixed number of micro-batches. So it gets empty ones instead of those of other
        # workers.
        empty = dict.fromkeys(
            [getattr(trainer.model, "main_input_name", "input_ids"), "attention_mask"], torch.zeros(0)
        )
        calls = trainer.args.gradient_accumulation_steps
        return (work.batches + [empty] * calls)[:calls], None if items is None else torch.as_tensor(items)

    def training_step(
        self, original: Callable[..., torch.Tensor], model: torch.nn.Module, _: object, items: torch.Tensor | None
    ) -> torch.Tensor:
        """Trains one micro-batch.

        If this worker has more micro-batches than the Trainer makes calls, the last call trains the rest.
        """
        assert self._work
        first, self._calls = self._calls, self._calls + 1
        is_last_call = self._calls == self._trainer.args.gradient_accumulation_steps
        end = None if is_last_call else self._calls
        numbers = range(len(self._work.batches))[first:end]
        total = torch.zeros((), device=self._trainer.args.device)
        with keeping_counters([self._trainer] if self._work.window.is_dry_run else []):
            for number in numbers:
                with self._evaluation.timing(self._work.window, number):
                    total += self._loss.train(self._work, number, items, functools.partial(original, model))
        return total

    # ---- events of the Trainer's callbacks ----

    def on_train_begin(
        self, original: _Event, args: TrainingArguments, state: TrainerState, control: TrainerControl
    ) -> TrainerControl:
        trainer, session = self._trainer, self._session
        session.add(
            trainer.model, trainer.optimizer, trainer.lr_scheduler, *filter(None, [trainer.accelerator.scaler])
        )
        session.start_at(state.global_step)
        self._shown = state.global_step
        intervals = ((args.eval_strategy, state.eval_steps), (args.save_strategy, state.save_steps))
        periods = [int(steps) for strategy, steps in intervals if strategy == "steps" and steps > 0]
        self._feeder.sync_at(lambda step: (next_multiple(step, period) for period in periods))
        decisions, folder = self._feeder.decisions, str(args.output_dir)
        self._events, self._counters = Events(trainer, session, self._role), Counters(trainer, session, self._read)
        self._evaluation = SharedEvaluation(trainer, session, self._ignore_keys)
        decisions.events, self._feeder.before_window = lambda: self._events.texts, self._catch_up
        self._undo.callback(_patches.TRAINER.wrap(trainer.callback_handler, "call_event", self._call_event))
        self._feeder.best.best_step = self._best_step
        if args.metric_for_best_model:
            decisions.add("TrainerState", BestModel(state, folder))
        for callback in trainer.callback_handler.callbacks:
            if isinstance(callback, ExportableState):
                decisions.add(type(callback).__name__, CallbackState(callback, folder))
        return original(args, state, control)

    def on_step_end(
        self, _: _Event, args: TrainingArguments, state: TrainerState, control: TrainerControl
    ) -> TrainerControl:
        assert self._work
        work = self._work
        self._loss.end_step(work, follows_log=self._events.logged == work.window.step)
        self._counters.end_window(work)
        may_evaluate = self._feeder.end_work(work.window)
        control = self._show_step(control)
        _add_requests(control, self._deferred)
        self._deferred = TrainerControl()
        if not may_evaluate:
            # The replica may have brought this step's log.
            control.should_log &= state.global_step > self._events.logged
            _add_requests(self._deferred, control)
            control.should_log = control.should_evaluate = control.should_save = control.should_training_stop = False
        return control

    def on_epoch_end(
        self, original: _Event, args: TrainingArguments, state: TrainerState, control: TrainerControl
    ) -> TrainerControl:
        trainer, session = self._trainer, self._session
        _add_requests(control, self._deferred)
        self._deferred, self._is_in_epoch = TrainerControl(), False
        if self._work is None:  # `get_batch_samples` has set the flag. Callbacks and checkpoints must not see that.
            control.should_epoch_stop = False
        if self._feeder.is_shared or control.should_training_stop:
            session.leave_epoch()
        is_last = self._is_after_last_epoch()
        trainer.control = self._show_step(control)
        trainer.control.should_training_stop |= is_last
        # The callbacks may have asked to log, evaluate or save after the epoch's last step.
        self._on_requests(self._serve)
        control = original(args, state, trainer.control)
        control.should_training_stop |= is_last
        return control

    def _is_after_last_epoch(self) -> bool:
        cursor = self._session.cursor
        is_last_epoch = self._feeder.is_shared and cursor.epoch + 1 >= self._trainer.state.num_train_epochs
        return cursor.is_done or (is_last_epoch and not self._is_in_epoch)

    def _call_event(
        self,
        original: Callable[..., TrainerControl],
        name: str,
        args: TrainingArguments,
        state: TrainerState,
        control: TrainerControl,
        **values: Any,
    ) -> TrainerControl:
        """The callbacks see each step once, however many windows it takes.

        A dry run gets its step's `on_step_begin` early, because a callback may set up the loss there.
        """
        step, is_visible = self._session.step, True
        if name in ARGUMENTS:
            self._events.add(name, values[ARGUMENTS[name]])
        elif step and name == "on_step_begin":
            key = step.window.step, self._session.cursor.restores
            is_visible = key != self._begun and (step.window.counts or step.window.is_dry_run)
            if is_visible:
                self._begun, self._substeps = key, 0
        elif step and self._work and name == "on_substep_end":
            is_visible = step.window.counts and self._substeps < self._work.accumulation - 1
            if is_visible:
                self._substeps += 1
        elif step and name in ("on_pre_optimizer_step", "on_optimizer_step"):
            is_visible = step.may_commit
        return original(name, args, state, control, **values) if is_visible else control

    # ---- the replica calls these (replica.Framework) ----

    def state_dict(self) -> dict[str, object]:
        recorded = set(map(str, self._recorded()))
        events = [text for text in self._events.texts if text not in recorded]
        return {"events": events, "counters": self._counters.state_dict(), "means": self._loss.state_dict()}

    def load_state_dict(self, values: dict[str, Any], progress: Progress, load_weights: Callable[[], None]) -> None:
        events, step, is_main = self._events, progress.step, self._session.settings.is_main_now
        # The main worker makes the evaluation of this step by itself.
        newer = [
            event
            for event in events.new_in(values["events"], step)
            if event.step < step or event.is_training_log or not is_main
        ]
        if missed := sorted(events.new_in(self._recorded(), step) + newer, key=lambda event: event.step):
            if events.own_callbacks:
                load_weights()
            events.replay_past(missed, reports=not self._feeder.decisions.is_foreign)
            if is_main:
                events.report_delay(missed)
        self._counters.load_state_dict(values["counters"])
        self._loss.load_state_dict(values["means"])

    # ---- logs and evaluations ----

    def _on_requests(self, serve: Callable[[], None]) -> None:
        trainer, control, self._serve = self._trainer, self._trainer.control, serve
        control.should_log &= trainer.state.global_step > self._events.logged
        may_be_best = trainer.args.load_best_model_at_end and (control.should_evaluate or control.should_save)
        if self._feeder.is_main:
            if control.should_evaluate or control.should_save:
                self._feeder.decisions.note_change()
            with self._evaluation.leading():
                serve()
        elif control.should_log or control.should_evaluate or control.should_save:
            evaluates, control.should_evaluate = control.should_evaluate, False
            with _compat_huggingface.without_checkpoints(trainer):
                serve()
                if (
                    evaluates
                    and self._events.evaluated < trainer.state.global_step
                    and (self._follows_metric() or self._await_metrics())
                ):
                    trainer.control.should_evaluate = True
                    serve()
        if may_be_best and self._session.setup.has_groups:
            self._feeder.best.note_checkpoint()
        if self._session.setup.must_continue and not self._is_after_last_epoch():
            trainer.control.should_training_stop = False

    def _await_metrics(self) -> bool:
        """Gives the callbacks the main worker's evaluation of this step.

        Returns True if the callbacks need an evaluation, but the run goes on and none has arrived.
        """
        session, events, step = self._session, self._events, self._trainer.state.global_step

        def has_decisions() -> bool:
            self._evaluation.help()
            return any(
                event.name == "on_evaluate" and event.step >= step
                for event in events.new_in(self._recorded(), ENDLESS)
            )

        if not session.settings.is_main_now and not session.cursor.is_behind:
            self._feeder.await_main(has_decisions, not self._is_in_epoch, self._trainer.control.should_training_stop)
        if session.settings.is_main_now or session.progress.step != step:  # `_catch_up` and `_redo_validation` follow.
            return False
        events.replay(events.new_in(self._recorded(), step))
        if events.evaluated >= step or not events.own_callbacks:
            return False
        return not self._is_left_behind()

    def _is_left_behind(self) -> bool:
        """Whether the run has gone on to a later epoch, or has ended the training, without this worker."""
        cursor = self._session.cursor
        return cursor.is_behind or cursor.run_epoch == TRAINING_OVER

    def _catch_up(self) -> None:
        """Gives the callbacks the main worker's events that this worker has not waited for."""
        missed = self._events.new_in(self._recorded(), self._last_step_to_replay())
        if not missed:
            return
        self._events.replay_past(missed)
        if self._work and self._work.window.counts:
            self._events.report_delay([event for event in missed if event.step <= self._work.window.step])

    def _last_step_to_replay(self) -> int:
        cursor = self._session.cursor
        if self._is_left_behind():
            return ENDLESS
        if cursor.is_at_sync_step or not cursor.is_in_epoch:  # The requests of the last step are still to come.
            return cursor.progress.step - 1
        return cursor.progress.step

    def _recorded(self) -> Sequence[str]:
        return record.events if (record := self._feeder.decisions.record) else ()

    # ---- private ----

    def _begin_epoch(self) -> None:
        session = self._session
        set_epoch = getattr(self._loader, "set_epoch", None) if self._feeder.is_shared else None
        self._is_in_epoch = True
        if is_first := not session.has_joined:
            if set_epoch:  # The Trainer counts its epochs from 0, also after a checkpoint.
                set_epoch(session.progress.epoch)
            self._feeder.expect(self._trainer.lr_scheduler, "epoch" if self._follows_metric() else "step")
            session.share_framework(self)
            hub.restrict_to_main()
        self._feeder.begin_epoch()
        if is_first and session.cursor.restores:  # An earlier process has evaluated and saved up to here.
            self._shown = max(self._shown, session.progress.step - 1)
        if set_epoch:
            set_epoch(session.cursor.epoch)

    def _compare_short_window(self, batches: int) -> None:
        """Older versions of Transformers may miss the step at the end of an epoch."""
        if length_of(self._loader) is None:
            if versions.is_before("transformers", "5.27"):
                text = (
                    "the run steps at the end of the stream. Alone, Transformers before 5.27 may carry those gradients"
                )
                self._session.backend.report(Effect.DIFFERENCE, "stream_end", f"{text} into the next epoch")
        elif versions.is_before("transformers", "4.52"):
            if 0 < self._trainer.num_examples(self._loader) % self._feeder.accumulation < batches:
                text = (
                    "the run trains the last batches of each epoch. "
                    "Alone, Transformers before 4.52 leaves some of them out"
                )
                self._session.backend.report(Effect.DIFFERENCE, "epoch_end", text)

    def _pass_steps_of_others(self) -> bool:
        """Returns False if a callback ends the epoch or the training after one of these steps."""
        trainer = self._trainer
        for _ in self._feeder.steps_of_others():
            trainer.control = self._show_step(
                trainer.callback_handler.on_step_begin(trainer.args, trainer.state, trainer.control)
            )
            if trainer.control.should_log:
                self._loss.repeat_last()
            self._on_requests(self._serve)
            if trainer.control.should_training_stop or trainer.control.should_epoch_stop:
                return False
        return True

    def _redo_validation(self, ends_epoch: bool) -> bool:
        trainer, flow = self._trainer, transformers.DefaultFlowCallback()
        self._show_step(trainer.control)
        flow.on_step_end(trainer.args, trainer.state, trainer.control)
        if ends_epoch:
            flow.on_epoch_end(trainer.args, trainer.state, trainer.control)
        serve = self._serve
        _compat_huggingface.evaluate_and_save(trainer)
        self._serve = serve
        return not trainer.control.should_training_stop

    def _read(self, indices: Any) -> Any:
        stream, loader = self._session.setup.stream, self._loader
        return stream.read(indices) if stream else loader.collate_fn([loader.dataset[index] for index in indices])

    def _show_step(self, control: TrainerControl) -> TrainerControl:
        """Puts the run's step into the state, and tells the callbacks if the step is new.

        If this worker has skipped a step with a log, an evaluation or a save, that action becomes due now.
        """
        args, state, progress, feeder = self._trainer.args, self._trainer.state, self._session.progress, self._feeder
        missed = TrainerControl()
        decided = feeder.decisions.record.step if feeder.decisions.record else 0
        for state.global_step in range(max(self._shown, decided) + 1, progress.step):  # noqa: B020
            transformers.DefaultFlowCallback().on_step_end(args, state, missed)
            missed.should_log &= state.global_step > self._events.logged
        missed = missed if feeder.is_main else TrainerControl(should_log=missed.should_log)
        self._counters.advance(progress.step)
        _add_requests(control, missed)
        if missed.should_evaluate or missed.should_save:
            # Early stopping and the best model need that metric.
            decides = missed.should_evaluate and args.metric_for_best_model
            self._session.backend.report(
                Effect.DIFFERENCE if decides else Effect.NOTE, "late_validation", LATE_VALIDATION
            )
        state.global_step, state.epoch = progress.step, progress.step / self._steps_in_epoch
        if feeder.is_shared:
            length = feeder.length
            if self._session.setup.stream:
                length = length_of(self._loader) or self._steps_in_epoch * feeder.accumulation
            state.epoch = progress.epoch + min(
                1.0, (progress.step - progress.epoch_start) * feeder.accumulation / length
            )
        is_new, self._shown = progress.step > self._shown, progress.step
        if is_new:
            control = self._trainer.callback_handler.call_event("on_step_end", args, state, control)
        control.should_log &= progress.step > self._events.logged  # The log of this step may have come with a replica.
        return control

    def _best_step(self) -> int | None:
        path = self._trainer.state.best_model_checkpoint if self._trainer.args.load_best_model_at_end else None
        step = str(path).rpartition("-")[2]
        return int(step) if step.isdecimal() else None

    def _follows_metric(self) -> bool:
        """Says whether the scheduler steps after each evaluation.

        Then all workers must evaluate, to keep the same learning rate.
        """
        kinds = (torch.optim.lr_scheduler.ReduceLROnPlateau, getattr(transformers.optimization, "GreedyLR", ()))
        return isinstance(self._trainer.lr_scheduler, kinds)


def _is_missing(checkpoint: object, folder: str) -> bool:
    if checkpoint is True:
        return not os.path.isdir(folder) or get_last_checkpoint(folder) is None
    return isinstance(checkpoint, (str, os.PathLike)) and not os.path.exists(checkpoint)


def _add_requests(target: TrainerControl, source: TrainerControl) -> None:
    for name in ("should_log", "should_evaluate", "should_save", "should_training_stop"):
        setattr(target, name, getattr(target, name) or getattr(source, name))
