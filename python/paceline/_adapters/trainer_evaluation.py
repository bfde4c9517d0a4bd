"""Divides the evaluations of a `Trainer` among the workers.

The main worker runs its usual loop over all batches, so their order, its random draws and `compute_metrics` stay as
they are alone. Only `prediction_step` changes: it returns a helper's result, if that helper has had the same model and
the same batch.

Each helper sends an `Offer` in the step before. The main worker sends `Tasks`, and gets a `Result` for each batch.
Any message may get lost, and any helper may die. The main worker then computes the batch itself.

The main worker may lie. So a helper uses the options of its own script, and sends no labels and no other tensor of its
batch.
"""

from __future__ import annotations

import collections
import contextlib
import copy
import dataclasses
import functools
import math
import statistics
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Any, TypeVar

import torch
from torch.utils.data import BatchSampler, DataLoader, IterableDataset
from transformers import Trainer
from transformers.trainer_utils import RemoveColumnsCollator

from paceline import _compat, _compat_huggingface, _patches
from paceline._adapters import evaluation_checks as checks
from paceline._adapters.evaluation_schedule import Schedule
from paceline._base import watchdog
from paceline._base.process import logger
from paceline._data.generators import Generators
from paceline._data.reader import Reader
from paceline._step.session import Session
from paceline._step.window import Window

T = TypeVar("T")

_MAX_OUTPUT_BYTES = 1 << 20  # For one batch.
_MAX_STORED_BYTES = 1 << 28  # For the results of one evaluation.
_MAX_BATCHES = 100_000
_MAX_RANK = 1 << 16
_MAX_FAILURES = 2  # After this number of useless evaluations, a helper gets no more batches of that data set.
_POLL_SECONDS = 0.0005
_TURN_SECONDS = 5.0  # A helper serves the run's other requests at least this often, between two batches.


@dataclasses.dataclass
class Message:
    sender: int
    training: int
    step: int


@dataclasses.dataclass
class Offer(Message):
    seconds: float  # Time in which the sender trains an average micro-batch.


@dataclasses.dataclass
class Tasks(Message):
    """Replaces all earlier tasks."""

    evaluation: int
    prefix: str  # Prefix of the metrics, which names the data set.
    batches: dict[int, list[int]]  # By rank.


@dataclasses.dataclass
class Result(Message):
    """A result without outputs says that the sender cannot help."""

    evaluation: int
    batch: int = 0
    seconds: float = 0.0
    model: Any = None  # Fingerprint of the model, in the first result.
    inputs: int = 0  # Checksum of the batch and the options.
    outputs: Any = None  # As `checks.without_inputs` returns them.
    metrics: Any = None  # Values that TRL has collected.


class _Channel:
    """Carries the messages of one training, and keeps the newest offers and tasks."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self.offers: dict[int, Offer] = {}
        self.tasks: Tasks | None = None

    def send(self, kind: Callable[..., Message], step: int, *fields: object) -> None:
        session = self._session
        message = kind(session.settings.rank, session.setup.phase.training, step, *fields)
        if session.backend.replicates:
            session.backend.send_evaluation([type(message).__name__, vars(message)])

    def receive(self) -> list[Result]:
        if not self._session.backend.replicates:  # Under a policy the main worker evaluates alone.
            return []
        results = []
        for message in map(_parse, self._session.backend.take_evaluations()):
            if message is None or message.training != self._session.setup.phase.training:
                continue
            if isinstance(message, Offer):
                self.offers[message.sender] = message
            elif isinstance(message, Tasks):
                self.tasks = message
            elif isinstance(message, Result):
                results.append(message)
        return results


def _parse(tree: Any) -> Message | None:
    with contextlib.suppress(Exception):  # Values from a peer can raise anything.
        message: Message = {"Offer": Offer, "Tasks": Tasks, "Result": Result}[tree[0]](**tree[1])
        types = (
            (str(field.type).partition("[")[0], type(getattr(message, field.name)).__name__)
            for field in dataclasses.fields(message)
        )
        has_types = all(wanted in ("Any", found) for wanted, found in types)
        if has_types and 0 <= message.sender < _MAX_RANK and 0 <= getattr(message, "seconds", 0) < math.inf:
            return message
    return None


class SharedEvaluation:
    """This worker's part in the evaluations of one training. `ignore_keys` is the script's `ignore_keys_for_eval`."""

    def __init__(self, trainer: Trainer, session: Session, ignore_keys: list[str] | None) -> None:
        self._trainer, self._session, self._channel = trainer, session, _Channel(session)
        self._helper = _Helper(trainer, session, self._channel, ignore_keys)
        self._seconds: collections.deque[float] = collections.deque(maxlen=15)  # Recent times, as in `Offer`.
        self._failures: collections.Counter[tuple[str, int]] = collections.Counter()  # By prefix and rank.
        self._count = 0

    @contextlib.contextmanager
    def timing(self, window: Window, number: int) -> Iterator[None]:
        """Times an iteration of the training. The first tasks of an evaluation follow these times."""
        phase, weight = self._session.phase, window.iterations[number].weight if window.trains else 0.0
        # The timing waits for the devices, so only a training with evaluations pays for it.
        if not (phase and weight and self._session.setup.order) or self._trainer.args.eval_strategy == "no":
            yield
            return
        began = phase.gradients.work_time()
        yield
        self._seconds.append((phase.gradients.work_time() - began) / weight)

    def offer(self, window: Window) -> None:
        """A window begins. If an evaluation may follow it, the main worker learns in time who will help."""
        session = self._session
        if not self._may_evaluate_after(window):
            return
        self._channel.receive()  # Old messages must not fill the queue.
        if not self._seconds or session.settings.is_main_now:
            return
        if session.setup.sub_batcher.limit:  # This worker has run out of memory before.
            return
        if self._can_share():
            self._channel.send(Offer, window.step + 1, statistics.median(self._seconds))

    def _may_evaluate_after(self, window: Window) -> bool:
        setup = self._session.setup
        is_synchronous = window.counts and window.assignment and window.assignment.mode == "synchronous"
        if not is_synchronous or self._trainer.args.eval_strategy == "no":
            return False
        return window.is_last(setup) or setup.sync_step() == window.step + 1

    def help(self) -> None:
        """Computes the batches that the main worker has asked for. It does not wait."""
        self._helper.take_turn()

    @contextlib.contextmanager
    def leading(self) -> Iterator[None]:
        """The main worker shares the evaluations in the block."""
        with contextlib.ExitStack() as stack:
            stack.callback(_patches.TRAINER.wrap(self._trainer, "evaluation_loop", self._evaluation_loop))
            yield

    def _evaluation_loop(self, original: Callable[..., T], *args: object, **kwargs: Any) -> T:
        prefix = kwargs.get("metric_key_prefix", "")
        lead = self._lead(_inner(args[0]), prefix) if args else None
        if lead is None:
            return original(*args, **kwargs)
        undo = _patches.TRAINER.replace(self._trainer, "prediction_step", lead.prediction_step)
        try:
            return original(*args, **kwargs)
        finally:
            undo()
            lead.close()
            self._failures.update((prefix, rank) for rank in lead.dismissed)

    def _lead(self, loader: DataLoader[object], prefix: str) -> _Lead | None:
        """Returns None if this worker evaluates alone."""
        trainer, step, names = self._trainer, self._session.progress.step, _data_sets(self._trainer)
        self._channel.receive()
        offers = self._usable_offers(step, prefix)
        if not offers or prefix not in names or not self._can_share():
            return None
        batches = _batches(loader)
        if len(batches) <= 1:  # The main worker always computes the first batch.
            return None
        self._count += 1
        schedule = Schedule([len(batch) for batch in batches], self._slowness(offers))
        return _Lead(trainer, self._session, self._channel, schedule, self._count, prefix)

    def _usable_offers(self, step: int, prefix: str) -> dict[int, float]:
        """Returns the `Offer.seconds` of each worker that can help with this evaluation, by rank."""
        offers = {}
        for rank, offer in self._channel.offers.items():
            is_current = offer.step == step
            has_failed_too_often = self._failures[prefix, rank] >= _MAX_FAILURES
            if is_current and offer.seconds and not has_failed_too_often:
                offers[rank] = offer.seconds
        return offers

    def _slowness(self, offers: dict[int, float]) -> dict[int, float]:
        """Returns each helper's time over that of this worker."""
        # A main worker without times has always been idle, so assume that it is as slow as the slowest helper.
        own = statistics.median(self._seconds or [0]) or max(offers.values())
        return {rank: seconds / own for rank, seconds in offers.items()}

    def _can_share(self) -> bool:
        """Says whether other workers can help with an evaluation.

        They cannot with a schedule-free optimizer, which evaluates other weights than it trains. They cannot with a
        compiled model either, because a helper could not interrupt a compilation when the next step begins.
        """
        changes_weights = any(hasattr(optimizer, "eval") for optimizer in self._session.components.optimizers)
        model = self._trainer.model
        compiles = self._trainer.args.torch_compile or _compat.unwrap(model) is not model
        return not changes_weights and not compiles and checks.has_standard_evaluation(self._trainer)


class _Lead:
    """The main worker's side of one loop over a data set."""

    def __init__(
        self, trainer: Trainer, session: Session, channel: _Channel, schedule: Schedule, number: int, prefix: str
    ) -> None:
        self._trainer, self._session, self._channel, self._schedule = trainer, session, channel, schedule
        self._number, self._prefix, self._original = number, prefix, trainer.prediction_step
        self._batch = -1
        self._own: object = None  # Outputs of the first batch, unless they are too large.
        self._results: dict[int, Result] = {}
        self._bytes = 0
        self._verified: set[int] = set()  # Helpers that have this worker's model.
        self.dismissed: set[int] = set()
        self._polled = time.perf_counter()

    def prediction_step(
        self,
        model: torch.nn.Module,
        inputs: Mapping[str, object],
        prediction_loss_only: bool,
        ignore_keys: list[str] | None = None,
    ) -> object:
        self._batch += 1
        options = {"prediction_loss_only": prediction_loss_only, "ignore_keys": ignore_keys}
        if (outputs := self._from_helper(inputs, options)) is not None:
            return outputs
        began = time.perf_counter()
        outputs = self._original(model, inputs, **options)
        if self._schedule.helpers:
            self._session.replica.model.await_devices()
            self._schedule.add_own(self._batch, time.perf_counter() - began)
        if self._batch == 0 and checks.output_bytes(outputs) <= _MAX_OUTPUT_BYTES:
            self._own = outputs
        return outputs

    def close(self) -> None:
        self._send({})

    def _from_helper(self, inputs: Mapping[str, object], options: Mapping[str, object]) -> object:
        """Returns None if this worker must compute the batch."""
        if self._batch:
            self._poll()
        if self._batch not in self._results and self._schedule.helpers:
            self._await_result()
        if not (result := self._results.pop(self._batch, None)):
            return None
        try:
            if result.inputs != checks.batch_checksum([inputs, options]):
                raise ValueError("it has another batch")
            outputs = checks.fitted(result.outputs, self._own, inputs)
            self._add_metrics(result.metrics)
        except Exception as problem:  # Values from a peer can raise anything.
            self._dismiss(result.sender, problem)
            return None
        return outputs

    def _await_result(self) -> None:
        now = time.perf_counter()
        if self._schedule.plan(self._batch, now):
            self._send(self._schedule.tasks)
        while self._batch not in self._results and time.perf_counter() < self._schedule.deadline(self._batch, now):
            time.sleep(_POLL_SECONDS)  # The queue of results has no call that blocks.
            self._poll()

    def _poll(self) -> None:
        earliest, self._polled = self._polled, time.perf_counter()
        for result in self._channel.receive():
            is_current = (result.step, result.evaluation) == (self._session.progress.step, self._number)
            if is_current and result.sender in self._schedule.helpers:
                try:
                    self._verify(result)
                    self._schedule.add_result(result.sender, result.batch, result.seconds, earliest, self._polled)
                    self._results[result.batch] = result
                except Exception as problem:  # Values from a peer can raise anything.
                    self._dismiss(result.sender, problem)

    def _verify(self, result: Result) -> None:
        self._bytes += checks.output_bytes(result.outputs)
        if result.outputs is None or self._own is None or self._bytes > _MAX_STORED_BYTES:
            raise ValueError("it has refused, or the outputs are too large")
        if result.model is not None or result.sender not in self._verified:
            if not checks.is_same_model(self._fingerprint, result.model):
                raise ValueError("it has another model")
            self._verified.add(result.sender)

    @functools.cached_property
    def _fingerprint(self) -> tuple[int, torch.Tensor]:
        return checks.ModelState(self._trainer).fingerprint()

    def _add_metrics(self, received: Mapping[str, list[float]]) -> None:
        own = _compat_huggingface.trl_metrics(self._trainer, "eval")
        if received.keys() != own.keys():
            raise ValueError("it has other metrics")
        # TRL's num_tokens counts the training, and not the evaluation.
        checked = {name: list(map(float, received[name])) for name in own.keys() - {"num_tokens"}}
        for name, values in checked.items():
            own[name].extend(values)

    def _dismiss(self, rank: int, problem: Exception) -> None:
        logger.debug("paceline: warning: worker %d does not help with this evaluation: %.200s", rank, problem)
        self.dismissed.add(rank)
        self._schedule.dismiss(rank)

    def _send(self, batches: dict[int, list[int]]) -> None:
        self._channel.send(Tasks, self._session.progress.step, self._number, self._prefix, batches)


class _Withdrawn(BaseException):
    """The main worker no longer wants the open batch. A model's own `except Exception` must not catch this."""


class _Helper:
    """Computes batches for the main worker.

    The model's mode, the random generators and TRL's metrics stay as they are.
    """

    def __init__(self, trainer: Trainer, session: Session, channel: _Channel, ignore_keys: list[str] | None) -> None:
        self._trainer, self._session, self._channel, self._ignore_keys = trainer, session, channel, ignore_keys
        self._key: object = None  # Identifies the loop that the next fields belong to.
        self._done: set[int] = set()
        self._has_refused = False
        self._loader: Any = None
        self._shown: int | None = None  # Number of restores when the main worker got the model's fingerprint.

    def take_turn(self) -> None:
        self._channel.receive()
        tasks = self._channel.tasks
        if not tasks or tasks.step != self._session.progress.step or self._session.settings.is_main_now:
            return
        if self._key != _key_of(tasks):
            self._key, self._done, self._has_refused = _key_of(tasks), set(), False
            self._loader = self._shown = None
        try:
            if not self._has_refused and next(self._wanted(), None) is not None:
                self._work(tasks)
        except Exception as problem:  # The main worker then computes the batch, and raises the error if it is real.
            logger.debug("paceline: warning: this worker does not help with the evaluation: %.200s", problem)
            self._has_refused = True
            self._channel.send(Result, tasks.step, tasks.evaluation)

    def _wanted(self) -> Iterator[int]:
        """Yields the open batches of the newest tasks."""
        self._channel.receive()
        tasks = self._channel.tasks
        own = tasks.batches.get(self._session.settings.rank, []) if tasks and _key_of(tasks) == self._key else []
        return (batch for batch in own if batch not in self._done)

    def _work(self, tasks: Tasks) -> None:
        restores, trainer = self._session.cursor.restores, self._trainer
        # As `Trainer.evaluate` decides.
        is_loss_only = trainer.compute_metrics is None or trainer.args.prediction_loss_only
        options = {"prediction_loss_only": is_loss_only, "ignore_keys": self._ignore_keys}
        with self._evaluating(tasks.prefix) as reader:
            batches, model = _batches(self._loader), checks.ModelState(trainer)
            fingerprint, traces = None if self._shown == restores else model.fingerprint(), model.traces()
            end = time.perf_counter() + _TURN_SECONDS
            while (began := time.perf_counter()) < end:
                wanted = self._wanted()
                batch = next(wanted, None)
                if batch is None:
                    break
                inputs = watchdog.load(reader.read, batches[batch], (batches[later] for later in wanted))
                checksum = checks.batch_checksum([inputs, options])
                tensors = [tensor.clone() for tensor in checks.tensors_in(inputs)]  # The model may change its inputs.
                with contextlib.suppress(_Withdrawn):
                    outputs, metrics = self._predict(batch, inputs, options)
                    outputs = checks.without_inputs(outputs, tensors)
                    if model.traces() != traces or checks.output_bytes(outputs) > _MAX_OUTPUT_BYTES:
                        raise ValueError("a batch draws random numbers, changes the model, or has too large outputs")
                    fields = batch, time.perf_counter() - began, fingerprint, checksum, outputs, metrics
                    self._channel.send(Result, tasks.step, tasks.evaluation, *fields)
                    self._done.add(batch)
                    fingerprint, self._shown = None, restores

    @contextlib.contextmanager
    def _evaluating(self, prefix: str) -> Iterator[Reader]:
        trainer = self._trainer
        with contextlib.ExitStack() as stack:
            stack.enter_context(Generators().preserved())
            self._loader = self._loader or _inner(trainer.get_eval_dataloader(_data_sets(trainer)[prefix]))
            loader = copy.copy(self._loader)
            vars(loader).update(collate_fn=stack.enter_context(_borrowed_collator(loader)), persistent_workers=False)
            stack.callback((reader := Reader(loader)).end_epoch)
            stack.callback(trainer.model.train, trainer.model.training)
            trainer.model.eval()
            yield reader

    def _predict(
        self, batch: int, inputs: Mapping[str, object], options: Mapping[str, object]
    ) -> tuple[tuple[object, object, object], dict[str, list[float]]]:
        """Raises _Withdrawn between two layers, so that a late batch does not hold up the next step."""
        seen: Tasks | None = None

        def check(*_: object) -> None:
            nonlocal seen
            if not torch.compiler.is_compiling():
                self._channel.receive()
                is_new, seen = self._channel.tasks is not seen, self._channel.tasks
                if is_new and batch not in self._wanted():
                    raise _Withdrawn

        trainer, metrics = self._trainer, _compat_huggingface.trl_metrics(self._trainer, "eval")
        metrics.clear()
        try:
            with torch.nn.modules.module.register_module_forward_pre_hook(check):
                outputs = trainer.prediction_step(
                    trainer.model, inputs, options["prediction_loss_only"], options["ignore_keys"]
                )
            self._session.replica.model.await_devices()
            return outputs, dict(metrics)
        finally:
            metrics.clear()


def _key_of(tasks: Tasks) -> object:
    return tasks.sender, tasks.step, tasks.evaluation


def _data_sets(trainer: Trainer) -> dict[str, str | None]:
    """Returns the argument of `get_eval_dataloader` for each prefix of metrics."""
    if isinstance(trainer.eval_dataset, dict):
        return {f"eval_{name}": name for name in trainer.eval_dataset}
    return {"eval": None}


def _inner(loader: Any) -> Any:
    return getattr(loader, "base_dataloader", loader)  # Accelerate wraps PyTorch's loader.


@contextlib.contextmanager
def _borrowed_collator(loader: DataLoader[object]) -> Iterator[Any]:
    """Yields a copy of the loader's collator. Afterwards the original draws as if the copy had not run."""
    inner = outer = copy.copy(loader.collate_fn)
    if isinstance(outer, RemoveColumnsCollator):
        inner = outer.data_collator = copy.copy(outer.data_collator)
    with Generators(inner).preserved():
        yield outer


def _batches(loader: object) -> list[list[int]]:
    """Returns the indices of each batch, or none if the workers cannot share the loader."""
    if (
        type(loader) is not DataLoader
        or isinstance(loader.dataset, IterableDataset)
        or type(loader.batch_sampler) is not BatchSampler
    ):
        return []
    with Generators(loader).preserved():
        return list(loader.batch_sampler) if len(loader) <= _MAX_BATCHES else []
