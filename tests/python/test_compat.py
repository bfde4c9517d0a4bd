"""One test for each use of a private name. A new version of PyTorch must pass these first."""

import copy
import datetime
import pickle

import conftest  # noqa: F401, it finds the package
import pytest
import torch
from paceline import _compat, _patches
from torch import nn
from torch.nn.attention import flex_attention as flex
from torch.optim import lr_scheduler
from torch.utils.checkpoint import checkpoint
from torch.utils.data import DataLoader


def test_copies_count_as_writes():
    targets = [torch.zeros(2), torch.zeros(3, dtype=torch.bfloat16)]
    _compat.copy_all(targets, [torch.ones(2), torch.ones(3)])
    assert all(target.all() for target in targets) and _compat.count_writes(targets) == 2


@pytest.mark.parametrize("name", ["_foreach_copy_", "_foreach_norm"])
def test_a_foreach_call_gets_lists_of_one_dtype(monkeypatch, name):
    """Some CUDA builds read or write all tensors of a list with the dtype of the first one."""
    usual, lists = getattr(torch, name), []

    def record(*args, **kwargs):
        lists.extend(argument for argument in args if isinstance(argument, (list, tuple)))
        return usual(*args, **kwargs)

    monkeypatch.setattr(torch, name, record)
    narrow, wide = torch.bfloat16, torch.float32
    targets = [torch.zeros(1, dtype=dtype) for dtype in (narrow, wide, wide, narrow)]
    _compat.copy_all(
        targets, [torch.tensor([value], dtype=dtype) for value, dtype in zip((2, 4, 5, 6), (wide, wide, narrow, wide))]
    )
    assert [target.item() for target in targets] == [2, 4, 5, 6] and _compat.total_norm(targets) == 9
    assert {len({tensor.dtype for tensor in tensors}) for tensors in lists} == {1}


def test_a_callback_waits_for_the_outermost_backward_pass():
    first, last, seen = nn.Linear(2, 2), nn.Linear(2, 2), []
    last.weight.register_post_accumulate_grad_hook(
        lambda _: _compat.after_backward(lambda: seen.append(first.weight.grad is not None))
    )
    checkpoint(last, first(torch.ones(2)), use_reentrant=True).sum().backward()
    assert seen == [True]


def test_wrappers_leave_the_names_of_a_model_alone():
    model = nn.Sequential(nn.BatchNorm3d(2))
    assert _compat.unwrap(nn.DataParallel(torch.compile(model, backend="eager"))) is model
    assert isinstance(model[0], _compat.BatchNorm)
    model[0] = torch.compile(model[0], backend="eager")
    assert [_compat.plain_name(name) for name, _ in model.named_parameters()] == ["0.weight", "0.bias"]


@pytest.mark.filterwarnings("error")
def test_schedulers_accept_a_wrapped_step_and_keep_their_state():
    optimizer, calls = torch.optim.SGD([torch.zeros(1)], 1.0), []
    before = lr_scheduler.StepLR(optimizer, 5)
    _compat.wrap_step(optimizer, lambda step: calls.append("optimizer"))
    chained = lr_scheduler.ChainedScheduler([before, lr_scheduler.StepLR(optimizer, 5)])
    keys = chained.state_dict().keys()
    _patches.OPTIMIZER.override(chained, "step", lambda self: calls.append("scheduler"))
    optimizer.step()
    before.step()
    chained.step()
    assert calls == ["optimizer", "scheduler"] and chained.state_dict().keys() == keys
    assert type(pickle.loads(pickle.dumps(chained))) is type(copy.copy(chained)) is lr_scheduler.ChainedScheduler
    assert _compat.inner_schedulers(chained)[0] is before


def test_a_loader_takes_another_sampler():
    loader = DataLoader(range(9), 2)
    assert [batch.tolist() for batch in _compat.with_sampler(loader, [[7, 3]])] == [[7, 3]] and len(loader) == 5
    assert list(_compat.with_sampler(DataLoader(range(9), None), [4])) == [4]


def test_rendezvous_handlers(monkeypatch):
    monkeypatch.setitem(_compat.rendezvous_handlers(), "env", lambda url, **_: url)
    assert torch.distributed.rendezvous("env://").startswith("env:")


def test_nodes_with_16_bits():
    x = torch.ones(1, requires_grad=True)
    assert _compat.result_types(x.bfloat16().grad_fn) == [torch.bfloat16]


def test_compiling_can_be_switched_off():
    compiled = torch.compile(lambda x: x + 1, backend=lambda *_: pytest.fail("it compiles"))
    with _compat.without_compiling():
        assert compiled(torch.zeros(())) == 1


def test_the_loss_scale_stays_a_tensor():
    scaler = torch.amp.GradScaler("cpu", init_scale=8)
    assert _compat.loss_scale(scaler) == 8 and _compat.loss_scale(torch.amp.GradScaler("cpu", enabled=False)) == 1
    scaler.scale(torch.ones(()))
    assert _compat.loss_scale(scaler).equal(torch.tensor(8.0))


@pytest.mark.parametrize("address", ["127.0.0.1", None])
def test_a_gloo_group_needs_no_default_group(address):
    group = _compat.gloo_group(torch.distributed.HashStore(), 0, 1, address, datetime.timedelta(minutes=1))
    assert group.allreduce([torch.ones(1)]).wait() and not torch.distributed.is_initialized()


@pytest.mark.full
@pytest.mark.filterwarnings("error:flex_attention called without")
def test_flex_attention_finds_a_trained_bias_while_compiling_is_off(monkeypatch):
    monkeypatch.setattr(flex, "_validate_device", lambda *_: None)  # Only its kernels lack a backward pass on the CPU.
    monkeypatch.setattr(flex, "_WARNINGS_SHOWN", set())
    attend = torch.compile(flex.flex_attention, backend=lambda *_: pytest.fail("it compiles"))
    heads, bias = torch.eye(4).view(1, 1, 4, 4), torch.zeros(4, 4, requires_grad=True)
    with _compat.without_compiling():
        attend(heads, heads, heads, lambda score, _, __, i, j: score + bias[i, j]).square().sum().backward()
    assert bias.grad.any() and not flex._WARNINGS_SHOWN
