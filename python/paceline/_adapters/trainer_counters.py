"""Makes a `Trainer`'s counts of tokens and operations cover whole steps, on every worker."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import torch
from transformers import PreTrainedTokenizerBase, Trainer

from paceline import _compat_huggingface
from paceline._adapters.feeder import Work
from paceline._base import watchdog
from paceline._data.generators import Generators
from paceline._data.reader import are_equal
from paceline._step.session import Session


class Counters:
    """Replaces what the `Trainer` counts in a window: `total_flos`, `num_input_tokens_seen` and TRL's `num_tokens`, in
    this order.

    A part has less padding than its batch, so the workers' counts would not add up. If the script counts tokens, each
    worker reads the whole step. Otherwise it scales the counts of its own samples. A step that it skips counts as much
    as its last one.
    """

    def __init__(self, trainer: Trainer, session: Session, read: Callable[[object], object]) -> None:
        self._trainer, self._session, self._read = trainer, session, read
        self._step = trainer.state.global_step  # Steps that the counts cover.
        self._before = self._totals()  # Counts before the open window.
        self._of_step = [0.0, 0.0, 0.0]
        self._mode = trainer.args.include_num_input_tokens_seen
        has_cheap_data = (
            isinstance(trainer.processing_class, PreTrainedTokenizerBase) and not trainer.args.dataloader_num_workers
        )
        self._reads_all = self._mode not in ("no", False) or (
            has_cheap_data and _compat_huggingface.trl_tokens(trainer) is not None
        )
        self._reads_all &= not session.setup.has_groups  # The rest of a batch is on other hosts.
        self._is_divided = bool(session.setup.order and session.setup.division.batch_size)

    def begin_window(self, work: Work) -> None:
        self._before = self._totals()
        if not (self._is_divided and work.window.counts):
            return
        batches = work.window.batches(self._session.setup)
        if self._reads_all:
            with Generators().preserved():  # A collator may draw random masks.
                self._of_step = self._count([self._whole(work, indices) for indices in batches])
        else:
            scale = sum(map(len, batches)) / sum(len(one.indices) for one in work.iterations)
            self._of_step = [count * scale for count in self._count(work.batches)]

    def end_window(self, work: Work) -> None:
        if not self._is_divided and work.window.counts and work.window.weight:
            self._of_step = [now - before for now, before in zip(self._totals(), self._before)]
        self._set(self._before)

    def advance(self, step: int) -> None:
        self._set([total + count * (step - self._step) for total, count in zip(self._totals(), self._of_step)])
        self._step = step

    def state_dict(self) -> dict[str, object]:
        return {"step": self._step, "totals": self._totals(), "of_step": self._of_step}

    def load_state_dict(self, values: dict[str, Any]) -> None:
        self._set(values["totals"])
        self._step, self._of_step = int(values["step"]), [int(values["of_step"][index]) for index in range(3)]

    def _totals(self) -> list[float]:
        trainer = self._trainer
        return [
            trainer.state.total_flos + trainer.current_flos,
            trainer.state.num_input_tokens_seen,
            _compat_huggingface.trl_tokens(trainer) or 0,
        ]

    def _set(self, totals: Sequence[float]) -> None:
        trainer = self._trainer
        flos, tokens = float(totals[0]), round(totals[1])
        trainer.state.total_flos, trainer.current_flos = flos, 0
        trainer.state.num_input_tokens_seen = tokens
        _compat_huggingface.set_trl_tokens(trainer, round(totals[2]))

    def _whole(self, work: Work, indices: object) -> object:
        own = [batch for one, batch in zip(work.iterations, work.batches) if are_equal(one.indices, indices)]
        return own[0] if own else watchdog.load(self._read, indices)

    def _count(self, batches: list[object]) -> list[float]:
        trainer, name = self._trainer, getattr(self._trainer.model, "main_input_name", "input_ids")
        usable = [batch for batch in batches if isinstance(batch, Mapping) and torch.is_tensor(batch.get(name))]
        if not usable:
            return [0, 0, 0]
        inputs = [batch[name] for batch in usable]
        masks = [batch["attention_mask"] for batch in usable if torch.is_tensor(batch.get("attention_mask"))]
        size = sum(tensor.numel() for tensor in inputs)
        attended = sum(int(mask.sum()) for mask in masks) if masks else size
        if self._mode in ("no", False):
            tokens = 0
        elif self._mode != "non_padding":
            tokens = size
        elif masks:
            tokens = attended
        else:
            tokens = self._count_without_padding(inputs)
        # One call is enough, and each call walks through the whole model.
        operations = trainer.floating_point_ops(usable[0]) * size / max(1, inputs[0].numel())
        return [operations, tokens, attended]

    def _count_without_padding(self, inputs: list[torch.Tensor]) -> int:
        padding = getattr(self._trainer.processing_class, "pad_token_id", None)
        if padding is None:
            return sum(tensor.numel() for tensor in inputs)
        return sum(int(tensor.ne(padding).sum()) for tensor in inputs)
