"""Finds out whether a script in lockstep could train under a policy.

The run advises that if it cannot divide the script's batch.
"""

from __future__ import annotations

from paceline._base import advice
from paceline._base.backend import Enrollment
from paceline._engines.policy import check_wrappers
from paceline._engines.server_optimizer import ServerOptimizer
from paceline._state.replica import Replica
from paceline.errors import InvalidArgument


def why_no_servers(enrollment: Enrollment, replica: Replica) -> str | None:
    """Returns the text of `Effect.NO_SERVERS`, or None if the servers can run the script.

    Call it after a step. It changes nothing.
    """
    obstacle = _obstacle(enrollment, replica)
    if not obstacle:
        return None
    text = f"ElasticBSP cannot help, because {obstacle}"
    batching = enrollment.batching or {}
    has_shared_samples = batching.get("length") and batching.get("batch_size")
    if has_shared_samples and batching["accumulation"] == 1:
        if how := advice.shared_accumulation():
            text += f". With gradient accumulation, the workers can share the batches of a step: {how}"
    return text


def _obstacle(enrollment: Enrollment, replica: Replica) -> str | None:
    if enrollment.phase.training or enrollment.phase.growth:
        return "the script trains in several phases"
    progress = replica.progress
    try:
        check_wrappers(replica)
        servers = ServerOptimizer(replica.model, replica.optimizers)
        servers.hyperparameters()
        servers.check_update(is_first=progress.calls <= progress.updates)
        if progress.open_steps:
            servers.check_skipped()
    except InvalidArgument as refusal:
        return refusal.what
    return None
