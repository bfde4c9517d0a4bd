"""Stands in for a `PolicyWorker` that has pulled weights."""

import torch
from torch.utils.dlpack import to_dlpack


class FakePull:
    def __init__(self, *shards):
        self._shards = shards

    def store(self, tensors):
        return tensors.scatter([*map(to_dlpack, self._shards)])

    def read(self, offset, out):
        out = torch.from_dlpack(out)
        out.copy_(torch.cat(self._shards)[offset : offset + len(out)])
        return True
