"""Stops a script that changes its weights by itself, because the servers would never get that change."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import torch

from paceline import _compat
from paceline._base import advice
from paceline._engines.tables import Table
from paceline._state.tensors import FlatModel, chunks_of
from paceline.errors import InvalidArgument

_INTEGERS = {1: torch.int8, 2: torch.int16, 4: torch.int32, 8: torch.int64}  # By their bytes.
# A script may add this much to a small weight, and subtract it again. Narrow types get less, because their rounding
# would hide changes.
_PERTURBATION = {torch.float16: 0.02, torch.bfloat16: 0.02}
_WIDE_PERTURBATION = 2.0


class WeightGuard:
    """Compares the parameters at the end of a step with those that the servers have sent for it.

    So a script may undo a change before `optimizer.step()`, as after a validation with averaged weights. It may also
    change its weights after its last step. Version counters miss writes through `.data`, so the guard compares
    checksums of the bits. Only if those differ does it ask for the servers' values, with
    `read(offset, out)`. A change that may be rounding goes to `report(kind, text)`.

    A table is too large for a pass in each step. The guard compares the rows that the last steps have touched, and
    all rows once after `check_all_rows_next`.
    """

    def __init__(
        self,
        model: FlatModel,
        tables: Sequence[Table],
        read: Callable[[int, torch.Tensor], bool],
        report: Callable[[str, str], None],
    ) -> None:
        self._model, self._tables, self._read, self._report = model, tables, read, report
        self._dense = model.parameters[: model.dense_count - model.buffer_count]
        self._checks_all_rows = False
        self._sent: torch.Tensor | None = None  # Checksums of the servers' values.
        self._changed: str | None = None  # Name of the first parameter that has lost a change.

    def note_pull(self) -> None:
        """The model has just got the servers' values."""
        self._sent = self._checksums()

    def check_all_rows_next(self) -> None:
        self._checks_all_rows = True

    def compare(self) -> None:
        """The step ends, and the servers' next values will overwrite the model."""
        if self._sent is None or self._changed:
            return
        if not torch.equal(self._sent, self._checksums().to(self._sent.device)):
            self._changed = self._find_changed()
        self._changed = self._changed or self._find_changed_table()
        self._checks_all_rows = False

    def check(self) -> None:
        """The script trains on.

        Raises InvalidArgument if it has changed a parameter, also before a step that it skipped.
        """
        self.compare()
        if self._changed:
            raise InvalidArgument(
                f"the script has changed the parameter {self._changed} by itself, "
                f"but under {advice.SERVER_OPTION} only the servers' optimizer may do that",
                "clamp or mask a copy in the forward pass, as torch.nn.utils.parametrize does, "
                "load weights before the first batch, "
                f"and give an Embedding no max_norm. Or {advice.leave_servers()}",
            )

    def _checksums(self) -> torch.Tensor:
        chunks = chunks_of(self._dense, self._model.offsets[self._model.buffer_count :])
        sums = [_compat.flatten(chunk.pieces).view(_INTEGERS[chunk.dtype.itemsize]).sum() for chunk in chunks]
        return torch.stack([one.to(sums[-1].device) for one in sums]) if sums else torch.zeros(0)

    def _find_changed(self) -> str | None:
        model, first = self._model, self._model.buffer_count
        for name, offset, parameter in zip(model.names[first:], model.offsets[first:], self._dense):
            sent = torch.empty(parameter.shape, dtype=torch.float32, device="cpu")
            if not self._read(offset, sent):  # The run has ended.
                break
            if self._is_changed(name, parameter.detach().cpu(), sent.to(parameter.dtype)):
                return name
        return None

    def _find_changed_table(self) -> str | None:
        for table in self._tables:
            for rows in table.all_rows() if self._checks_all_rows else table.recent_rows():
                own, sent = table.own(rows), table.sent(rows)
                if sent is None or torch.equal(own, sent):
                    continue
                if self._is_changed(table.name, own, sent):
                    return table.name
                table.restore([rows])  # No pull would undo the rounding.
        return None

    def _is_changed(self, name: str, own: torch.Tensor, sent: torch.Tensor) -> bool:
        """Returns False for a change that may be rounding, and reports that change."""
        own, sent = own.nan_to_num(0, 0, 0), sent.nan_to_num(0, 0, 0)
        if torch.equal(own, sent):
            return False
        if not _is_rounding(own, sent):
            return True
        text = f"the servers ignore tiny changes that the script makes to its weights, such as {name}"
        self._report(
            "changed_weights",
            f"{text}. That is harmless for rounding, but a weight decay must be that of the optimizer",
        )
        return False


def _is_rounding(own: torch.Tensor, sent: torch.Tensor) -> bool:
    """Rounding remains after `model.half().float()`, and if a subtraction undoes a change, as in sharpness-aware
    minimization.
    """
    if any(torch.equal(own, sent.to(narrow).to(own.dtype)) for narrow in _PERTURBATION):
        return True
    largest = sent.abs().max().item() + _PERTURBATION.get(own.dtype, _WIDE_PERTURBATION)
    return torch.allclose(own, sent, rtol=0, atol=2 * torch.finfo(own.dtype).eps * largest)
