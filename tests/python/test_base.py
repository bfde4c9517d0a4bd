"""The C++ kernel and the tensor operations of a merge check each other."""

import copy

import conftest  # noqa: F401, it finds the package
import pytest
import torch
from paceline._state import base, sparse
from paceline._state.tensors import FlatModel
from paceline.errors import Corruption, InvalidArgument
from torch import nn

DEPTH = sparse.MAX_DEPTH


@pytest.fixture(autouse=True)
def small_segments(monkeypatch):
    torch.manual_seed(0)
    monkeypatch.setattr(base, "_SEGMENT", 19 * sparse.LANES * DEPTH)


class Worker:
    def __init__(self, module, form=base._merge_on_host):
        self.model, self.form = FlatModel([copy.deepcopy(module)]), form
        self.base = base.Base(self.model)
        self.base.adopt()

    def weights(self):
        return torch.cat([tensor.detach().float().reshape(-1) for tensor in self.model.tensors()])

    def shared(self):
        return torch.cat(list(self.base.values()))

    def move(self, change):
        self.model.write(self.model.view(self.weights() + change))

    def merge(self, *terms, groups=None, moves_weights=True):
        """A message is its groups and its segments, and a term is a message with its two factors."""
        streams, out = [iter(segments) for (_, segments), *_ in terms], []
        heads = [(message[0], *factors) for message, *factors in terms]
        task = base.MergeTask(DEPTH, heads, groups, lambda index, room: room.copy_(next(streams[index])), out.append)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(base, "_merge_on_host", self.form)
            self.base.merge(task, moves_weights)
        return groups, out


def test_both_forms_give_the_same_bits(monkeypatch):
    monkeypatch.setattr(torch, "get_num_threads", lambda: 2)
    convolution = nn.Conv2d(70, 99, 3).to(memory_format=torch.channels_last)  # A segment ends inside it.
    module = nn.Sequential(
        nn.BatchNorm1d(5), nn.Linear(300, 400), convolution, nn.Linear(99, 99, dtype=torch.bfloat16)
    )
    module.register_buffer("mask", torch.tensor([-torch.inf, -0.0]))
    kernel, tensors, late = Worker(module), Worker(module, base._merge_tensors), Worker(module)
    terms = []
    for groups in (1, 4, 7, 0, 100, DEPTH, 2):
        change, messages = torch.randn(kernel.model.size) ** 3 / 100, []
        for worker in (kernel, tensors):
            worker.move(change)
            messages.append(worker.merge(*terms, groups=groups))
        late.merge(*terms, moves_weights=False)
        assert all(map(torch.equal, messages[0][1], messages[1][1])), groups
        assert (
            kernel.weights().equal(tensors.weights()) and kernel.base.hash() == tensors.base.hash() == late.base.hash()
        )
        foreign = copy.deepcopy(messages[0])
        for segment in foreign[1][1:] if groups else ():
            segment[..., : sparse.LANES].random_(-128, 128)
        terms = [(messages[0], 0.3, -1), (foreign, 0.7, 0)]
    assert late.weights().equal(Worker(module).weights()) and not late.base.equals_model()


@pytest.mark.parametrize("dtype, error", [(torch.float32, 1e-3), (torch.bfloat16, 0.05)])
def test_small_messages_bring_two_workers_to_their_mean(dtype, error):
    module = nn.Linear(120, 127, dtype=dtype)
    workers = [Worker(module), Worker(module)]
    start = workers[0].weights()
    for worker in workers:
        worker.move(torch.randn(len(start)) * 5e-4)  # about one step of bfloat16
    mean = (workers[0].weights() + workers[1].weights()) / 2
    for _ in range(70):
        first, second = (worker.merge(groups=5) for worker in workers)
        workers[0].merge((first, 0.5, -1), (second, 0.5, 0))
        workers[1].merge((first, 0.5, 0), (second, 0.5, -1))
    assert (workers[0].shared() - mean).norm() < 2 * error * (mean - start).norm()
    torch.testing.assert_close(workers[1].weights(), workers[0].shared().to(dtype).float(), rtol=0, atol=1e-5)


def test_two_parameters_on_the_same_memory_move_once():
    worker = Worker(nn.ParameterList(torch.zeros(2, 10).unbind()))
    first, second = worker.model.parameters
    second.data = first.data
    worker.merge(((1, [sparse.encode(torch.ones(20), DEPTH, 1)]), 0.5, 0))
    assert first.tolist() == [0.5] * 10


@pytest.mark.parametrize("form", [base._merge_on_host, base._merge_tensors])
@pytest.mark.parametrize("value", [torch.nan, -torch.inf])
def test_a_message_shows_a_weight_that_is_not_finite(form, value):
    worker = Worker(nn.Linear(100, 100), form)
    worker.model.parameters[0].data[50, 50] = value
    _, (blocks,) = worker.merge(groups=3)
    assert not blocks.view(torch.bfloat16)[..., -1].isfinite().all()


def test_a_resized_tensor_fails_a_merge_and_a_failed_merge_is_never_repeated():
    worker = Worker(nn.Linear(100, 100))
    worker.merge(groups=3)
    worker.model.parameters[0].data = torch.zeros(50, 100)
    for error in (InvalidArgument, Corruption):
        with pytest.raises(error):
            worker.merge(groups=3)
