"""Makes the CPU round as a GPU does, in the forward and the backward pass. It adds no noise.

Tensor cores take narrow inputs, add their products in float32, and round the result. cuBLAS and cuDNN choose a kernel
by the card and by the shapes, and each kernel adds in its own order. Here the card and the shapes choose where a sum
is split in two.
"""

import zlib

import torch
from torch.utils._python_dispatch import TorchDispatchMode

aten = torch.ops.aten


class RoundingDevice(TorchDispatchMode):
    """Tensors of 16 bits keep their types.

    As in PyTorch's defaults, convolutions round float32 to TF32, and matrix products do not.
    """

    def __init__(self, card=0):
        super().__init__()
        self.card = card

    def __torch_dispatch__(self, operator, _, args=(), kwargs=None):
        if operator in (aten.mm.default, aten.bmm.default) and args[0].dtype.itemsize <= 4:
            return self._product(*args).to(args[0].dtype)
        if operator is aten.addmm.default and not kwargs:
            return (args[0] + self._product(*args[1:])).to(args[0].dtype)
        if operator is aten.convolution.default:
            return self._convolution(*args).to(args[0].dtype)
        if operator is aten.convolution_backward.default:
            results = operator(*map(_narrow, args[:3]), *args[3:])
            return tuple(None if result is None else result.to(args[0].dtype) for result in results)
        return operator(*args, **kwargs or {})

    def _split(self, inputs, terms):
        return 1 + zlib.crc32(repr((self.card, inputs.shape)).encode()) % max(1, terms - 1)

    def _product(self, left, right):
        split, left, right = self._split(left, left.shape[-1]), left.float(), right.float()
        return left[..., :split] @ right[..., :split, :] + left[..., split:] @ right[..., split:, :]

    def _convolution(self, inputs, weight, bias, *options):
        """Needs at least two input channels, in one group."""
        split, inputs, weight = self._split(inputs, inputs.shape[1]), _narrow(inputs), _narrow(weight)
        first = aten.convolution(
            inputs[:, :split], weight[:, :split], None if bias is None else bias.float(), *options
        )
        return first + aten.convolution(inputs[:, split:], weight[:, split:], None, *options)


def _narrow(tensor):
    """Returns float32 with the ten bits of TF32's mantissa."""
    return (
        ((tensor.view(torch.int32) + 0x1000) & ~0x1FFF).view(torch.float32)
        if tensor.dtype == torch.float32
        else tensor.float()
    )
