"""Describes a script to its run, and enrolls it for each training and each phase."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from typing import Any

from paceline._agreement import facts, origin
from paceline._agreement.samples import AUGMENTED
from paceline._base import versions
from paceline._base.backend import Backend, Effect, Enrollment, report_unchecked
from paceline._data.generators import offset_seeds
from paceline._patches import torchrun
from paceline._state.components import Components
from paceline._state.replica import Replica
from paceline._step.setup import Setup

Connect = Callable[[Setup, Enrollment, Replica], Backend]


def connect(setup: Setup, enrollment: Enrollment, replica: Replica) -> Backend:
    """Joins the run with the back end of the run's engine."""
    if not setup.settings.policy:
        from paceline._engines.lockstep import LockstepBackend

        return LockstepBackend(setup.settings, enrollment, replica)
    from paceline._engines.policy import PolicyBackend

    return PolicyBackend(setup.settings, enrollment, replica)


class Membership:
    """Holds the process's one connection, which outlasts its trainings. Each training calls `describe` and then `join`."""

    def __init__(self, connect: Connect) -> None:
        self._connect = connect
        self._enrolled: tuple[Backend, Replica] | None = None  # The run has this replica until the next phase begins.
        self._profile: dict[str, Any] = {}

    def describe(self, setup: Setup, components: Components, epoch: int) -> Setup:
        """Looks at the script as it would train alone. Returns the setup with the findings."""
        own = origin.describe(components)
        accepted = setup.settings.accept_difference.split(",")
        self._profile = facts.collect(components, setup.loader, epoch, setup.optimizer_settings, accepted)
        is_augmented = any(fact["name"].startswith(AUGMENTED) for fact in self._profile["facts"])
        return dataclasses.replace(setup, origin=own, is_augmented=is_augmented)

    def join(self, setup: Setup, replica: Replica) -> Backend:
        """Fixes the order of the data, and enrolls for a training's first phase."""
        if setup.order:
            setup.order.begin(replica.progress.epoch)
            if setup.stream and "data" not in self._profile["accepted"]:
                self._profile["facts"] += facts.of_stream(setup.stream)
            if setup.settings.rank:
                offset_seeds(setup.seed_offset)
            setup.order.count_foreign_seeds()  # What was drawn so far does not count.
        warning = setup.compare_with_first_script()
        backend = self.enroll(setup, replica)
        if warning:
            backend.report(Effect.UNCHECKED, "own_checkpoint", warning)
        for package, text in versions.untested.items():
            report_unchecked(backend, f"version_{package}", text)
        torchrun.report_batch(backend, setup.division.batch_size * setup.division.accumulation)
        if setup.order and not backend.replicates:
            setup.order.run_seed = setup.settings.seed
        return backend

    def enroll(self, setup: Setup, replica: Replica) -> Backend:
        enrollment = setup.enrollment(self._profile, replica)
        if self._enrolled:
            (backend := self._enrolled[0]).begin_phase(enrollment, replica)
        else:
            backend = self._connect(setup, enrollment, replica)
        self._enrolled = backend, replica
        return backend

    def leave(self, has_failed: bool) -> None:
        if self._enrolled:
            backend, replica = self._enrolled
            backend.finish(not has_failed and replica.is_as_trained(), has_failed)
