"""Stops a script that changes its weights by itself, because the servers would never get that change."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import torch

from paceline._base import advice
from paceline._engines.pull import checksums
from paceline._engines.tables import Table
from paceline._state.tensors import FlatModel
from paceline.errors import InvalidArgument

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

    A table is too large for a pass in each step. The guard compares the rows that the last steps have touched. It
    reads all rows if the version counter has moved, once after `check_all_rows_next`, and at the end of a loop.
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
        self._sent: list[int] | None = None  # Checksums of the servers' values.
        self._changed: str | None = None  # Name of the first parameter that has lost a change.
        self._missed: str | None = None  # The same, for a table of `check_tables`.
        self._has_trained = False  # Whether a step has followed the last `check_tables`.

    def note_pull(self, sent: list[int]) -> None:
        """The model has just got the servers' values, which have these checksums."""
        self._sent = sent

    def note_final_weights(self) -> None:
        """The model has got the run's final weights, which may be newer than the last pull."""
        self._has_trained = False

    def check_all_rows_next(self) -> None:
        self._checks_all_rows = True

    def compare(self) -> None:
        """The step ends, and the servers' next values will overwrite the model."""
        if self._sent is None or self._changed:
            return
        if self._sent != checksums(self._model):
            self._changed = self._find_changed()
        self._changed = self._changed or self._find_changed_table()
        self._checks_all_rows = False

    def check(self) -> None:
        """The script trains on.

        Raises InvalidArgument if it has changed a parameter, also before a step that it skipped.
        """
        self.compare()
        self._has_trained = True
        if self._changed:
            raise _refusal(self._changed)

    def check_tables(self) -> None:
        """The script's loop ends. Raises InvalidArgument if its steps have missed an edit of a table.

        It leaves out a table whose version counter shows a write after the last step. That write may be final.
        """
        self._checks_all_rows = True  # The script may edit a table between two loops.
        if self._has_trained and not self._missed:
            self._has_trained = False
            unwritten = [table for table in self._tables if not table.was_written]
            self._missed = next((table.name for table in unwritten if self._is_table_changed(table, True)), None)
        if self._missed:
            raise _refusal(self._missed)

    def last_error(self, warn: Callable[[str], None]) -> InvalidArgument | None:
        """The script has ended. Returns the error of `check_tables`, which Python drops after a `break`.

        Without the end of a loop, nothing tells whether an edit came before the last step. So that only gets a
        warning.
        """
        for table in self._tables if self._has_trained else ():
            if not table.was_written and table.is_edited():
                warn(f"the script has changed the table {table.name} by itself, and the run's model lacks that change")
        return _refusal(self._missed) if self._missed else None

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
            if self._is_table_changed(table, reads_all_rows=self._checks_all_rows or table.was_written):
                return table.name
            table.forget_writes()
        return None

    def _is_table_changed(self, table: Table, reads_all_rows: bool) -> bool:
        if reads_all_rows and not table.is_edited():
            return False
        for rows in table.all_rows() if reads_all_rows else table.recent_rows():
            own, sent = table.own(rows), table.sent(rows)
            if sent is None or torch.equal(own, sent):
                continue
            if self._is_changed(table.name, own, sent):
                return True
            table.restore(rows, sent)  # No pull would undo the rounding.
        return reads_all_rows and table.is_edited()  # A pull has overwritten the edit.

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


def _refusal(name: str) -> InvalidArgument:
    return InvalidArgument(
        f"the script has changed the parameter {name} by itself, "
        f"but under {advice.SERVER_OPTION} only the servers' optimizer may do that",
        "clamp or mask a copy in the forward pass, as torch.nn.utils.parametrize does, "
        f"load weights before the first batch, and let step hooks only read them. Or leave out {advice.SERVER_OPTION}",
    )


def _is_rounding(own: torch.Tensor, sent: torch.Tensor) -> bool:
    """Rounding remains after `model.half().float()`, and if a subtraction undoes a change, as in sharpness-aware
    minimization.
    """
    if any(torch.equal(own, sent.to(narrow).to(own.dtype)) for narrow in _PERTURBATION):
        return True
    largest = sent.abs().max().item() + _PERTURBATION.get(own.dtype, _WIDE_PERTURBATION)
    return torch.allclose(own, sent, rtol=0, atol=2 * torch.finfo(own.dtype).eps * largest)
