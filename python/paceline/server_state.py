"""Converts an optimizer's state between PyTorch and the servers, which apply it under `local_steps=1`."""

from __future__ import annotations

import json
import sys
import time
from typing import TYPE_CHECKING, Any

from paceline.optimizer_state import laid_out_as

if TYPE_CHECKING:
    import pathlib
    from collections.abc import Callable

__all__ = ["fetch", "give"]

_KEPT = {"sgd": ["momentum_buffer"], "adam": ["exp_avg", "exp_avg_sq"], "adamw": ["exp_avg", "exp_avg_sq"]}
_PATIENCE = 600.0  # seconds, with a run that answers
_SILENCE = 20.0
_UNREADABLE = (KeyError, OSError, RuntimeError, TypeError, ValueError)  # a file that is damaged or gone


def _names(config: dict[str, Any]) -> list[str]:
    return [] if config.get("momentum") == 0 else _KEPT[config["name"]]


def give(optimizer: Any, tensors: dict[str, Any], configs: list[dict[str, Any]]) -> tuple[Any, list[float]]:
    """Returns the state that the servers begin with: vectors over all tensors, one after the other, and scalars.

    tensors: of the model, by name, in the order of the servers. configs: of each group of the optimizer. Both results
    are empty if the optimizer has made no step.
    """
    import torch

    if not any(optimizer.state.values()):
        return torch.empty(0), []
    owner = {id(each): config for config, group in zip(configs, optimizer.param_groups) for each in group["params"]}
    vectors = [torch.empty(0)]
    for number in range(max(len(_names(config)) for config in configs)):
        for each in tensors.values():
            names = _names(owner[id(each)]) if id(each) in owner else []
            found = optimizer.state.get(each, {}).get(names[number]) if number < len(names) else None
            vectors.append(torch.zeros(each.numel()) if found is None else found.detach().float().cpu().reshape(-1))
    scalars = []
    for config, group in zip(configs, optimizer.param_groups):
        if config["name"] != "sgd":  # steps, and weight decay that is owed
            steps = (float(optimizer.state.get(each, {}).get("step", 0)) for each in group["params"])
            scalars += [max(steps, default=0.0), 0.0]
    return torch.cat(vectors), scalars


def fetch(
    optimizer: Any,
    tensors: dict[str, Any],
    configs: list[dict[str, Any]],
    folder: pathlib.Path,
    version: Callable[[], int],
    save: Callable[[], str | None],
) -> None:
    """Fills `optimizer.state` from a checkpoint that is as new as the model. Says so if there is none.

    folder: of the checkpoints. version: of the model, which may go back. save: asks the run to write one now, and says
    why the last could not be written. None: the run does not answer.
    """
    import torch

    if not any(map(_names, configs)):
        return
    begun = answered = time.monotonic()
    asked, problem = 0.0, ""
    names = list(tensors)
    while (found := _newest(folder, names, version())) is None:
        now = time.monotonic()
        if problem or now - answered > _SILENCE or now - begun > _PATIENCE:
            found = _newest(folder, names, 0)
            why = f"the run cannot write a checkpoint ({problem})" if problem else "the run does not answer"
            state = "is unknown" if found is None else "may be older than the model"
            print(f"paceline: {why}. The optimizer's state {state}", file=sys.stderr)
            break
        if now - asked > 1:
            answer = save()
            problem = answer or "" if asked else ""  # the first answer is of an earlier checkpoint
            answered = answered if answer is None else now
            asked = now
        time.sleep(0.05)  # look again
    if found is None:
        return
    scalars, vectors = found
    if not _fits(scalars, vectors, sum(each.numel() for each in tensors.values()), configs):
        print("paceline: the optimizer's state is unknown, because the run's checkpoint does not fit it", file=sys.stderr)
        return
    begins, begin = {}, 0
    for each in tensors.values():
        begins[id(each)] = begin
        begin += each.numel()
    for config, group in zip(configs, optimizer.param_groups):
        steps = None
        if config["name"] != "sgd":
            steps, scalars = scalars[0], scalars[2:]
        for each in group["params"]:
            if id(each) not in begins:
                continue
            state = optimizer.state[each]
            for name, vector in zip(_names(config), vectors):
                numbers = vector[begins[id(each)] :][: each.numel()]
                state[name] = laid_out_as(each, numbers.reshape(each.shape).to(each.dtype))
            if steps is not None:
                state["step"] = torch.tensor(float(steps))


def _fits(scalars: Any, vectors: list[Any], size: int, configs: list[dict[str, Any]]) -> bool:
    """Says whether the servers' state has the shapes and types that `give` produces for `size` parameters."""
    return (
        len(vectors) == max(len(_names(config)) for config in configs)
        and all(each.shape == (size,) and each.is_floating_point() for each in vectors)
        and isinstance(scalars, list)
        and len(scalars) == 2 * sum(config["name"] != "sgd" for config in configs)
        and all(isinstance(each, (int, float)) for each in scalars)
    )


def _newest(folder: pathlib.Path, names: list[str], version: int) -> tuple[list[float], list[Any]] | None:
    """Returns the optimizer's scalars and vectors from that model's newest checkpoint of at least that version."""
    import safetensors.torch

    found = []
    for path in folder.glob("*.json"):
        try:
            run = json.loads(path.read_text())["run"]
            names_there = [each["name"] for each in run["tensors"]]
            entry = run["version"], path.with_suffix(".state.safetensors"), run["scalars"]
        except _UNREADABLE:
            continue
        if entry[0] >= version and names_there == names:
            found.append(entry)
    for _, path, scalars in sorted(found, reverse=True):
        try:
            tensors = safetensors.torch.load(path.read_bytes())
        except (*_UNREADABLE, safetensors.SafetensorError):
            continue
        vectors = [tensors[name] for name in sorted(tensors) if name.startswith("optimizer.")]
        if vectors:
            return scalars, vectors
    return None
