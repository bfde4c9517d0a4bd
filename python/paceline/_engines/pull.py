"""Copies the servers' weights into a script's model, and takes the checksums that show a later change."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence

import torch
from torch.utils.dlpack import to_dlpack

from paceline import _compat
from paceline._base import saving, transfers
from paceline._state.chunks import Chunk, chunks_of, transfer_dtype
from paceline._state.kernel_pass import KernelPass
from paceline._state.tensors import FlatModel
from paceline._state.values import bits_of
from paceline._worker import Answer, PolicyWorker

_FETCH_TIMEOUT = 600.0  # Seconds for the servers to send their state.


def fetch(worker: PolicyWorker, await_copy: Callable[[], Answer]) -> bool:
    """Asks the servers for their weights and their optimizer's state. Returns False unless `await_copy` gets them."""
    worker.fetch_optimizer()
    deadline, answer = time.monotonic() + _FETCH_TIMEOUT, Answer.WAIT
    while answer is Answer.WAIT and time.monotonic() < deadline:
        saving.publish_wait()
        answer = await_copy()
    return answer is Answer.RETURN


def store(worker: PolicyWorker, model: FlatModel) -> list[int]:
    """Copies the dense tensors into the model. Returns their `checksums`, which the same kernel takes."""
    dense = model.tensors()[: model.dense_count]
    kernel = KernelPass([*dense], model.offsets)
    sums = worker.store(kernel.ready())[model.buffer_count :]
    kernel.write_back()
    _compat.note_writes(dense)

    def stage() -> None:
        for chunk in _other_chunks(model, dense, kernel.others):
            sent = torch.empty(chunk.stop - chunk.start, dtype=torch.float32, device="cpu")
            worker.read(chunk.start, to_dlpack(sent))
            chunk.unpack(transfers.upload(sent, chunk.device, transfer_dtype(chunk.dtype, 1)))

    model.copier.run(stage, map(dense.__getitem__, kernel.others))
    return sums + _other_sums(model, dense, kernel.others)


def checksums(model: FlatModel) -> list[int]:
    """Returns one integer for each dense parameter, and one for each chunk that C++ cannot read."""
    dense = model.tensors()[: model.dense_count]
    kernel = KernelPass([*dense], model.offsets)
    return kernel.ready().checksums()[model.buffer_count :] + _other_sums(model, dense, kernel.others)


def _other_chunks(model: FlatModel, dense: Sequence[torch.Tensor], others: Sequence[int]) -> list[Chunk]:
    return chunks_of([dense[index] for index in others], [model.offsets[index] for index in others])


def _other_sums(model: FlatModel, dense: Sequence[torch.Tensor], others: Sequence[int]) -> list[int]:
    chunks = _other_chunks(model, dense, [index for index in others if index >= model.buffer_count])
    sums = [bits_of(_compat.flatten(chunk.pieces)).sum() for chunk in chunks]
    return [*map(int, transfers.numbers(sums))] if sums else []
