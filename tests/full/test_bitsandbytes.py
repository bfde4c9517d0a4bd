"""The optimizers of bitsandbytes run on a CPU. Only their paged memory needs a stand-in."""

import bitsandbytes
import conftest  # noqa: F401, it finds the package
import pytest
import torch
from paceline._engines.server_optimizer import ServerOptimizer
from paceline._state import state
from paceline._state.tensors import FlatModel
from paceline._step.updates import local_rate_factor
from paceline.errors import InvalidArgument


def train(optimizer, steps):
    [weight] = optimizer.param_groups[0]["params"]
    weight.data.zero_()
    for step in range(steps):
        weight.grad = (torch.arange(weight.numel()) + step).sin().view_as(weight)
        optimizer.step()
    return weight


@pytest.mark.parametrize("kind", [bitsandbytes.optim.PagedAdamW8bit, bitsandbytes.optim.PagedAdamW32bit])
def test_a_restored_state_stays_in_paged_memory(kind):
    source, joiner, other = (kind([torch.nn.Parameter(torch.zeros(rows, 64))]) for rows in (64, 64, 65))
    pages = []

    def allocate(parameter, dtype):
        pages.append(torch.zeros_like(parameter, dtype=dtype))
        return pages[-1]

    joiner.get_state_buffer = allocate
    for _ in range(2):
        train(source, 3)
        stored = state.unpack(state.pack(source.state_dict()))
        state.load_optimizer(joiner, state.load(stored, joiner.state_dict()))
        assert train(joiner, 2).equal(train(source, 2))
        [own] = joiner.state.values()
        assert [id(own["state1"]), id(own["state2"])] == list(map(id, pages))
    with pytest.raises(ValueError, match="shape"):
        state.load_optimizer(other, state.load(stored))


def test_only_adam_gets_a_larger_rate_in_merges():
    kinds = bitsandbytes.optim.AdamW, bitsandbytes.optim.PagedAdamW8bit, bitsandbytes.optim.Lion
    assert [local_rate_factor(kind([torch.nn.Parameter(torch.zeros(1))]), 1 / 16) for kind in kinds] == [2, 2, 1]


@pytest.mark.parametrize("name", ["Adam8bit", "AdamW8bit", "PagedAdam32bit", "PagedAdamW8bit"])
def test_adamw_stands_in_on_the_servers_and_goes_on_from_the_state(name):
    model, other = (torch.nn.Linear(67, 64, bias=False) for _ in range(2))
    optimizer = getattr(bitsandbytes.optim, name)(model.parameters(), lr=0.01, weight_decay=0.5)
    reference = torch.optim.AdamW(other.parameters(), lr=0.01, weight_decay=0.5)
    assert (train(optimizer, 3) - train(reference, 3)).norm() < 0.03 * other.weight.norm()
    servers, expected = (
        ServerOptimizer(FlatModel([model]), [optimizer]),
        ServerOptimizer(FlatModel([other]), [reference]),
    )
    assert servers.hyperparameters() == expected.hyperparameters() and name in servers.substitution
    (vectors, scalars), (exact, _) = servers.export_state(), expected.export_state()
    assert scalars == [3, 0] and ((vectors - exact).norm(dim=1) < 0.03 * exact.norm(dim=1)).all()


def test_the_servers_refuse_a_rule_for_a_single_parameter(monkeypatch):
    model = torch.nn.Linear(1, 1)
    optimizer = bitsandbytes.optim.AdamW8bit(model.parameters())
    monkeypatch.setattr(
        optimizer.mng, "pid2config", {id(model.weight): {"optim_bits": 32}, id(model.bias): {"lr": 0.5}}
    )
    with pytest.raises(InvalidArgument, match="setting of lr"):
        ServerOptimizer(FlatModel([model]), [optimizer])
