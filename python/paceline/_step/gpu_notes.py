"""Tells a user with several GPUs what would otherwise go unnoticed."""

from __future__ import annotations

import os

from torch.cuda import is_initialized as is_cuda_initialized

from paceline._base import advice
from paceline._base.backend import Backend, Effect
from paceline._base.environment import Settings


def report(backend: Backend, settings: Settings, samples: int) -> None:
    """`samples` is the size of a step, or 0 if it is unknown."""
    if is_cuda_initialized():
        _report_cores(backend, settings)
        _report_batch(backend, settings, samples)


def _report_cores(backend: Backend, settings: Settings) -> None:
    """By default, Slurm gives a task one core, however many GPUs it has."""
    try:
        # OpenMP may have bound this worker's own thread to one core.
        cores = len(os.sched_getaffinity(settings.agent))
    except OSError:  # A worker in a container cannot see its agent.
        return
    if settings.local == 0 and cores < settings.locals:
        noun = "cores" if cores > 1 else "core"
        text = f"{settings.locals} workers with GPUs share {cores} CPU {noun} on their machine, so the GPUs will wait"
        way_out = f"Under Slurm, add --cpus-per-task={4 * settings.locals}. Under mpirun, add --bind-to none"
        backend.report(Effect.NOTE, "few_cores", f"{text}. {way_out}")


def _report_batch(backend: Backend, settings: Settings, samples: int) -> None:
    """Without Paceline, a framework multiplies the script's batch by the number of GPUs."""
    if samples and settings.rank and advice.caller != "script" and not settings.policy:
        text = f"all GPUs share the batch of one GPU, which has {samples} samples in a step"
        way_out = (
            "To train as with DDP on N GPUs, multiply the script's batch size, such as per_device_train_batch_size, "
            "by N"
        )
        backend.report(Effect.NOTE, "shared_batch", f"{text}. {way_out}")
