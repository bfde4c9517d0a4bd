"""Chooses advice that fits the program.

A script that leaves its objects to a framework has no call of `paceline.prepare` to change.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Literal

from paceline._base import environment

Caller = Literal["script", "Accelerate", "Fabric", "Trainer"]

WHOLE_BATCHES = "With --split-batches off, each batch stays whole"
SLICED_BATCHES = "--split-batches on slices the batches anyway, as DDP does, and so changes the training"

# The option with which the user has chosen the parameter server.
SERVER_OPTION = "--code" if environment.settings and environment.settings.code else "--sync"

# Who has given the objects of the present training to the run. Transformers and Lightning both have a Trainer.
caller: Caller = "script"
entry_point = "paceline.prepare()"  # The call through which a script has given them.


def choose(with_prepare: str, under_framework: str) -> str:
    return with_prepare if caller == "script" else under_framework


def declaration() -> str:
    """Says how a script with its own loop declares that it depends on no count of iterations."""
    if caller == "script":
        return f"give {entry_point} depends_on_iteration_count=False"
    setup = "accelerator.prepare()" if caller == "Accelerate" else "Fabric's setup"
    return f"call paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False) after {setup}"


def accumulation() -> str:
    """Says what a script can do if the run does not know that it accumulates gradients."""
    return {
        "script": "give gradient_accumulation_steps to paceline.prepare()",
        "Accelerate": "use Accelerator(gradient_accumulation_steps=N) and accelerator.accumulate()",
        "Fabric": "load the samples of a step as one batch",
        "Trainer": "leave the accumulation to the Trainer",
    }[caller]


def changed_buffer(names: Sequence[str]) -> str:
    """Explains a failed audit in whose forward passes these buffers have changed."""
    more = f" and {len(names) - 1} more" if len(names) > 1 else ""
    return f"A forward pass changes the buffer {names[0]}{more}, and that change may depend on the whole batch"
