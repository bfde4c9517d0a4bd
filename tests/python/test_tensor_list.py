"""The kernels that move a script's tensors agree with PyTorch."""

import itertools

import pytest
import torch
from torch.multiprocessing.reductions import StorageWeakRef
from torch.utils.dlpack import to_dlpack

from paceline._worker import TensorList
from paceline.errors import InvalidArgument

TYPES = [torch.float32, torch.float64, torch.bfloat16, torch.float16]
SHAPES = [(), (3, 5), (1025,), (300, 301)]  # The last one has two blocks.


def some_tensors(seed):
    generator = torch.Generator().manual_seed(seed)
    return [torch.randn(shape, generator=generator).to(dtype) for dtype, shape in itertools.product(TYPES, SHAPES)]


def views_of(tensors):
    return TensorList(tensors, [0, *itertools.accumulate(tensor.numel() for tensor in tensors)])


def parts_of(vector, cut):
    return [to_dlpack(vector[:cut]), to_dlpack(vector[cut:])]


@pytest.mark.parametrize("cut", [0, 7, 70_001])
def test_gather_and_scatter_convert_as_pytorch_does(cut):
    tensors, targets = some_tensors(1), some_tensors(2)
    expected = torch.cat([tensor.float().flatten() for tensor in tensors]) * 0.3
    vector = torch.empty_like(expected)
    assert views_of(tensors).gather(parts_of(vector, cut), 0.3) == views_of(tensors).checksums()
    assert torch.equal(vector, expected)

    assert views_of(targets).scatter(parts_of(vector, cut), 1e-4) == views_of(targets).checksums()
    for target, values in zip(targets, (vector * 1e-4).split([tensor.numel() for tensor in tensors])):
        assert torch.equal(target.flatten(), values.to(target.dtype))


@pytest.mark.parametrize("dtype", TYPES)
@pytest.mark.parametrize(
    "edit",
    [torch.Tensor.neg_, lambda values: values.mul_(2), lambda values: values.copy_(values.flip(0))],
    ids=["signs", "exponents", "order"],
)
def test_a_checksum_shows_changes_that_would_cancel_in_a_sum(dtype, edit):
    tensor = torch.randn(1024, generator=torch.Generator().manual_seed(0)).to(dtype)
    before = views_of([tensor]).checksums()
    edit(tensor)
    assert views_of([tensor]).checksums() != before


def test_none_is_zeros_and_other_tensors_are_left_to_the_caller():
    others = [torch.ones(2, 2).t(), torch.ones(4).to_sparse(), torch.ones(4, device="meta"), torch.ones(4).int()]
    views = TensorList([*others, None, torch.nn.Parameter(torch.full((4,), 2.0))], range(0, 28, 4))
    vector = torch.full((24,), 7.0)
    views.gather([to_dlpack(vector)])
    assert views.others == [0, 1, 2, 3]
    assert vector.tolist() == [7] * 16 + [0] * 4 + [2] * 4


def test_the_memory_outlives_an_assignment_to_data():
    tensor = torch.ones(4)
    storage, views = StorageWeakRef(tensor.untyped_storage()), views_of([tensor])
    tensor.data = torch.zeros(4)
    assert not storage.expired()
    del views
    assert storage.expired()


def test_a_tensor_that_has_grown_is_refused():
    with pytest.raises(InvalidArgument, match="size from 4 to 6"):
        TensorList([torch.ones(6), torch.ones(4)], [0, 4, 8])


def test_a_vector_that_is_too_short_is_refused():
    with pytest.raises(ValueError, match="exceeds the vector"):
        views_of([torch.ones(4)]).scatter([to_dlpack(torch.ones(3))])


@pytest.mark.parametrize("dtype", TYPES)
def test_a_tensor_may_begin_at_any_byte(dtype):
    """Transformers maps the weights from their file, whose header has any length. A large copy bypasses the caches."""
    vector = torch.arange(1 << 20).remainder(251).float()
    memory = bytearray(len(vector) * dtype.itemsize + 3)
    tensor = torch.frombuffer(memory, dtype=dtype, offset=3)
    sums, gathered = views_of([tensor]).scatter([to_dlpack(vector)]), torch.empty_like(vector)
    assert views_of([tensor]).gather([to_dlpack(gathered)]) == views_of([tensor]).checksums() == sums
    assert torch.equal(gathered, vector)
