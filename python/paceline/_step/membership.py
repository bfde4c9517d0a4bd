"""Describes a script to its run, and enrolls it for each training and each phase."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable

from paceline import _compat
from paceline._agreement import derived, facts, frozen, origin
from paceline._agreement.samples import AUGMENTED
from paceline._base import advice, environment, versions
from paceline._base.backend import Backend, Effect, Enrollment, report_unchecked
from paceline._data.generators import offset_seeds
from paceline._engines.policy_start import refuse_next_phase
from paceline._patches import torchrun
from paceline._state.components import Components
from paceline._state.replica import Replica
from paceline._step import gpu_notes
from paceline._step.setup import Setup
from paceline.errors import InvalidArgument

Connect = Callable[[Setup, Enrollment, Replica], Backend]
_SETTINGS = ("optimizer", "schedule")


def connect(setup: Setup, enrollment: Enrollment, replica: Replica) -> Backend:
    """Joins the run with the back end of the run's engine."""
    if not setup.settings.policy:
        from paceline._engines.lockstep import LockstepBackend

        return LockstepBackend(setup.settings, enrollment, replica)
    from paceline._engines.policy import PolicyBackend

    return PolicyBackend(setup.settings, enrollment, replica)


def _accepts_other_settings(setup: Setup) -> bool:
    """If the machines' settings may differ, each worker must take the replica's.

    So no edit of them can take effect.
    """
    return not set(_SETTINGS).isdisjoint(setup.settings.accepted_topics)


def _to_state(found: list[facts.Fact], setup: Setup) -> list[facts.Fact]:
    """Leaves out the topics in which another machine may differ from the first one.

    Only the first machine's facts may decide a resume. The facts about the data stay as doubtful ones, because the
    verdict must say whose data differs.
    """
    accepted = setup.settings.accepted_topics if setup.settings.is_remote else []
    return [
        dataclasses.replace(fact, is_decisive=False) if fact.topic in accepted else fact
        for fact in found
        if fact.topic == "data" or fact.topic not in accepted
    ]


def _check_partitioned(setup: Setup) -> None:
    if setup.partitioned is None:
        return
    if setup.order is None:
        fix = advice.choose("give its DataLoader to paceline.prepare()", "train on one plain DataLoader of that set")
        raise InvalidArgument("the run does not have the loader of the partitioned data set", fix)
    if setup.has_groups and setup.keeps_batches_whole:
        raise InvalidArgument(
            "a batch of partitioned data has samples of several hosts, so it cannot stay whole",
            "leave out --split-batches off and split_batches=False",
        )


class Membership:
    """Holds the process's one connection, which outlasts its trainings.

    Each training calls `describe` and then `join`.
    """

    def __init__(self, connect: Connect) -> None:
        self._connect = connect
        self._enrolled: tuple[Backend, Replica] | None = None  # The run has this replica until the next phase begins.
        self._facts: list[facts.Fact] = []

    def describe(self, setup: Setup, components: Components, epoch: int) -> Setup:
        """Looks at the script as it would train alone. Returns the setup with the results."""
        _check_partitioned(setup)
        own = origin.describe(components)
        found = facts.collect(components, setup.loader, epoch, setup.optimizer_settings)
        is_fresh = facts.is_fresh(components)
        # An argument may name the script's own checkpoint, or another machine's folder.
        if is_fresh and not setup.settings.is_remote:
            found.append(facts.of_arguments())
        if setup.has_groups and is_fresh and not setup.settings.is_resumed:  # A checkpoint has other buffers.
            found += derived.of_buffers([_compat.unwrap(model) for model in components.models])
        self._facts = _to_state(found, setup)
        is_augmented = any(fact.name.startswith(AUGMENTED) for fact in self._facts)
        settings = {
            topic: {fact.name: fact.value for fact in self._facts if fact.topic == topic} for topic in _SETTINGS
        }
        is_editable = is_fresh and not _accepts_other_settings(setup)
        return dataclasses.replace(
            setup, origin=own, is_augmented=is_augmented, editable_settings=settings if is_editable else None
        )

    def join(self, setup: Setup, replica: Replica) -> Backend:
        """Fixes the order of the data, and enrolls for a training's first phase."""
        if setup.order:
            setup.order.begin(replica.progress.epoch)
            if setup.stream:
                step = replica.progress.step or setup.origin["steps"]
                self._facts += _to_state(facts.of_stream(setup.stream, step), setup)
            if setup.settings.rank:
                offset_seeds(setup.seed_offset)
            setup.order.count_foreign_seeds()  # What was drawn so far does not count.
        warning = setup.compare_with_first_script()
        backend = self.enroll(setup, replica)
        if warning:
            backend.report(Effect.UNCHECKED, "own_checkpoint", warning)
        for package, text in versions.untested.items():
            report_unchecked(backend, f"version_{package}", text)
        if note := versions.torch_note():
            backend.report(Effect.NOTE, "newer_torch", note)
        samples = setup.division.batch_size * setup.division.accumulation
        torchrun.report_batch(backend, samples)
        gpu_notes.report(backend, setup.settings, samples)
        if setup.order and not backend.replicates:
            setup.order.run_seed = setup.settings.seed
        return backend

    def enroll(self, setup: Setup, replica: Replica) -> Backend:
        # Nobody knows how the settings of parameters that the script has added later follow from the first ones.
        is_fixed = setup.phase.growth or _accepts_other_settings(setup)
        stated = [dataclasses.asdict(fact) | ({"is_editable": False} if is_fixed else {}) for fact in self._facts]
        stated += map(dataclasses.asdict, frozen.describe(replica.model.frozen.tensors()))
        profile = {"machine": environment.machine_name(), "facts": stated, "accepted": setup.settings.accepted_topics}
        enrollment = setup.enrollment(profile, replica)
        if self._enrolled:
            backend = self._enrolled[0]
            if not backend.replicates:
                refuse_next_phase()
            backend.begin_phase(enrollment, replica)
        else:
            backend = self._connect(setup, enrollment, replica)
        self._enrolled = backend, replica
        return backend

    def leave(self, has_failed: bool) -> None:
        if self._enrolled:
            backend, replica = self._enrolled
            backend.finish(not has_failed and replica.is_as_trained(), has_failed)
