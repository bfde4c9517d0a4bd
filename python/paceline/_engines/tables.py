"""Sends the sparse tables of a script as rows (docs/adr/0034-sparse-tables.md)."""

from __future__ import annotations

import collections
from collections.abc import Callable, Iterable, Iterator, Sequence

import torch
from torch.optim import Optimizer
from torch.utils.dlpack import to_dlpack

from paceline import _compat
from paceline._engines.update_rules import rule_of
from paceline._state.tensors import FlatModel, is_sparse_embedding, parameters_of
from paceline._state.values import bits_of
from paceline._worker import PolicyWorker

_CHUNK = 1 << 20  # Maximum number of floats in one copy.
_RECENT_STEPS = 2  # A script may change the rows of a step during that step, or right after it.


def find_tables(models: Sequence[torch.nn.Module], optimizers: Sequence[Optimizer]) -> set[torch.Tensor]:
    """Returns the parameters whose gradients are sparse.

    A tied weight gets a dense gradient from its other layer. PyTorch's SparseAdam takes only sparse gradients, and
    most of its other optimizers only dense ones.
    """
    sparse: set[torch.Tensor] = set()
    dense: set[torch.Tensor] = set()
    for layer in (layer for model in models for layer in model.modules()):
        for name, parameter in layer.named_parameters(recurse=False):
            (sparse if name == "weight" and is_sparse_embedding(layer) else dense).add(parameter)
    tables = sparse - dense
    for optimizer in optimizers:
        own = set(parameters_of(optimizer))
        if isinstance(optimizer, torch.optim.SparseAdam):
            tables |= {parameter for parameter in own if parameter.ndim}
        elif (rule := rule_of(optimizer)) and not rule.updates_tables:
            tables -= own
    return {table for table in tables if table.requires_grad}


def has_sparse_rows(gradient: torch.Tensor) -> bool:
    return gradient.is_sparse and gradient.sparse_dim() == 1


def sent_whole(name: str) -> str:
    return f"the table {name} gets a dense gradient too, so each step sends all its rows"


class Table:
    """One table of the script, and its place in the worker. The methods work only while a step is open.

    Row numbers are int64 tensors on the CPU.
    """

    def __init__(self, worker: PolicyWorker, number: int, name: str, weight: torch.Tensor) -> None:
        self.name = name
        self._worker, self._number, self._weight = worker, number, weight
        self._chunk_rows = max(1, _CHUNK // weight[0].numel())
        self._touched: collections.deque[torch.Tensor] = collections.deque(maxlen=_RECENT_STEPS)
        # The checksum that the table has if only pulls have changed it. An edit still shows after a pull has
        # overwritten its row, because the pull subtracts the edited values.
        self._expected: torch.Tensor | None = None
        self._writes = _compat.count_writes([weight])  # The version counter without the script's writes.

    def pull(self) -> None:
        """Copies the rows that the servers have changed since the last step."""
        changed = self._worker.changed_rows(self._number)
        chunks: Iterable[torch.Tensor] = self.all_rows()
        if changed is not None:
            chunks = (
                torch.frombuffer(changed, dtype=torch.int32).long().unique().split(self._chunk_rows) if changed else ()
            )
        if self._expected is None:
            self._expected = self._total()
        was_written = self.was_written
        for rows in chunks:
            if (values := self.sent(rows)) is not None:
                rows, values = rows.to(self._weight.device), values.to(self._weight.device)
                old = self._weight.detach().index_select(0, rows)
                change = _checksum(rows, values) - _checksum(rows, old)
                self._expected = self._expected.to(change.device) + change
                self._weight.detach().index_copy_(0, rows, values)
        if not was_written:
            self.forget_writes()

    @property
    def was_written(self) -> bool:
        """Whether the script has written to the table since `forget_writes`. Writes through `.data` do not count."""
        return self._writes != _compat.count_writes([self._weight])

    def forget_writes(self) -> None:
        self._writes = _compat.count_writes([self._weight])

    def is_edited(self) -> bool:
        """Says whether the script has changed a row since the first pull. It reads the whole table."""
        return self._expected is not None and int(self._expected) != int(self._total())

    def _total(self) -> torch.Tensor:
        numbers = torch.arange(len(self._weight), device=self._weight.device).split(self._chunk_rows)
        return torch.stack(list(map(_checksum, numbers, self._weight.detach().split(self._chunk_rows)))).sum()

    def push(self, gradient: torch.Tensor, factor: float, warn: Callable[[str], None]) -> None:
        """Adds the gradient, times `factor`, to the step's push."""
        if has_sparse_rows(gradient):
            gradient = gradient.coalesce()
            rows, values = gradient.indices()[0].cpu(), gradient.values()
        else:
            warn(sent_whole(self.name))
            rows, values = torch.arange(len(gradient), device="cpu"), gradient.to_dense()
        self._touched.append(rows)
        values = values.to("cpu", torch.float32)
        scaled = values if factor == 1 else values * factor
        self._worker.add_rows(self._number, to_dlpack(rows.contiguous()), to_dlpack(scaled.contiguous()))

    def all_rows(self) -> Iterator[torch.Tensor]:
        """Yields the row numbers in chunks."""
        for first in range(0, len(self._weight), self._chunk_rows):
            yield torch.arange(first, min(first + self._chunk_rows, len(self._weight)), device="cpu")

    def recent_rows(self) -> Iterator[torch.Tensor]:
        """Yields the rows of the last pushes in chunks."""
        if self._touched:
            yield from torch.cat(list(self._touched)).split(self._chunk_rows)

    def own(self, rows: torch.Tensor) -> torch.Tensor:
        """Returns the script's values, on the CPU."""
        return self._weight.detach().index_select(0, rows.to(self._weight.device)).cpu()

    def sent(self, rows: torch.Tensor) -> torch.Tensor | None:
        """Returns the servers' values in the type of the table, or None if the run has ended."""
        values = torch.empty(len(rows), *self._weight.shape[1:], dtype=torch.float32, device="cpu")
        is_read = self._worker.read_rows(self._number, to_dlpack(rows), to_dlpack(values))
        return values.to(self._weight.dtype) if is_read else None

    def restore(self, rows: torch.Tensor, values: torch.Tensor) -> None:
        """Undoes an edit, by giving these rows the values of `sent`."""
        self._weight.data.index_copy_(0, rows.to(self._weight.device), values.to(self._weight.device))


def _checksum(rows: torch.Tensor, values: torch.Tensor) -> torch.Tensor:
    """Returns these rows' term of a table's checksum. Each row has its own odd factor, so a moved row shows too."""
    return (bits_of(values).view(len(rows), -1).sum(1) * (2 * rows + 1)).sum()


def tables_of(worker: PolicyWorker, model: FlatModel) -> list[Table]:
    named = zip(model.names[model.dense_count :], model.tensors()[model.dense_count :])
    return [Table(worker, number, name, weight) for number, (name, weight) in enumerate(named)]
