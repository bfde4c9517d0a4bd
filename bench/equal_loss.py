"""Compares runs that end at different losses. docs/explanation/speedup.md explains the rule."""

from collections.abc import Callable


def equivalent_steps(loss: float, steps: int, loss_alone: Callable[[int], float]) -> float:
    """Returns the budget of steps with which one process ends at `loss`.

    `loss_alone(n)` is the last loss of a complete schedule of n steps. The function tries smaller
    budgets until one ends above `loss`, and interpolates in the logarithm of the budget. A loss
    below that of all `steps` steps counts as `steps`, so luck never raises a speed-up.
    """
    more, lower = steps, loss_alone(steps)
    if loss <= lower * (1 + 1e-4):
        return steps
    for share in (0.75, 0.5, 0.3, 0.15, 0.05):
        fewer = max(1, round(share * steps))
        higher = loss_alone(fewer)
        if loss <= higher:
            return float(more * (fewer / more) ** ((loss - lower) / (higher - lower)))
        more, lower = fewer, higher
    return 0.0
