"""Serializes the state of a script's optimizers and schedulers, for other workers and for checkpoints.

The format is safetensors, so loading it runs no code. The bytes come from another machine, and fused optimizers do not
check the shapes of their state: a short tensor makes them write past its end. So `unpack` checks the state first.
"""

from __future__ import annotations

import copy
import json
import sys
from typing import Any

__all__ = ["laid_out_as", "pack", "unpack"]

_JSON = "json"  # This tensor holds all values that are not tensors, as UTF-8.


def pack(optimizers: list[Any], schedules: list[Any]) -> bytes:
    """Returns each optimizer's state for each parameter, and a snapshot of each schedule.

    The result is empty if an optimizer's state holds anything but tensors, numbers and text.
    """
    import safetensors.torch
    import torch

    tensors: dict[str, Any] = {}
    plain: dict[str, Any] = {}
    for index, optimizer in enumerate(optimizers):
        for parameter, state in optimizer.state_dict()["state"].items():
            for key, value in state.items():
                name = f"{index}/{parameter}/{key}"
                if isinstance(value, torch.Tensor) and not value.is_sparse and not value.is_complex():
                    # safetensors refuses tensors that share memory, so each one is copied.
                    tensors[name] = value.detach().to("cpu", copy=True).contiguous()
                elif value is None or isinstance(value, (int, float, str)):
                    plain[name] = value
                else:
                    return b""
    snapshots = [each.snapshot() for each in schedules]
    if not tensors and not plain and not any(snapshots):
        return b""
    text = json.dumps({"plain": plain, "schedules": snapshots})
    tensors[_JSON] = torch.frombuffer(bytearray(text.encode()), dtype=torch.uint8)
    return safetensors.torch.save(tensors)


def unpack(packed: bytes, optimizers: list[Any], schedules: list[Any]) -> None:
    """Loads what `pack` returned. If the state does not fit, this prints a warning and does not load it."""
    import safetensors.torch

    try:
        values = safetensors.torch.load(packed)
        rest = json.loads(values.pop(_JSON).numpy().tobytes())
        states: dict[int, dict[int, dict[str, Any]]] = {index: {} for index in range(len(optimizers))}
        for name, value in (values | rest["plain"]).items():
            index, parameter, key = name.split("/", 2)
            states[int(index)].setdefault(int(parameter), {})[key] = value
        for optimizer, state in zip(optimizers, states.values()):
            _check(optimizer, state)
        for optimizer, state in zip(optimizers, states.values()):
            optimizer.load_state_dict(optimizer.state_dict() | {"state": state})
            for parameter, own in optimizer.state.items():
                own.update({key: laid_out_as(parameter, value) for key, value in own.items()})
    except Exception as problem:  # Foreign bytes can make the parsers raise anything.
        print(f"paceline: the optimizer begins afresh, because the run's state does not fit: {problem}", file=sys.stderr)
        return
    try:
        for schedule, snapshot in zip(schedules, rest["schedules"]):
            schedule.restore(snapshot)
    except Exception as problem:
        print(f"paceline: the scheduler begins afresh, because the run's state does not fit: {problem}", file=sys.stderr)


def laid_out_as(parameter: Any, value: Any) -> Any:
    """Returns a part of the parameter's state with the parameter's strides. Fused optimizers need that for channels_last."""
    import torch

    if not isinstance(value, torch.Tensor) or value.shape != parameter.shape or value.stride() == parameter.stride():
        return value
    return torch.empty_like(parameter, dtype=value.dtype, device=value.device).copy_(value)


def _check(optimizer: Any, state: dict[int, dict[str, Any]]) -> None:
    """Raises ValueError unless the state has the keys, shapes and types that this optimizer would give it."""
    parameters = dict(enumerate((group, each) for group in optimizer.param_groups for each in group["params"]))
    layouts: dict[Any, dict[str, str]] = {}
    for number, received in state.items():
        if number not in parameters:
            raise ValueError(f"the optimizer has no parameter {number}")
        group, parameter = parameters[number]
        kind = id(group), parameter.shape, parameter.dtype
        if kind not in layouts:
            layouts[kind] = _layout_after_a_step(optimizer, group, parameter)
        expected = layouts[kind]
        if missing := expected.keys() - received.keys():
            raise ValueError(f"parameter {number} lacks {', '.join(sorted(missing))}")
        for key, value in received.items():
            found = _describe(value)
            # The trial step may have failed, and some optimizers add keys later. Then a tensor must match its parameter.
            is_free = key == "step" and getattr(value, "ndim", 0) == 0 or not hasattr(value, "shape")
            wanted = expected.get(key, found if is_free else _describe(parameter))
            if found != wanted:
                raise ValueError(f"{key!r} of parameter {number} is {found}, and should be {wanted}")
            if key == "step" and not 0 <= float(value) < 2**63:
                raise ValueError(f"parameter {number} is at step {float(value)}")


def _layout_after_a_step(optimizer: Any, group: dict[str, Any], parameter: Any) -> dict[str, str]:
    """Describes the state that the optimizer keeps for such a parameter. The result is empty if that is unknown.

    An optimizer creates its state in its first step. So a copy of it, without hooks, makes one step on a dummy.
    """
    import torch

    try:
        dummy = torch.ones_like(parameter, requires_grad=True)
        dummy.grad = torch.ones_like(dummy)
        options = copy.deepcopy({key: value for key, value in group.items() if key != "params"})
        trial = object.__new__(type(optimizer))
        torch.optim.Optimizer.__init__(trial, [options | {"params": [dummy]}], dict(optimizer.defaults))
        trial.step()
    except Exception:  # The optimizer needs a closure, sparse gradients or attributes of its own.
        return {}
    return {key: _describe(value) for key, value in trial.state[dummy].items() if value is not None}


def _describe(value: Any) -> str:
    """Names the type and shape. `load_state_dict` converts between floating-point types, so they count as one."""
    import torch

    if isinstance(value, torch.Tensor):
        return f"a {'floating-point' if value.is_floating_point() else value.dtype} tensor of shape {list(value.shape)}"
    return "a number" if isinstance(value, (int, float)) else f"a {type(value).__name__}"
