"""Notices a plain loop that has begun from another checkpoint of its own than the run's first script.

The replica brings the weights, but not the loop's variables. `range(first, 90)` would then count other epochs than the
run.
"""

from __future__ import annotations

from paceline import _compat
from paceline._base import advice
from paceline._state.components import Components
from paceline.errors import InvalidArgument


def describe(components: Components) -> dict[str, int]:
    """Returns the traces that a loaded checkpoint leaves: the steps of optimizers and schedulers, and the writes to
    the weights.
    """
    states = [
        state
        for optimizer in components.optimizers
        for state in optimizer.state.values()
        if isinstance(state, dict) and state
    ]
    steps = [int(state.get("step", 1)) for state in states[:1]]
    steps += [int(getattr(scheduler, "last_epoch", 0)) for scheduler in components.schedulers]
    return {
        "steps": max([0, *steps]),
        "writes": sum(_compat.count_writes(model.parameters()) for model in components.models),
    }


def compare(own: dict[str, int], first: object, counts_epochs: bool, is_resumed: bool) -> str:
    """Returns a warning, or an empty text.

    Raises InvalidArgument if a loop that counts its own epochs has begun at another step.
    """
    if not isinstance(first, dict) or own == first:
        return ""
    if counts_epochs and own["steps"] != first.get("steps"):
        fix = advice.choose(
            "after paceline.prepare(), loop over paceline.epochs(first, last) in place of range(first, last), "
            "and read no batch before",
            "give all machines the same checkpoint",
        )
        raise InvalidArgument(
            "this script has not loaded the same checkpoint as the one that began the run, "
            "so their loops would count different epochs",
            f"{fix}. Or use only one of --resume and the script's own newer checkpoint" if is_resumed else fix,
        )
    return (
        "the scripts have not loaded the same checkpoint, so their loops may count differently. "
        "Give it to all machines"
    )
