"""Assembles a replica from the script's objects, and extends it when further parameters train."""

from __future__ import annotations


from paceline._base.backend import Phase
from paceline._engines.tables import find_tables
from paceline._state.components import Components
from paceline._state.edits import Edits
from paceline._state.replica import Progress, Replica, Variables
from paceline._state.schedule_end import ScheduleEnd
from paceline._state.tensors import FlatModel
from paceline._step.setup import Setup
from paceline._step.update_guard import UpdateGuard


def make_replica(
    setup: Setup, components: Components, progress: Progress, guard: UpdateGuard, variables: Variables
) -> Replica:
    """Returns the replica of a training's first phase. It shares `progress` with the cursor."""
    tables = find_tables(components.models, components.optimizers) if setup.settings.policy else set()
    model = FlatModel(
        components.models, components.optimizers, frozen_models=components.frozen_models(), tables=tables
    )
    progress.lacks_checkpoint = setup.lacks_checkpoint
    progress.run_start -= setup.phase.first_step
    schedules = [guard.guard_scheduler(scheduler) for scheduler in components.schedulers]
    return Replica(
        model,
        components.optimizers,
        schedules,
        components.scalers,
        setup.order,
        progress,
        setup.after_refresh,
        components.averages,
        list(components.wrappers.values()),
        Edits(components.optimizers, schedules, setup.editable_settings),
        ScheduleEnd(schedules if setup.ends_with_schedule else (), progress.step),
        variables,
    )


def grow_replica(replica: Replica, components: Components, guard: UpdateGuard, phase: Phase) -> Phase:
    """Adds the parameters that have begun to train, with their optimizers and schedulers. Returns the next phase.

    The workers still exchange all earlier parameters, also those that are frozen now.
    """
    old, progress = replica.model, replica.progress
    components.add_newer()
    guard.guard_optimizers()
    replica.schedules += map(guard.guard_scheduler, components.schedulers[len(replica.schedules) :])
    trained = {*old.parameters, *old.added}
    replica.set_model(FlatModel(components.models, components.optimizers, trained, components.frozen_models()))
    replica.mark_trained()
    growth = phase.growth + len(old.added)
    return phase._replace(growth=growth, step=progress.step - progress.run_start, epoch=progress.epoch)
