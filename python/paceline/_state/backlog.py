"""Counts the updates that an average lacks under a policy, where other workers make some of the run's steps."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import TypedDict

_MIN_UPDATES = 2  # Steps in a row with an update, after which an average follows the run's steps.


class BacklogState(TypedDict):
    missed: int
    updated_steps: int
    has_gaps: bool


@dataclasses.dataclass
class Backlog:
    """Repeats the script's update for the steps of other workers, as long as the script makes it in each of its own.

    A repeat has the newest weights, and not those of its step. A resumed script can repeat nothing before its first
    update, so the counts are a part of the replica.
    """

    missed: int = 0  # Steps of other workers that still need their update.
    updated_steps: int = 0  # Own steps with an update.
    has_gaps: bool = False  # Whether the script has left out an update since its first one.
    repeat: Callable[[], None] | None = None  # The script's last update inside its loop.

    def catch_up(self) -> None:
        if self.repeat and self.updated_steps >= _MIN_UPDATES and not self.has_gaps:
            for _ in range(self.missed):
                self.repeat()
            self.missed = 0

    def end_step(self, is_updated: bool) -> None:
        if is_updated:
            self.updated_steps += 1
        else:  # Many scripts begin their average after a warm-up.
            self.has_gaps, self.missed = self.updated_steps > 0, 0

    def state_dict(self) -> BacklogState:
        return {"missed": self.missed, "updated_steps": self.updated_steps, "has_gaps": self.has_gaps}

    def load_state_dict(self, received: BacklogState) -> None:
        self.missed, self.updated_steps = int(received["missed"]), int(received["updated_steps"])
        self.has_gaps = bool(received["has_gaps"])
