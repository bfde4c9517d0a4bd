"""Makes a PyTorch script a worker of a run.

`paceline run -np 4 train.py` starts the script four times. `prepare()` makes each of them a worker: they
share the batches of the loader, and now and then merge their models. Without `paceline run` the same
script trains alone, as if the line were not there.

The script keeps its loop, its optimizer and its model object. In a run, Paceline changes these things:

- Importing the package seeds the global generators of Python, NumPy and PyTorch.
- `prepare` replaces the loader's sampler, and gives the loader and the schedulers subclasses of their own classes.
- It registers hooks on the optimizer's steps. A merge happens in such a hook, or when the script asks for a batch.
- The first batch installs an exit handler, and handlers for SIGTERM and SIGUSR1 unless the script has its own.
"""

from __future__ import annotations

import contextlib
import json
import os
import pathlib
import time
from typing import TYPE_CHECKING, Any

from paceline.connection import Run, ask_for_status
from paceline.errors import InvalidArgument, Unavailable
from paceline.generators import seed_generators
from paceline.schedules import follow_all_workers
from paceline.worker import Worker

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

__all__ = ["Optimizer", "Sampler", "epochs", "is_main", "prepare", "rank", "save", "size", "status", "steps"]


def _taken_from_environment() -> Run | None:
    """Reads what `paceline run` has passed. It removes the variable, so that child processes do not act as workers."""
    given = json.loads(os.environ.pop("PACELINE_WORKER", "null"))
    return Run(given["from_launcher"], given["to_launcher"], *(given[name] for name in Run._fields[2:])) if given else None


_run = _taken_from_environment()
if _run:  # what a script draws before `prepare`, as the samples that it tests with, is the same for all workers
    seed_generators(_run.seed)
_worker: Worker | None = None
_size, _asked = _run.size if _run else 1, -1.0
_steps_alone = 0  # without a run
_counter: Any = None  # a hook
_MAX_BATCHES = 10**7  # in an epoch that the workers share: its order is a list in memory


def in_run() -> bool:
    """Says whether `paceline run` or `paceline join` has started this process."""
    return _run is not None


def rank() -> int:
    """Returns this worker's number, from 0."""
    return _run.rank if _run else 0


def size() -> int:
    """Returns how many workers there are now. It asks the run once a second at most."""
    global _size, _asked
    if _run and time.monotonic() > _asked + 1:
        with contextlib.suppress(Unavailable):
            there = sum(worker["state"] != "out" for worker in status()["workers"])
            _size = there or _run.size  # nobody is in before training begins
        _asked = time.monotonic()
    return _size


def is_main() -> bool:
    """Says whether this worker is the one that prints, validates and saves.

    It is false while the worker passes through epochs that the others have trained, because it would save today's model as an old one.
    """
    return rank() == 0 and not (_worker and _worker.is_behind)


def steps() -> int:
    """Returns about how many batches all workers together have trained. Use it for your own schedules and limits.

    It may jump over a number, so compare with `>=` and not with `==`.
    """
    return _worker.begun() if _worker else _steps_alone


def plan_steps(first: int, last: int, first_epoch: int = 0) -> None:
    """A trainer says, before its first batch, at which step it begins and at which it ends.

    `last` is 0 if the trainer does not know its last step.
    """
    worker = current_worker()
    worker.first_step, worker.max_steps, worker.first_epoch = first, last, first_epoch


def is_done() -> bool:
    """Says whether the steps of `plan_steps` are trained, and merged into this worker's model."""
    return _worker is not None and _worker.is_done


def first_step() -> int:
    """Returns the step at which the run's first script began, as it told `plan_steps`."""
    return _worker.first_step if _worker else 0


def epochs(*bounds: int) -> Iterator[int]:
    """Yields the epochs that are still to be trained. Use it in your loop instead of `range(90)` or `range(3, 90)`.

    A machine that joins late begins with the epoch that the others are in. With `range` it passes through
    the earlier ones too, sees one batch in each, which changes nothing, and validates. Give your scheduler to `prepare`, so that it
    comes along.

    Examples
    --------
    >>> list(epochs(3)), list(epochs(2, 4))
    ([0, 1, 2], [2, 3])
    """
    first, count = (0, *bounds) if len(bounds) == 1 else bounds
    epoch = first
    while epoch < count:
        if _worker:
            if not _worker.has_joined:
                _worker.first_epoch = first
            epoch = first + _worker.enter_epoch(epoch - first)
            if epoch >= count:
                return
        yield epoch
        epoch += 1


def save(obj: Any, path: str | os.PathLike[str]) -> None:
    """Calls `torch.save` on the main worker only. The file is written whole or not at all.

    Raises
    ------
    OSError
        The file cannot be written.
    """
    if not is_main():
        return
    import torch

    target = pathlib.Path(path)
    part = target.with_name(target.name + ".part")
    torch.save(obj, part)
    part.replace(target)


def prepare(
    *objects: Any,
    local_steps: int | str | None = None,
    sync: str | None = None,
    after_refresh: Callable[[], object] | None = None,
    _trainer_window: int = 0,
    _adds: bool = False,
) -> Any:
    """Makes this script a worker of the run. Call it once, before the training loop.

    Parameters
    ----------
    *objects
        The model (or several), the `DataLoader` of the training set, and the optimizer and the
        learning-rate scheduler, in any order. Of several loaders only the first is shared between
        the workers: the others, for validation, stay whole.

        A script that draws its own data gives no loader. Then each worker trains on what it draws,
        and each step of the optimizer counts as a batch. Of several, give the one last that steps last.
        The global generators of PyTorch, NumPy and Python differ between the workers from here on.
    local_steps
        Batches that a worker trains between two merges, or `"auto"`. 1: each gradient is pushed, and the first
        machine applies it. As `paceline run` says, if not given.
    sync
        The policy, as `paceline policies` spells it: `"bsp"`. As `paceline run` says, if not given.
    after_refresh
        Called under `torch.no_grad()` each time the run has written its weights into your model: to clip them, say.
        With `local_steps=1` it changes only this worker's copy. Without `paceline run` it is never called.

    Returns
    -------
    The same objects in the same order; a single one by itself.

    Raises
    ------
    InvalidArgument
        The model or the loader is missing, the loader cannot be shared, or local_steps is no number of steps.

    Examples
    --------
    >>> import torch
    >>> model = torch.nn.Linear(4, 1)
    >>> optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    >>> loader = torch.utils.data.DataLoader(torch.randn(32, 4), batch_size=8)
    >>> model, optimizer, loader = prepare(model, optimizer, loader)
    """
    global _steps_alone
    if local_steps not in (None, "auto") and not (isinstance(local_steps, int) and local_steps > 0):
        raise InvalidArgument(f"local_steps is {local_steps!r}", 'give a whole number from 1 on, or "auto"')
    if _run:
        worker = current_worker()
        worker.ask_for(0 if local_steps == "auto" else local_steps, sync)
        worker.after_refresh = after_refresh or worker.after_refresh
        models, loaders, optimizers, schedulers = _sort(objects)
        if (worker.models and not _adds) or worker.has_joined:
            raise InvalidArgument("paceline.prepare() was called before", "call it once, with everything")
        if not models or not (loaders or optimizers):
            missing = "model" if not models else "DataLoader and no optimizer"
            raise InvalidArgument(
                f"paceline.prepare() got no {missing}",
                "write model, optimizer, loader = paceline.prepare(model, optimizer, loader)",
            )
        worker.models += [each for each in models if each not in worker.models]
        worker.optimizers += optimizers
        if loaders and can_share(loaders[0]):
            has_loop = any(loaders[0] is each for each in objects)
            worker.share(loaders[0], max(1, _trainer_window), has_loop)
            worker.never_empty = _trainer_window > 0  # a Trainer takes an empty epoch for the end of all data
        elif not optimizers:
            raise InvalidArgument(
                "the loader reads data without an end, which cannot be shared between workers",
                "give the optimizer to paceline.prepare() too",
            )
        if (worker.pushes or not worker.has_loop) and not optimizers:
            raise InvalidArgument(
                "with local_steps=1, or a loader inside another one, paceline.prepare() needs the optimizer",
                "write model, optimizer, loader = paceline.prepare(model, optimizer, loader)",
            )
        if worker.pushes or not worker.has_loop:
            worker.follow(optimizers[-1])
        for scheduler in schedulers:
            follow_all_workers(scheduler, worker)
    else:
        _steps_alone = 0
        for each in objects:
            optimizer = getattr(each, "optimizer", each)
            if hasattr(optimizer, "register_step_post_hook"):
                _count_steps_of(optimizer)
    return objects[0] if len(objects) == 1 else objects


def _sort(objects: tuple[Any, ...]) -> tuple[list[Any], list[Any], list[Any], list[Any]]:
    """Sorts the objects into models, loaders, optimizers and schedulers, and removes other packages' wrappers."""
    import torch
    from torch.optim.lr_scheduler import LRScheduler, ReduceLROnPlateau
    from torch.utils.data import DataLoader

    models, loaders, optimizers, schedulers = found = [], [], [], []
    for each in objects:
        if isinstance(each, torch.nn.Module):
            models.append(each)
        elif isinstance(each, DataLoader) or isinstance(getattr(each, "loader", None), DataLoader):
            loaders.append(each if isinstance(each, DataLoader) else each.loader)
        elif isinstance(each, torch.optim.Optimizer):
            optimizers.append(getattr(each, "optimizer", each))
        elif isinstance(getattr(each, "scheduler", each), (LRScheduler, ReduceLROnPlateau)):
            schedulers.append(getattr(each, "scheduler", each))
        else:
            raise InvalidArgument(
                f"paceline.prepare() cannot use a {type(each).__name__}",
                "leave it out; of a loader, give the DataLoader inside",
            )
    return found


def can_share(loader: Any) -> bool:
    """Says whether the workers can share the batches of this loader. If not, each one reads its own."""
    from torch.utils.data import DataLoader, IterableDataset

    if not isinstance(loader, DataLoader) or isinstance(loader.dataset, IterableDataset):
        return False
    with contextlib.suppress(TypeError):  # whoever shares it says what is missing
        return len(loader) <= _MAX_BATCHES
    return True


def _count_steps_of(optimizer: Any) -> None:
    """Counts the steps of this optimizer instead of an earlier one, as a run does."""
    global _counter

    def count(*_: Any) -> None:
        global _steps_alone
        _steps_alone += 1

    if _counter:
        _counter.remove()
    _counter = optimizer.register_step_post_hook(count)


def current_worker() -> Worker:
    """Returns this process's worker. Call it only in a run."""
    global _worker
    if _worker is None:
        assert _run is not None
        _worker = Worker(_run)
        if _run.rank > 0:  # so that dropout, and data that the script draws itself, differ
            seed_generators(_run.rank, is_relative=True)
    return _worker


def Optimizer(optimizer: Any, model: Any = None) -> Any:  # noqa: N802, it stands where one is made
    """Adds one optimizer and its model to the run.

    Use it instead of `prepare` if the script creates its optimizer inside another object. Call it for each optimizer.

    Parameters
    ----------
    optimizer
        Any optimizer of PyTorch.
    model
        The model that it trains. Without it, workers match parameters by their order, and do not merge running statistics.

    Returns
    -------
    The same optimizer.

    Raises
    ------
    InvalidArgument
        Training has begun already.

    Examples
    --------
    >>> import torch
    >>> model = torch.nn.Linear(4, 1)
    >>> optimizer = Optimizer(torch.optim.SGD(model.parameters(), lr=0.1), model)
    """
    if _run:
        import torch

        own = [each for group in optimizer.param_groups for each in group["params"]]
        prepare(torch.nn.ParameterList(own) if model is None else model, optimizer, _adds=True)
    else:
        _count_steps_of(optimizer)
    return optimizer


def Sampler(  # noqa: N802, as Optimizer
    data: Any, batch_size: int = 1, shuffle: bool = True, num_workers: int = 0
) -> Any:
    """Shares the batches of a data set or a loader between the workers.

    Use it with `Optimizer` instead of `prepare` if the script loads its data inside another object.

    Parameters
    ----------
    data
        A `DataLoader`: the workers share its batches, and it is returned. Or a data set of `n` samples:
        then a batch sampler is returned, for `DataLoader(data, batch_sampler=...)`.
    batch_size
        Samples in a batch of that sampler; the last one may have fewer.
    shuffle
        Whether that sampler draws another order for each epoch.
    num_workers
        The `num_workers` of the `DataLoader` that gets that sampler. Its processes read batches ahead.

    Returns
    -------
    The same loader, or a batch sampler for the data set.

    Raises
    ------
    InvalidArgument
        The loader's sampler does not say how many batches an epoch has.

    Examples
    --------
    >>> import torch
    >>> data = torch.randn(32, 4)
    >>> loader = torch.utils.data.DataLoader(data, batch_sampler=Sampler(data, batch_size=8))
    >>> len(loader)
    4
    """
    import torch.utils.data as torch_data

    if isinstance(data, torch_data.DataLoader):
        if _run and can_share(data):
            current_worker().share(data, has_loop=False)
        return data
    order = torch_data.RandomSampler(data) if shuffle else torch_data.SequentialSampler(data)
    batches = torch_data.BatchSampler(order, batch_size, drop_last=False)
    return current_worker().share_sampler(batches, 2 * num_workers + 1) if _run else batches


def status() -> dict[str, Any]:
    """Returns what `paceline status --json` prints. The result is empty without a run.

    Raises
    ------
    Unavailable
        The run does not answer.
    """
    return ask_for_status(_run.folder) if _run else {}
