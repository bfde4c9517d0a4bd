"""What travels between a script's models and the worker's memory; also of a GPU, where there is one."""

import ctypes
import math

import pytest
import torch
from paceline import exchange, optimizer_state, server_state
from paceline.exchange import Exchange
from paceline.views import Memory

DEVICES = ["cpu", "cuda"] if torch.cuda.is_available() else ["cpu"]


class Library:
    """Stands for libpaceline_worker.so: its memory is in two shards, which cut a tensor."""

    def __init__(self, count):
        self.shards = [torch.zeros(count // 2), torch.zeros(count - count // 2)]

    def paceline_views(self, addresses, counts, _):
        for i, shard in enumerate(self.shards):
            addresses[i], counts[i] = shard.data_ptr(), len(shard)
        return len(self.shards)

    def paceline_copy(self, source, target, count):
        ctypes.memmove(target, source, 4 * count.value)
        return int((ctypes.c_float * count.value).from_address(target.value)[:].count(math.inf) == 0)

    def numbers(self):
        return torch.cat(self.shards)


def join(device, pushes, dtype=torch.float32):
    torch.manual_seed(1)
    layers = [torch.nn.Conv2d(2, 3, 3), torch.nn.BatchNorm2d(3), torch.nn.Flatten(), torch.nn.Linear(12, 5)]
    model = torch.nn.Sequential(*layers).to(device, dtype, memory_format=torch.channels_last)
    exchange = Exchange([model], [torch.optim.SGD(model.parameters(), lr=0.5)], pushes)
    library = Library(sum(torch.Size(each["shape"]).numel() for each in exchange.description))
    return model, exchange, library, Memory(library)


def flat(exchange, tensors):
    return torch.cat([tensors[each["name"]].detach().float().cpu().reshape(-1) for each in exchange.description])


@pytest.mark.parametrize("device", DEVICES)
@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_a_model_travels_and_comes_back(device, dtype):
    model, exchange, library, memory = join(device, pushes=False, dtype=dtype)
    with torch.no_grad():
        exchange.read(memory)
        own = flat(exchange, model.state_dict())
        assert library.numbers().equal(own)
        merged = [each.add_(0.001) for each in library.shards]
        expected = torch.cat(merged)
        versions = {name: each._version for name, each in model.named_parameters()}
        exchange.write(memory)
        assert all(each._version > versions[name] for name, each in model.named_parameters()), "autograd sees it"
        assert flat(exchange, model.state_dict()).equal(expected.to(dtype).float())
        for each in library.shards:
            each.zero_()
        exchange.read(memory)  # also what bf16 has no bits for
        torch.testing.assert_close(library.numbers(), expected, rtol=1e-6, atol=1e-8)


@pytest.mark.parametrize("device", DEVICES)
def test_a_gradient_travels_and_running_statistics_go_by_their_change(device):
    model, exchange, library, memory = join(device, pushes=True)
    before = {name: each.clone() for name, each in model.state_dict().items()}
    model(torch.randn(8, 2, 4, 4, device=device).to(memory_format=torch.channels_last)).sum().backward()
    expected = {name: each.grad for name, each in model.named_parameters()}
    expected |= {name: before[name] - each for name, each in model.named_buffers()}
    with torch.no_grad():
        assert exchange.read_gradient(memory, is_skipped=False) == [0.5]
        assert library.numbers().equal(flat(exchange, expected))
        assert exchange.read_gradient(memory, is_skipped=True) == [0.0]
        assert not library.numbers().any()
        for weight in (model[0].weight, model[0].bias):  # one is as the worker's memory has it
            weight.grad[0] = torch.inf
            assert exchange.read_gradient(memory, is_skipped=False) == []
            weight.grad[0] = 0


@pytest.mark.parametrize("device", DEVICES)
@pytest.mark.parametrize("source", ["a worker", "the servers"])
def test_a_fused_optimizer_goes_on_with_channels_last(monkeypatch, device, source):
    """Its kernel reads a parameter and its state in the order of their memory."""
    torch.manual_seed(1)
    weights = [torch.ones(3, 2, 3, 3, device=device).to(memory_format=torch.channels_last) for _ in range(2)]
    first, second = [torch.optim.Adam([each], lr=0.1, fused=True) for each in weights]
    weights[0].grad = weights[1].grad = torch.randn_like(weights[0])
    first.step()
    weights[1].copy_(weights[0])
    if source == "a worker":
        optimizer_state.unpack(optimizer_state.pack([first], []), [second], [])
    else:
        configs = [{"name": "adam"}]
        vectors, scalars = server_state.give(first, {"weight": weights[0]}, configs)
        monkeypatch.setattr(server_state, "_newest", lambda *_: (scalars, vectors.chunk(2)))
        server_state.fetch(second, {"weight": weights[1]}, configs, None, lambda: 0, None)
        second.load_state_dict(second.state_dict())  # as a script does with its own checkpoint
    first.step()
    second.step()
    assert weights[1].equal(weights[0])


def test_machines_may_wrap_the_model_in_other_ways(monkeypatch):
    """Scripts use DataParallel and torch.compile() where there is a GPU."""
    layers = torch.nn.Sequential(torch.nn.Linear(3, 2), torch.nn.Linear(2, 1))
    layers[1].requires_grad_(False)

    def join(model):
        optimizer = torch.optim.SGD(layers[0].parameters(), lr=1)
        exchange = Exchange([model], [optimizer], pushes=False)
        return exchange.description, exchange.frozen_hash()

    alone = join(layers)
    assert join(torch.nn.DataParallel(layers)) == join(torch.compile(layers)) == alone
    layers[0] = torch.compile(layers[0])
    monkeypatch.setattr(exchange, "_PIECE", 2)
    assert join(layers) == alone


def test_a_damaged_checkpoint_is_passed_over(tmp_path):
    (tmp_path / "foreign.json").write_text("{}")
    (tmp_path / "torn.json").write_text('{"run": {"version": 3, "tensors": [], "scalars": []}}')
    (tmp_path / "torn.state.safetensors").write_bytes(b'\x08' + 7 * b'\0' + b'{"x":{}}')
    assert server_state._newest(tmp_path, [], 0) is None
