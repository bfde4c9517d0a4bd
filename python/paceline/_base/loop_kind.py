"""What the run knows about the variables of a script's own loop (ADR 36)."""

from __future__ import annotations

import enum

from paceline._base.environment import Settings


class LoopKind(str, enum.Enum):
    """Decides which iterations a loop may repeat or miss."""

    COUNTING = "counting"  # It may keep a count that the run cannot see.
    ACCEPTED = "accepted"  # The same, but the user accepts a wrong count.
    REGISTERED = "registered"  # It keeps its variables in `paceline.state()`.
    DECLARED = "declared"  # Nothing depends on its number of iterations.

    @classmethod
    def of(cls, settings: Settings, is_declared: bool, has_variables: bool) -> LoopKind:
        if is_declared:
            return cls.DECLARED
        if "counter" in settings.accepted_topics:
            return cls.ACCEPTED
        return cls.REGISTERED if has_variables else cls.COUNTING

    @property
    def may_count(self) -> bool:
        """Whether a repeated iteration, or a new start of the script, may leave a count wrong."""
        return self in (LoopKind.COUNTING, LoopKind.ACCEPTED)

    @property
    def needs_each_step(self) -> bool:
        """Whether the run must refuse a method under which the main script misses steps."""
        return self in (LoopKind.COUNTING, LoopKind.REGISTERED)
