"""How a script joins the parameter server, and where in the run's stream of batches it begins."""

from __future__ import annotations

import base64
import dataclasses
import io
import json
import zlib
from collections.abc import Callable, Sequence
from functools import partial
from typing import NoReturn

from torch.optim import Optimizer
from torch.utils.dlpack import to_dlpack

from paceline._base import advice, gpu, refusals
from paceline._base.backend import Enrollment
from paceline._base.environment import Settings
from paceline._base.loop_kind import LoopKind
from paceline._data.order import Order
from paceline._engines.main_loop import check_counter
from paceline._engines.server_optimizer import ServerOptimizer
from paceline._engines.update_rules import check_optimizers
from paceline._state import state
from paceline._state.replica import Replica
from paceline._worker import Hyperparameters, PolicyWorker
from paceline.errors import InvalidArgument

_MAX_POSITIONS = 2**24  # core::BatchSplit has the same limit.
_MAX_SHUFFLING = 12000  # Bytes for the states of two generators.
_ENDLESS_EPOCH = 2**40  # Length of the run's epochs if the workers share no loader, or one of unknown length.


def check_script(settings: Settings, enrollment: Enrollment, replica: Replica) -> None:
    """Raises InvalidArgument with all reasons why the servers cannot train this script."""
    checks: list[Callable[[], object]] = [partial(_check_wrappers, replica)]
    if enrollment.is_decoded:
        coded = _check_coded_loader, _check_coded_scaler, _check_coded_tables
        checks += [partial(check, replica) for check in coded]
    checks.append(partial(ServerOptimizer, replica.model, replica.optimizers))
    if enrollment.loop.needs_each_step:
        checks.append(partial(check_counter, settings, has_whole_batches=step_positions(enrollment) == 1))
    refusals.check_all(*checks)


def check_early(settings: Settings, optimizers: Sequence[Optimizer], is_later_training: bool = False) -> None:
    """Refuses at once what the optimizers alone decide, because a script may compute long before its first batch."""
    if not (settings.policy and optimizers):
        return
    if is_later_training:
        refuse_next_phase()
    check_optimizers(optimizers)


def refuse_next_phase() -> NoReturn:
    raise InvalidArgument(
        "the script trains a second time, or trains further parameters, "
        f"but under {advice.SERVER_OPTION} the servers hold one fixed model",
        f"leave {advice.SERVER_OPTION} out, or start a run for each phase",
    )


def _check_wrappers(replica: Replica) -> None:
    if wrappers := replica.unknown_wrappers:
        raise InvalidArgument(
            f"under {advice.SERVER_OPTION} the servers cannot apply the wrapper {type(wrappers[0]).__name__}",
            f"leave out {advice.SERVER_OPTION}",
        )


def _check_coded_loader(replica: Replica) -> None:
    """The servers decode a wrong sum if two workers compute different gradients for one batch."""
    if replica.order is None:
        fix = advice.choose("give the loader to paceline.prepare(), or leave out --code", "leave out --code")
        raise InvalidArgument("a gradient code needs a shared DataLoader", fix)


def _check_coded_scaler(replica: Replica) -> None:
    if replica.scalers:
        raise InvalidArgument(
            "a gradient code cannot use a GradScaler, because the workers' scales differ", "leave out --code"
        )


def _check_coded_tables(replica: Replica) -> None:
    """The coordinator has the same rule, but the script can name the table."""
    if tables := replica.model.names[replica.model.dense_count :]:
        raise InvalidArgument(
            f"a gradient code cannot send the rows of the sparse table {tables[0]}",
            "use --sync bsp or --sync elastic_bsp, or use sparse=False. On partitioned data, frc takes tables too",
        )


def has_groups(enrollment: Enrollment) -> bool:
    return enrollment.data_set is not None and len(enrollment.data_set["sizes"]) > 1


def step_positions(enrollment: Enrollment) -> int:
    """Returns the number of positions that each step has in the run's stream. It is 1 for whole batches."""
    if has_groups(enrollment):  # The partitions divide each step, so the run must never take it for a whole batch.
        return max(2, min(enrollment.global_batch, _MAX_POSITIONS))
    return enrollment.global_batch if 2 * enrollment.min_part <= enrollment.global_batch <= _MAX_POSITIONS else 1


def audits(settings: Settings, enrollment: Enrollment) -> bool:
    """Says whether this worker audits the loss before its first part. It must fit two parts into one pass."""
    if settings.is_main_now or not enrollment.auditing.is_possible or step_positions(enrollment) == 1:
        return False
    if enrollment.auditing.has_sub_batches and enrollment.capacity == enrollment.global_batch:
        return False  # A framework's adapter would divide each pass again.
    return 2 * enrollment.min_part <= min(enrollment.capacity, enrollment.global_batch)


def join(
    settings: Settings, enrollment: Enrollment, replica: Replica, servers: ServerOptimizer, limit: int
) -> PolicyWorker:
    model, progress, positions = replica.model, replica.progress, step_positions(enrollment)
    vectors, scalars = servers.export_state()
    description = dataclasses.asdict(settings) | {
        "tensors": servers.describe(),
        "untrained": model.frozen.hash(),
        "epoch_positions": positions * (enrollment.epoch_steps or _ENDLESS_EPOCH // positions),
        "last_step": limit,  # All workers meet there, even if the schedule turns out to count epochs.
        "data_set": enrollment.data_set,
        "audits": audits(settings, enrollment),
        "reads_ahead": 0 if settings.code or has_groups(enrollment) else enrollment.reads_ahead,
        "start": {
            "step": progress.run_start,
            "epoch": progress.epoch,
            "epoch_step": progress.run_start - progress.epoch_start if enrollment.epoch_steps else 0,
            "batch_size": enrollment.samples or None,
            "batch_positions": positions,
            "least_part": enrollment.min_part,
            "shuffling": _shuffling_text(replica.order),
            "batching": enrollment.batching,
            "may_count": enrollment.auditing.may_count,
            "states": int(enrollment.loop is LoopKind.REGISTERED),
            **({"has_position": True} if replica.order is not None and replica.order.has_position else {}),
        },
        "scalars": scalars,
        "profile": enrollment.profile,
        "device": gpu.describe(model.one_per_device),
        "weight_bytes": enrollment.weight_bytes,
        "training_bytes": 0,  # The servers hold the optimizer's state.
    }
    groups = [Hyperparameters(**config) for config in servers.configs]
    return PolicyWorker.join(json.dumps(description), groups, to_dlpack(vectors))


def _shuffling_text(order: object) -> str:
    """Returns the states from which the script shuffles. Without them, the run's seed decides the order."""
    states = order.shuffling_states() if isinstance(order, Order) else None
    if not states:
        return ""
    file = io.BytesIO()
    state.pack(states, lambda _: file)
    text = base64.b64encode(zlib.compress(file.getvalue())).decode()
    return text if len(text) <= _MAX_SHUFFLING else ""


def adopt_start(text: str, epoch_steps: int, replica: Replica) -> bool:
    """The stream begins where the run's first script began. Returns whether that has moved this script's progress.

    This script may have begun elsewhere, from a file of its own.
    """
    step, epoch, epoch_step = _read_start(text, replica.order)
    progress = replica.progress
    before = progress.run_start, progress.epoch_start, progress.epoch
    progress.run_start = step
    if not epoch_steps:
        knows_own_epoch = progress.epoch_start != 0
        progress.epoch = progress.epoch if knows_own_epoch else epoch
        return before != (step, progress.epoch_start, progress.epoch)
    progress.epoch_start = step - epoch_step + (progress.epoch - epoch) * epoch_steps
    has_moved = before != (step, progress.epoch_start, progress.epoch)
    # Such a script's schedulers have counted the steps of the earlier epochs.
    has_resumed_by_epoch_only = progress.step == step and progress.epoch != epoch
    if has_moved and has_resumed_by_epoch_only:
        progress.step = progress.updates = progress.epoch_start
    return has_moved


def _read_start(text: str, order: object) -> tuple[int, int, int]:
    """Adopts the first script's shuffling. Returns its first step, its epoch, and its step within that epoch."""
    try:
        start = json.loads(text)
        step, epoch, epoch_step = int(start["step"]), int(start["epoch"]), int(start.get("epoch_step", 0))
        if isinstance(order, Order) and start.get("shuffling"):
            packed = io.BytesIO(zlib.decompress(base64.b64decode(start["shuffling"])))
            order.share(epoch, state.load(state.unpack(packed)))
    except Exception:  # Bytes from a peer can make the parsers raise anything.
        raise InvalidArgument(
            f"the run has begun at {text!r:.80}", "use the same script and version of Paceline on all machines"
        ) from None
    return step, epoch, epoch_step
