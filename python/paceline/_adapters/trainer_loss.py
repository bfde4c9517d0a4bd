"""Weights the losses of a `Trainer`'s micro-batches, and corrects the means in its log."""

from __future__ import annotations

import dataclasses
import functools
import math
from collections.abc import Callable, Mapping
from typing import Any, SupportsFloat

import torch
import transformers
from transformers import Trainer

from paceline import _compat_huggingface
from paceline._adapters.feeder import Work
from paceline._base import transfers
from paceline._base.backend import Effect
from paceline._step import telemetry
from paceline._step.session import Session
from paceline._step.watchers.losses import traced

_TIMINGS = ("_runtime", "_per_second", "_time")  # Suffixes of evaluation metrics that say nothing about the model.


@dataclasses.dataclass
class _Mean:
    total: float = 0.0
    count: int = 0


class Loss:
    """Scales the losses of a worker's micro-batches, and keeps the mean loss of this worker's steps."""

    def __init__(self, trainer: Trainer, session: Session) -> None:
        self._trainer, self._session = trainer, session
        self.reset()

    def reset(self) -> None:
        self._means = {"loss": _Mean(), "train_loss": _Mean()}
        self._kept: dict[str, int] = {}  # Lengths of TRL's lists of metrics before the open window.
        self._factor = 1.0
        self._own: float | torch.Tensor = 0.0  # This worker's loss in the open step, on the device.
        # `_own` while it is copied to the CPU. After the exchange, the mean of all workers.
        self._sum: SupportsFloat = 0.0
        self._learning_rate: object = None  # In the open step.
        self._is_shared = False  # Whether the loss is sent with the gradient of the open iteration.
        self._count: torch.Tensor | None = None  # Count of tokens that the open iteration's loss has got.
        self._shares = 0.0

    def state_dict(self) -> dict[str, list[float]]:
        return {name: [mean.total, mean.count] for name, mean in self._means.items()}

    def load_state_dict(self, values: dict[str, Any]) -> None:
        self._means = {name: _Mean(float(values[name][0]), int(values[name][1])) for name in self._means}

    def share_by_tokens(self, work: Work, read: Callable[[Any], Any]) -> None:
        """The model takes the mean over the tokens of each micro-batch.

        So a part of a micro-batch counts by its share of these tokens. `read` loads a micro-batch by its indices.
        """
        model = self._trainer.model
        accumulates = work.accumulation != 1
        for number, (iteration, batch) in enumerate(zip(work.iterations, work.batches)):
            if not iteration.weight:  # A dummy has no share.
                continue
            if accumulates and self._session.setup.has_groups:
                self._check_even_labels(batch)
            if accumulates and not iteration.whole:  # This worker has the whole micro-batch, or cannot read it.
                continue
            own_tokens = _count_tokens(model, batch)
            if own_tokens is None:
                continue
            # Without accumulation, all parts belong to one micro-batch, so only their ratio matters.
            all_tokens = _count_tokens(model, read(iteration.whole)) if accumulates else 1
            work.shares[number] = own_tokens / (all_tokens or 1)

    def _check_even_labels(self, batch: Mapping[str, torch.Tensor]) -> None:
        """The rest of the micro-batch is on other hosts, so its part must count by its samples."""
        labels = batch.get("labels")
        if isinstance(labels, torch.Tensor) and labels.dim() > 1 and bool(labels.eq(-100).any()):
            text = (
                "the model takes a mean over the tokens of each micro-batch, and a host can count only its own. "
                "Use gradient_accumulation_steps=1, with a larger batch"
            )
            self._session.backend.report(Effect.DIFFERENCE, "sliced_loss", text)

    def train(
        self,
        work: Work,
        number: int,
        items: torch.Tensor | None,
        step: Callable[[object, torch.Tensor | None], torch.Tensor],
    ) -> torch.Tensor:
        """Runs the forward and backward pass of one micro-batch.

        `items` counts the tokens of all that this worker has in the step.

        The backward pass multiplies the loss by a factor, and the loss gets a count that has the same factor. So the
        gradient is right whether the loss divides by that count, by the accumulation steps or by nothing.
        """
        trainer, session, assignment = self._trainer, self._session, work.window.assignment
        iteration, batch = work.iterations[number], work.batches[number]
        self._factor = work.factor(number)
        if number == 0:
            self._own = 0.0
            self._kept = {name: len(values) for name, values in _compat_huggingface.trl_metrics(trainer).items()}
        self._is_shared = iteration.exchanges and bool(assignment and (assignment.exchange or assignment.partitions))
        self._learning_rate = session.components.optimizers[0].param_groups[0].get("lr")
        session.begin_iteration(iteration)
        if iteration.exchanges:
            self._weigh(work, items)
        trainer.current_gradient_accumulation_steps = work.accumulation
        self._count = None if items is None else traced(items.clamp(min=1) * float(self._factor or 1))
        self._shares = sum(work.shares)
        self._count_labels(batch, has_token_count=items is not None)
        return step(batch, self._count)

    def _weigh(self, work: Work, items: torch.Tensor | None) -> None:
        """Weights this worker's gradient by its tokens if the loss is a mean over tokens, or else by its samples."""
        if items is not None and getattr(self._trainer, "loss_is_scaled_for_ga", None) is not False:
            self._session.weigh(items.sum())
        else:
            self._session.weigh(sum(work.shares))

    def _count_labels(self, batch: Mapping[str, torch.Tensor], has_token_count: bool) -> None:
        """Tells the session who counts the labels of this batch."""
        trainer, losses = self._trainer, self._session.losses
        has_default_loss = type(trainer).compute_loss is Trainer.compute_loss and torch.is_tensor(batch.get("labels"))
        if has_default_loss and not has_token_count:
            # The batch is copied, because the Trainer may remove its labels.
            losses.count_labels(by_adapter=True, count=functools.partial(_count_tokens, trainer.model, dict(batch)))
        else:
            losses.count_labels(by_adapter=has_token_count, count=None)

    def backward(self, original: Callable[..., None], loss: torch.Tensor, **options: object) -> None:
        if self._count is not None and self._session.losses.ignores(loss, self._count):
            self._session.losses.count_labels(by_adapter=False)
            self._session.weigh(self._shares)
        if self._factor:
            self._own = self._own + loss.detach().float() * self._factor
        gradients, self._sum = self._session.gradients, transfers.number(self._own)
        if self._is_shared:
            gradients.share_loss(self._sum)
        original(loss * self._factor, **options)
        if self._is_shared:
            self._sum = gradients.loss

    def end_step(self, work: Work, follows_log: bool) -> None:
        """Records the loss of a step, unless this worker has had only a dummy."""
        if follows_log:  # Another worker may have made that log, after it had sent its means with the replica.
            self._means["loss"] = _Mean()
        if not (work.window.assignment and work.window.weight) or self._session.gradients.is_failed:
            metrics = _compat_huggingface.trl_metrics(self._trainer)
            for name in metrics.keys() - {"num_tokens"}:
                del metrics[name][self._kept.get(name, 0) :]
                if not metrics[name]:
                    del metrics[name]
        if not work.window.counts or not (self._is_shared or any(work.shares)):
            return
        recorder, loss = self._session.recorder, float(self._sum)
        samples = sum(map(self._session.setup.division.samples_of, work.iterations))
        recorder.log(telemetry.usable({"loss": loss, "learning_rate": self._learning_rate}), samples)
        if self._session.gradients.is_failed:
            return
        if abs(loss) < float("inf") or not self._trainer.args.logging_nan_inf_filter:
            for mean in self._means.values():
                mean.total += loss
                mean.count += 1

    def repeat_last(self) -> None:
        """Lets this worker's last loss stand for the step of another worker, because callbacks expect a loss in each
        log.
        """
        if self._means["loss"].count:
            return
        loss = float(self._sum)
        if math.isfinite(loss):
            self._means["loss"] = _Mean(loss, 1)

    def log(self, original: Callable[..., None], logs: dict[str, float], *args: object, **kwargs: object) -> None:
        """Corrects the logged means. The `Trainer` would divide this worker's losses by the steps of all workers."""
        for name in self._means.keys() & logs.keys():
            mean, self._means[name] = self._means[name], _Mean()
            logs[name] = mean.total / mean.count if mean.count else float("nan")
            if name == "loss" and not mean.count:  # This worker has been idle.
                del logs[name]
        evaluated = {
            name: value
            for name, value in logs.items()
            if name.startswith(("eval_", "test_")) and not name.endswith(_TIMINGS)
        }
        self._session.recorder.log(telemetry.usable(evaluated))
        original(logs, *args, **kwargs)


def _count_tokens(model: transformers.PreTrainedModel, batch: Mapping[str, torch.Tensor]) -> int | None:
    """Returns how many labels the model predicts, or None if the batch has no tensor of labels."""
    labels = batch.get("labels")
    if not isinstance(labels, torch.Tensor):
        return None
    is_causal = (
        hasattr(model, "can_generate")
        and model.can_generate()
        and not getattr(model.config, "is_encoder_decoder", False)
    )
    return int(batch.get("shift_labels", labels[..., 1:] if is_causal else labels).ne(-100).sum())
