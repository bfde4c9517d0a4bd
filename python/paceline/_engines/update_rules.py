"""Finds the servers' update rule for a script's optimizer. paceline/optim/traits.cc has the table of the rules."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

import torch
from torch.optim import Optimizer

from paceline._base import advice
from paceline._engines import bnb_adam
from paceline._worker import UpdateRule, update_rules
from paceline.errors import InvalidArgument

RULES = {rule.name: rule for rule in update_rules()}
_BY_CLASS = {getattr(torch.optim, rule.torch_class): rule for rule in RULES.values()}
_HOOKS = Optimizer.profile_hook_step(lambda: None).__code__  # PyTorch puts it around the `step` of each class.


def rule_of(optimizer: Optimizer) -> UpdateRule | None:
    if low_bit_library(optimizer):
        return RULES["adamw" if getattr(optimizer, "is_adamw", True) else "adam"]
    kind = type(optimizer)
    base = _base_of(kind)
    return _BY_CLASS[base] if base and _update_code(kind) == _update_code(base) else None


def low_bit_library(optimizer: Optimizer) -> str:
    """Names the library of an Adam that differs from the servers' only in how it stores its state."""
    if bnb_adam.is_adam(optimizer):
        return "bitsandbytes"
    is_of_torchao = type(optimizer).__module__.startswith("torchao.") and hasattr(optimizer, "is_adamw")
    return "torchao" if is_of_torchao else ""


def check_optimizers(optimizers: Iterable[Optimizer]) -> None:
    """Raises InvalidArgument if the servers have no rule for one of them."""
    for optimizer in optimizers:
        for group in optimizer.param_groups:
            options_of(optimizer, group)


def options_of(optimizer: Optimizer, group: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the name of the group's rule and its options, with the keys of `[optimizer]`."""
    rule = rule_of(optimizer)
    if rule is None:
        base = _base_of(type(optimizer))
        raise _refusal(type(optimizer).__name__ + (f", which changes the step of {base.__name__}" if base else ""))
    if unknown := next(filter(group.get, ("dampening", "maximize")), None):
        raise _refusal(f"{type(optimizer).__name__} with {unknown}")
    # Where AdamW is a subclass of Adam, only this option tells them apart.
    if isinstance(optimizer, torch.optim.Adam) and "decoupled_weight_decay" in optimizer.defaults:
        rule = RULES["adamw" if group["decoupled_weight_decay"] else "adam"]
    values = {
        **group,
        **dict(zip(("beta1", "beta2"), group.get("betas", ()))),
        "nesterov": group.get("nesterov") and group.get("momentum"),
        # PyTorch ignores a group's own value.
        "initial_accumulator_value": optimizer.defaults.get("initial_accumulator_value"),
    }
    return {"name": rule.name} | {key: type(unset)(values.get(key, unset)) for key, unset in rule.defaults.items()}


def _base_of(kind: type[Optimizer]) -> type[Optimizer] | None:
    return next((base for base in kind.__mro__ if base in _BY_CLASS), None)


def _update_code(kind: type[Optimizer]) -> tuple[object, object]:
    """Returns the methods that compute an update. Most of PyTorch's steps take their gradients from `_init_group`."""
    step: Any = kind.step
    while getattr(step, "__code__", None) is _HOOKS:
        step = step.__wrapped__
    return step, getattr(kind, "_init_group", None)


def _refusal(kind: str) -> InvalidArgument:
    known = ", ".join(rule.torch_class for rule in RULES.values())
    return InvalidArgument(
        f"under {advice.SERVER_OPTION} the servers apply {known}, and not {kind}",
        f"leave out {advice.SERVER_OPTION}: by default the workers run the script's own optimizer, "
        "and so they do with --merge, which suits slow links",
    )
