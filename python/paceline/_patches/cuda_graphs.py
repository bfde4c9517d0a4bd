"""Refuses a script that captures its backward pass or its update in a CUDA graph.

A replay runs no Python. So the run would neither exchange the gradients nor see the update.

`torch.compile(mode="reduce-overhead")` and `make_graphed_callables` still work. Their graphs are nodes of an ordinary
backward pass.
"""

from __future__ import annotations

import functools
from collections.abc import Iterable

import torch
from torch.optim import Optimizer
from torch.optim.optimizer import register_optimizer_step_post_hook

from paceline import _compat
from paceline._patches import backward
from paceline.errors import InvalidArgument

_FIX = (
    "run the step without torch.cuda.graph(). "
    'For CUDA graphs of the model, use torch.compile(model, mode="reduce-overhead")'
)


@functools.cache
def install() -> None:
    """A script may capture its step before it calls `paceline.prepare`, so this covers the whole process."""
    backward.add_check(_check_backward)
    register_optimizer_step_post_hook(lambda optimizer, *_: check_update(optimizer))


def check_update(optimizer: Optimizer) -> None:
    """Raises InvalidArgument if a graph captures this update of parameters."""
    if _compat.is_capturing() and any(_has_parameter(group["params"]) for group in optimizer.param_groups):
        raise InvalidArgument(_cause(f"{type(optimizer).__name__}.step()"), _FIX)


def _check_backward(call: backward.Call) -> None:
    nodes = _compat.graph_nodes(call.roots) if _compat.is_capturing() else ()
    if _has_parameter(getattr(node, "variable", None) for node in nodes):
        raise InvalidArgument(_cause("backward()"), _FIX)


def _has_parameter(tensors: Iterable[object]) -> bool:
    """A script may also optimize an input, such as an adversarial example. The run does not share that."""
    return any(isinstance(tensor, torch.nn.Parameter) for tensor in tensors)


def _cause(call: str) -> str:
    return f"the script captures {call} in a CUDA graph, whose replays the workers cannot share"
