"""Refuses a script that captures its backward pass or its update in a CUDA graph.

A replay runs no Python. So the run would neither exchange the gradients nor see the update.

`torch.compile(mode="reduce-overhead")` and `make_graphed_callables` still work. Their graphs are nodes of an ordinary
backward pass.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterable

import torch
from torch.optim import Optimizer
from torch.optim.optimizer import register_optimizer_step_post_hook

from paceline import _compat, _patches
from paceline.errors import InvalidArgument

_FIX = (
    "run the step without torch.cuda.graph(). "
    'For CUDA graphs of the model, use torch.compile(model, mode="reduce-overhead")'
)


@functools.cache
def install() -> None:
    """A script may capture its step before it calls `paceline.prepare`, so this covers the whole process."""

    def backward(original: Callable[..., None], tensors: object, *args: object, **kwargs: object) -> None:
        if _compat.is_capturing() and _has_parameter(_leaves_of(tensors)):
            raise InvalidArgument(_cause("backward()"), _FIX)
        original(tensors, *args, **kwargs)

    _patches.BACKWARD.wrap(torch.autograd, "backward", backward)
    register_optimizer_step_post_hook(lambda optimizer, *_: check_update(optimizer))


def check_update(optimizer: Optimizer) -> None:
    """Raises InvalidArgument if a graph captures this update of parameters."""
    if _compat.is_capturing() and any(_has_parameter(group["params"]) for group in optimizer.param_groups):
        raise InvalidArgument(_cause(f"{type(optimizer).__name__}.step()"), _FIX)


def _leaves_of(losses: object) -> list[object]:
    roots = [getattr(loss, "grad_fn", None) for loss in (losses if isinstance(losses, (list, tuple)) else [losses])]
    return [getattr(node, "variable", None) for node in _compat.graph_nodes(roots)]


def _has_parameter(tensors: Iterable[object]) -> bool:
    """A script may also optimize an input, such as an adversarial example. The run does not share that."""
    return any(isinstance(tensor, torch.nn.Parameter) for tensor in tensors)


def _cause(call: str) -> str:
    return f"the script captures {call} in a CUDA graph, whose replays the workers cannot share"
