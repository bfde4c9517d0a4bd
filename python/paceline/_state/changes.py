"""Reads and writes a model for merges."""

from __future__ import annotations

import torch

from paceline._base import transfers
from paceline._state.tensors import Chunk, FlatModel, FlatView, chunks_of

_SPARSE_BITS = 1.0  # With more bits for each weight, indices and values would be larger than the dense vector.
_BITS_OF_A_VALUE = 3  # A value in a sparse message needs more, so the device offers more values than can travel.
_SAMPLED = 1 << 14  # Differences that give the threshold.
_MEMORY_SHARE = 0.25  # Share of a device's free memory that the mirror may take.
_UNMOVED = -(1 << 31)  # The bits of -0.0.


class Changes:
    """Keeps what 16-bit weights cannot hold of a merge, and lets only the largest changes cross from a device.

    For the latter the device has a mirror of the shared weights. The mirror only selects weights, and no value comes from it.
    """

    def __init__(self, model: FlatModel) -> None:
        self._model = model
        self._layout: list[object] = []
        self._rounding: dict[int, torch.Tensor] = {}  # Rounding errors, on the host. The key is the start of a chunk.
        self._mirror: dict[int, torch.Tensor] = {}  # Shared weights less the rounding errors, on the device.

    def forget(self) -> None:
        """The model is now just what its tensors hold."""
        self._mirror, self._rounding = {}, {}

    def read(self, flat: FlatView) -> None:
        """Copies the exact weights to the vector."""
        self._mirror = {}
        self._model.read(flat)
        for start, lost in self._rounding.items():
            flat.vector[start : start + len(lost)].add_(lost)

    def write(self, flat: FlatView) -> None:
        """Afterwards `read` gives this vector, so all workers have the same base."""
        self.forget()
        self._model.write(flat)
        for chunk in self._chunks():
            values = flat.vector[chunk.span]
            if chunk.dtype.itemsize < 4 and (lost := (values - values.to(chunk.dtype)).nan_to_num_(0, 0, 0)).any():
                self._rounding[chunk.start] = lost

    def read_largest(self, flat: FlatView, base: torch.Tensor, bits: float) -> None:
        """Fills the vector with `base`, and puts in at least those weights whose changes fit into `bits` for each weight."""
        model = self._model
        spare = (transfers.spare_bytes(device) for device in {parameter.device for parameter in model.parameters})
        if bits <= _SPARSE_BITS and (self._mirror or base.nbytes <= _MEMORY_SHARE * min(spare)):
            model.copier.run(lambda: self._select(flat, base, bits / _BITS_OF_A_VALUE), model.tensors())
        else:
            self.read(flat)

    def add(self, flat: FlatView, base: torch.Tensor) -> None:
        """Adds the vector to the model. Where it has -0.0, `base` has not moved either."""

        def job() -> None:
            for chunk in self._chunks():
                self._add(chunk, flat.vector[chunk.span], base[chunk.span])

        self._model.copier.run(job, self._model.tensors())

    def _chunks(self) -> list[Chunk]:
        model = self._model
        chunks = chunks_of(model.buffers(), model.offsets) + chunks_of(model.parameters, model.offsets[model.buffer_count :])
        layout: list[object] = [(chunk.start, chunk.device, chunk.dtype) for chunk in chunks]
        if layout != self._layout:  # The script has moved or converted its model.
            self._layout = layout
            self.forget()
        return chunks

    def _select(self, flat: FlatView, base: torch.Tensor, share: float) -> None:
        model, chunks = self._model, self._chunks()
        trained = [chunk for chunk in chunks if chunk.start >= model.offsets[model.buffer_count]]
        mirror = self._mirror = self._mirror or {
            chunk.start: transfers.upload(base[chunk.span] - self._rounding.get(chunk.start, 0), chunk.device) for chunk in trained
        }
        stride = model.size // _SAMPLED | 1
        sample = torch.cat(transfers.gather([chunk.pack()[::stride] - mirror[chunk.start][::stride] for chunk in trained]))
        threshold = max(torch.finfo(torch.float32).tiny, float(sample.abs().quantile(1 - share, interpolation="lower")))
        flat.vector.copy_(base)
        for chunk in chunks:
            weights = chunk.pack().float()
            chosen: torch.Tensor | slice = slice(None)
            if chunk.start in mirror:
                indices = (weights - mirror[chunk.start]).abs_().lt(threshold).logical_not_().nonzero().view(-1)  # It includes NaN.
                chosen, values = transfers.download([indices.int(), weights[indices]])
            else:
                (values,) = transfers.download([weights])
            lost = self._rounding.get(chunk.start)
            flat.vector[chunk.span][chosen] = values if lost is None else values + lost[chosen]

    def _add(self, chunk: Chunk, correction: torch.Tensor, base: torch.Tensor) -> None:
        device, mirror = chunk.device, self._mirror.get(chunk.start)
        if device.type == "cpu" and chunk.dtype.itemsize >= 4:
            for piece, values in zip(chunk.pieces, chunk.split(correction)):
                piece.add_(values)
            return
        moved = slice(None) if mirror is None else correction.view(torch.int32).ne(_UNMOVED).nonzero().view(-1)
        indices = moved if isinstance(moved, slice) else transfers.upload(moved, device, torch.int32)
        if chunk.dtype.itemsize < 4 and chunk.start not in self._rounding:
            self._rounding[chunk.start] = torch.zeros_like(correction)
        lost, weights = self._rounding.get(chunk.start), chunk.pack()
        total = weights[indices] + transfers.upload(correction[moved] if lost is None else correction[moved] + lost[moved], device)
        weights[indices] = rounded = total.to(chunk.dtype)
        chunk.unpack(weights)
        if lost is not None:
            lost[moved] = transfers.Download(total.sub_(rounded).nan_to_num_(0, 0, 0)).result()
        if mirror is not None:
            mirror[indices] = transfers.upload(base[moved] if lost is None else base[moved] - lost[moved], device)
