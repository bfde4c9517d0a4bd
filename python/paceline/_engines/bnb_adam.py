"""Reads the Adam optimizers of bitsandbytes, so that the servers' AdamW can stand in for them.

They differ from it only in how they store their moments: in 8 bits, or in paged memory. Those called Adam decouple the
weight decay too.
"""

from __future__ import annotations

from typing import Any

import torch

_STORAGE = ("optim_bits", "min_8bit_size", "block_wise")  # Options that do not change the rule.
_NEUTRAL = {"percentile_clipping": 100}  # Values that switch an option off, where that is not 0.


def is_adam(optimizer: object) -> bool:
    return type(optimizer).__module__ in ("bitsandbytes.optim.adam", "bitsandbytes.optim.adamw")


def other_options(optimizer: Any) -> list[str]:
    """Returns the names of the options that change the update, such as `percentile_clipping` or a learning rate for a
    single parameter.
    """
    optimizer.check_overrides()
    return [
        key
        for row, group in enumerate(optimizer.param_groups)
        for column in range(len(group["params"]))
        for key, value in optimizer.get_config(row, column, group).items()
        if key not in _STORAGE and value != group.get(key, _NEUTRAL.get(key, 0))
    ]


def plain_state(state: dict[str, Any]) -> dict[str, Any]:
    """Returns one parameter's state as `torch.optim.AdamW` keeps it."""
    return state and {"step": state["step"], "exp_avg": _moment(state, 1), "exp_avg_sq": _moment(state, 2)}


def own_state(plain: dict[str, torch.Tensor]) -> dict[str, object]:
    """Undoes `plain_state`. bitsandbytes keeps moments that it loads in 32 bits, also if it would begin with 8."""
    return {"step": round(plain["step"].item()), "state1": plain["exp_avg"], "state2": plain["exp_avg_sq"]}


def _moment(state: dict[str, torch.Tensor], number: int) -> torch.Tensor:
    """In 8 bits, each byte selects an entry of a table. Each block of 2^k bytes has its own scale."""
    stored = state[f"state{number}"].cpu()
    if stored.dtype != torch.uint8:
        return stored
    table, scales = (
        state[f"qmap{number}"].cpu(),
        state[f"absmax{number}" if "absmax1" in state else f"max{number}"].cpu(),
    )
    block = 1 << ((stored.numel() - 1) // len(scales)).bit_length()
    return torch.mul(table[stored.int()], scales.repeat_interleave(block)[: stored.numel()].view(stored.shape))
