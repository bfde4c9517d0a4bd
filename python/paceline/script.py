"""Makes a PyTorch script a worker of a run.

`paceline run -np 4 train.py` starts the script four times, and `prepare()` makes each of them a worker. The workers
divide each batch by their speeds, so the run trains what the script would train alone. Without `paceline run` the
script trains alone, as if the line were not there.

The script keeps its loop and its objects. The loader yields this worker's part of each batch, and with synchronous
steps `.grad` has the mean of all workers after `backward()`. `optimizer.step()` and `scheduler.step()` do nothing on
batches that must not count. docs/reference/contract.md says what else a script may rely on.
"""

# To follow a step, read `prepare` and go on in `_interface/own_loop.py`. python/README.md has the whole path.

from __future__ import annotations

import os
import pathlib
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Literal, SupportsFloat, TypeVar

import torch

from paceline._adapters import trackers
from paceline._adapters.loops import OwnDataLoop
from paceline._adapters.windows import MicroBatchLoop
from paceline._agreement import data_set
from paceline._base import advice, environment, saved_files, saved_folders, saving, versions
from paceline._base.arguments import checked_count
from paceline._base.environment import in_run
from paceline._data.partitions import checked_partitions, concatenation
from paceline._data.stream import is_reading
from paceline._data.totals import add, measure
from paceline._interface.arguments import Arguments, check_options
from paceline._interface.counts import steps_in_run
from paceline._interface.own_loop import script as _script
from paceline._state.tensors import parameters_of
from paceline._state.variables import State
from paceline._step import resume, telemetry
from paceline._step.session import current, shared_files
from paceline.errors import InvalidArgument

OptimizerT = TypeVar("OptimizerT", bound=torch.optim.Optimizer)


# ---- before the loop ----


def partitioned(data: Any, totals: Callable[[Any], Mapping[Any, Any]] | None = None) -> Any:
    """Makes this host's data a part of the run's training set. No sample leaves the host.

    The call waits until the hosts that start the run have stated the sizes of their data. Give the result to the
    training `DataLoader`, or to a `Trainer`. The run then trains each sample of each host once in an epoch, and the
    script's batch size is that of all hosts together. The run needs `--sync bsp` or `--code frc:s=S`.
    docs/how-to/private-data.md is the guide.

    Parameters
    ----------
    data
        A map-style data set, which belongs to this host alone. Or a dict of such data sets, by their names.
        Partitions with the same name on several hosts are copies, and count once.
    totals
        A function that gets one partition, and returns a dictionary of numbers or tensors, such as its class counts.
        The result's attribute `totals` has their sums over all partitions of all hosts, sorted by key. A missing key
        counts as 0. The keys are strings or integers, and the limit is 16,384 values. All hosts learn these sums.

    Returns
    -------
    Dataset
        A map-style data set with the length of the whole set, in the order of the partitions' names. It can read only
        this host's samples. It keeps the attributes `classes`, `class_to_idx`, `column_names` and `features`.
        Without a run, it is the concatenation of `data`, in the given order.

    Raises
    ------
    InvalidArgument
        A partition is empty or a stream, or differs in size from its copy. The run has begun without a partition of
        this name, or its method needs all data on each host.

    Examples
    --------
    >>> train_set = partitioned({"north": torch.zeros(30, 4), "south": torch.ones(10, 4)})
    >>> len(train_set)
    40
    >>> partitioned({"north": [1, 2], "south": [4]}, totals=lambda own: {"sum": sum(own)}).totals
    {'sum': 7}
    """
    if type(data).__name__.endswith("DatasetDict"):
        raise InvalidArgument(
            "paceline.partitioned() would train on all splits of a DatasetDict", 'give data["train"]'
        )
    is_private = not isinstance(data, Mapping)
    own = checked_partitions({environment.machine_name(): data} if is_private else data)
    if not in_run():
        if totals:
            return concatenation(own, add(measure(totals, own).values()))
        return data if is_private else concatenation(own)
    session = current()
    earlier = session.setup.partitioned
    if earlier is None and (session.has_joined or session.setup.order):
        raise InvalidArgument("paceline.partitioned() was called too late", "call it before you create the loader")
    dataset = data_set.agree(session.settings, own, is_private, earlier, totals)
    if earlier is None:
        session.configure(partitioned=dataset)
    return dataset


def prepare(
    *objects: Any,
    split_batches: bool | None = None,
    gradient_accumulation_steps: int | None = None,
    loss_reduction: Literal["mean", "sum"] = "mean",
    depends_on_iteration_count: bool = True,
    after_refresh: Callable[[], object] | None = None,
) -> Any:
    """Makes this script a worker of the run.

    Call it before the training loop, and again for each fold or other training. After `paceline run --resume`, the
    model has the checkpoint's weights when it returns. So copy a frozen reference model before this call.

    Parameters
    ----------
    *objects
        The model (or several), the training batches, the optimizers, the learning-rate schedulers and the
        `GradScaler`, in any order. Of several loaders only the first is shared between the workers. The others stay
        whole.

        The batches come from a `DataLoader`, or from any other iterable or generator. Every worker reads all of such
        an iterable, and gets its rows of each batch. Take them from the object that this call returns.

        A script that draws its own data gives no loader, and asks `batch_size` for its part. If it has several
        optimizers, list them in the order of their steps. The global generators of PyTorch, NumPy and Python differ
        between its workers from here on.

        Pass a `transformers.Trainer` as the only object. The notes say what happens then.
    split_batches
        True: the workers divide each batch. False: each batch stays whole, so lockstep needs gradient accumulation to
        share a step. The default is that of `paceline run`.
    gradient_accumulation_steps
        The batches between two optimizer steps of your loop. Gradients are then sent once for each step, and not for
        each batch. See also `should_step`.
    loss_reduction
        Whether your loss is the `"mean"` or the `"sum"` over the samples of a batch. For a mean over tokens, see
        `weight`.
    depends_on_iteration_count
        False declares that your training depends on no count of iterations, such as `step += 1`, the index of
        `enumerate` or the patience of early stopping. A count for printing does no harm. The run may then repeat an
        iteration. A policy with whole batches needs the declaration. So does `--resume`, unless you call `state`.
        False also declares that you give any averaged weights to `register_average`.
    after_refresh
        Paceline calls it under `torch.no_grad()` each time the run has written weights into your model, for example to
        clip them. Under `--sync` it may only read them.

    Returns
    -------
    tuple or object
        The same objects in the same order, or a single one by itself. An iterable that is no loader gets a stand-in.

    Raises
    ------
    InvalidArgument
        The model is missing, both the loader and the optimizer are missing, or an option does not fit the run.
        A `Trainer` uses `auto_find_batch_size`, DeepSpeed or FSDP.

    Notes
    -----
    These notes hold for a `transformers.Trainer`.

    The workers divide the micro-batches of each optimizer step, and weight their gradients by tokens. Only the
    trainable parameters are sent, which are a few megabytes for LoRA adapters. Steps and epochs in the state, the log
    and the checkpoints are those of the run. With synchronous steps the logged loss is that of the whole batch.
    Otherwise it is that of the worker's own parts, as are metrics such as TRL's `entropy`. Token counts cover the
    whole batch. Without `include_num_input_tokens_seen`, they and `total_flos` may be estimates.

    The dashboard gets `loss`, which is the mean over all workers, and `learning_rate` in each step, and the metrics
    of each evaluation.

    Trainers that generate their own samples, such as TRL's `GRPOTrainer`, train whole steps. With
    `resume_from_checkpoint`, only the first machine needs the checkpoint.

    The callbacks of all workers get each log and evaluation. Only the main worker evaluates, reports and saves: on the
    others, `save_pretrained()` and `push_to_hub()` do nothing. They wait at the end of `train()`, and go on only if
    the main script trains again. On `partitioned` data, all go on, and each host saves. All workers evaluate at the
    start, for a scheduler that follows a metric, and where a callback asks for it.

    Examples
    --------
    >>> model = torch.nn.Linear(4, 1)
    >>> optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    >>> loader = torch.utils.data.DataLoader(torch.randn(32, 4), batch_size=8)
    >>> model, optimizer, loader = prepare(model, optimizer, loader)
    """
    accumulation = 1 if gradient_accumulation_steps is None else gradient_accumulation_steps
    check_options(accumulation, loss_reduction, split_batches)
    arguments = Arguments.sort(objects, accumulation, follows_loop=in_run() or accumulation > 1)
    if arguments.is_trainer and (gradient_accumulation_steps is not None or loss_reduction != "mean"):
        raise InvalidArgument(
            "a Trainer knows its accumulation and its loss", "leave gradient_accumulation_steps and loss_reduction out"
        )
    options: dict[str, Any] = {"split_batches": split_batches, "after_refresh": after_refresh}
    if not in_run():
        _script.steps_alone.begin_training(arguments.optimizers)
    elif arguments.is_trainer:
        versions.require("transformers")
        versions.require("accelerate")
        from paceline._adapters.trainer import attach

        attach(arguments.objects[0], current(), **options)
        return objects[0]
    else:
        options |= {"loss_reduction": loss_reduction, "depends_on_iteration_count": depends_on_iteration_count}
        _script.begin_training(current(), "script", arguments, **options)
    _script.count_micro_batches(arguments)
    return arguments.objects[0] if len(objects) == 1 else arguments.objects


def Optimizer(
    optimizer: OptimizerT, model: torch.nn.Module | None = None, *, depends_on_iteration_count: bool = True
) -> OptimizerT:
    """Adds one optimizer and its model to the run.

    Use it instead of `prepare` if the script creates its optimizer inside another object. Call it for each optimizer.

    Parameters
    ----------
    optimizer
        Any optimizer of PyTorch.
    model
        The model that it trains. Without it, workers match parameters by their order, and do not merge running
        statistics.
    depends_on_iteration_count
        As in `prepare`. False in the first call declares it for the whole loop.

    Returns
    -------
    Optimizer
        The same optimizer.

    Raises
    ------
    InvalidArgument
        Training has begun already.

    Examples
    --------
    >>> model = torch.nn.Linear(4, 1)
    >>> optimizer = Optimizer(torch.optim.SGD(model.parameters(), lr=0.1), model)
    """
    if in_run():
        advice.entry_point = "paceline.Optimizer()"
        if not depends_on_iteration_count:
            current().configure(depends_on_iteration_count=False)
        model = torch.nn.ParameterList(parameters_of(optimizer)) if model is None else model
        _script.add(current(), Arguments.sort((model, optimizer)))
    else:
        _script.steps_alone.follow(optimizer)
    return optimizer


def register_average(average: object) -> None:
    """Gives your averaged weights (EMA) to each worker that joins, restarts or catches up.

    Without a run it does nothing.

    Call it before the first batch. Update the average on all workers, under `if paceline.should_step():`.
    Under `--sync` a worker makes only some steps. The run then repeats the update of an `AveragedModel` for the other
    steps.

    Parameters
    ----------
    average
        An object with `state_dict` and `load_state_dict`, such as an `AveragedModel`. The numbers among its attributes
        are sent too, such as the counter of a warm-up. It may also be a dictionary or list of such objects, tensors
        and numbers.

    Raises
    ------
    InvalidArgument
        The object is of another kind, or training has begun.

    Examples
    --------
    >>> register_average(torch.optim.swa_utils.AveragedModel(torch.nn.Linear(4, 1)))
    """
    has_state_dict = hasattr(average, "state_dict") and hasattr(average, "load_state_dict")
    if not isinstance(average, (dict, list)) and not has_state_dict:
        raise InvalidArgument(
            f"paceline.register_average() cannot use a {type(average).__name__}",
            "add state_dict() and load_state_dict()",
        )
    if in_run():
        current().add_average(average)


def state(**variables: Any) -> Any:
    """Returns an object that has your loop's variables as its attributes, also without a run.

    The run keeps them as it keeps a scheduler. Each checkpoint has the main worker's values, and after `--resume` this
    call returns them. An iteration that the run discards leaves them unchanged. A worker that joins, or that takes
    the main worker's place, gets them.

    Call it before the training loop. It declares that the loop keeps no other count, so write `while state.step < n`
    and not `for step in range(n)`. Loop over `epochs`, if there are any. docs/how-to/pytorch.md has an example.

    Parameters
    ----------
    **variables
        The first values: numbers, strings, None, tensors and NumPy arrays, and lists, tuples and dicts of these.
        A set or a deque may hold numbers. The run copies them in each step, and the limit is 16 MiB.

    Raises
    ------
    InvalidArgument
        A value is of another kind. A later assignment raises it too.

    Examples
    --------
    >>> loop = state(step=0, history=[])
    >>> loop.step += 1
    >>> loop
    state(step=1, history=[])
    """
    if not in_run():
        return State(variables, lambda *_: True)
    session = current()
    if not session.has_joined and not session.variables.is_used:
        session.variables.load_state_dict(resume.saved_loop(session.settings).variables)
    return session.variables.register(variables)


# ---- in the loop ----


def epochs(*bounds: int, steps: int | None = None) -> Iterator[int]:
    """Yields the epochs that are still to be trained. Use it in your loop instead of `range(90)` or `range(3, 90)`.

    A machine that joins late begins with the epoch that the others are in. With `range` it passes through the earlier
    ones too. It sees one batch in each, which changes nothing, and validates.

    Parameters
    ----------
    *bounds
        The end, or the first epoch and the end, as for `range`.
    steps
        The optimizer steps of an epoch, for a script without a shared loader. Without them, such a script skips no
        epoch, and gets a warning. Once the run has made these steps, the rest of your inner loop changes nothing. To
        save that time, loop `while paceline.steps() < (epoch + 1) * steps`.

    Raises
    ------
    InvalidArgument
        The bounds are not one or two finite numbers, or the first epoch is negative. `steps` is less than 1, comes
        after the first batch, or comes with a shared loader.

    Examples
    --------
    >>> list(epochs(3)), list(epochs(2, 4))
    ([0, 1, 2], [2, 3])
    """
    try:
        first, end = map(int, (0, *bounds) if len(bounds) == 1 else bounds)
    except (TypeError, ValueError, OverflowError):
        raise InvalidArgument(
            f"paceline.epochs() got ({', '.join(map(repr, bounds))})",
            "give one or two integers, as in paceline.epochs(90) or paceline.epochs(3, 90)",
        ) from None
    epoch = checked_count("the first epoch of paceline.epochs()", first)
    if steps is not None:
        steps = checked_count("the steps of paceline.epochs()", steps, min_value=1)
    if in_run():
        current().recorder.expect_epochs(end)
        current().watchers.loss_report.count_epochs_from(epoch)
    while epoch < end:
        if loop := _script.loop:
            if isinstance(loop, OwnDataLoop):
                loop.set_epoch_steps(steps)
            elif steps is not None:
                raise InvalidArgument(
                    "paceline.epochs() got steps, but the shared loader sets an epoch's length", "leave steps out"
                )
            epoch = loop.enter(epoch)
        if epoch < end:
            if in_run() and (replay := current().watchers.replay):
                replay.enter_epoch()
            yield epoch
        if in_run() and (current().cursor.is_at_max_steps or current().cursor.has_followed_stop):
            return
        epoch += 1


def batch_size(n: int) -> int:
    """Returns this worker's part of a batch of `n` samples, for a script that draws its own data.

    Without a run it returns `n`.

    Call it for each batch, because the parts follow the machines' speeds. Call it first after `prepare` and after
    loading a checkpoint, because the first call joins the run.

    A gradient counts with the part that the worker has in the step of its backward pass. If you draw a batch one step
    ahead, the two differ in the few steps where the parts change. The mean is unbiased then too. `weight(len(batch))`
    makes it exact.

    Examples
    --------
    >>> batch_size(64)
    64
    """
    n = checked_count("the whole batch's size in paceline.batch_size()", n, min_value=1)
    if in_run() and _script.loop is None:
        raise InvalidArgument(
            "paceline.batch_size() was called before paceline.prepare()", "prepare the model and the optimizer first"
        )
    return _script.loop.batch_size(n) if isinstance(_script.loop, OwnDataLoop) else n


def weight(count: float | torch.Tensor) -> None:
    """Says that the loss of this batch is a mean over `count` tokens, and not over its samples.

    Call it before `backward()`. If you cut the batch into micro-batches, call it once, with the count of all.

    Synchronous steps then weight each worker's gradient by its tokens, and exchange after every batch. Without a run
    it does nothing. A loss that is just PyTorch's `cross_entropy` or `nll_loss` needs no such call, unless it is
    compiled.

    Raises
    ------
    InvalidArgument
        The count is negative or not finite.

    Examples
    --------
    >>> labels = torch.tensor([[5, 2, -100], [7, -100, -100]])
    >>> weight((labels != -100).sum())
    """
    step = current().step if in_run() else None
    if step:
        if not 0 <= (count := float(count)) < float("inf"):
            raise InvalidArgument(f"paceline.weight() got {count}", "give the number of tokens in this worker's batch")
        step.complete_backward()
        current().recorder.weigh(count)
        current().losses.leave_to_script()
        if isinstance(_script.loop, MicroBatchLoop):
            _script.loop.weigh(step, count)
        else:
            step.weigh(count)
            step.defer_exchange(0)


def should_step() -> bool:
    """Says whether this iteration ends an optimizer step. Ask after `backward()`, in place of `(i + 1) % n == 0`.

    Without a run it is true after every `gradient_accumulation_steps` batches, and after the last batch of an epoch.
    In a run it is false in iterations that do not count, so it also suits other work that you do once for each step.

    With `depends_on_iteration_count=False`, each worker's loop gets only its own micro-batches from the first call on.
    Divide your loss as you do alone.

    Examples
    --------
    >>> model, loader = torch.nn.Linear(4, 1), torch.utils.data.DataLoader(torch.randn(5, 4))
    >>> model, loader = prepare(model, loader, gradient_accumulation_steps=2)
    >>> [should_step() for batch in loader]
    [False, True, False, True, True]
    """
    return (_script.window is None or _script.window.is_complete()) and (not in_run() or current().should_step())


def log(metrics: Mapping[str, SupportsFloat]) -> None:
    """Records metrics for the dashboard, TensorBoard and Prometheus. Without a run it only checks them.

    Call it on every worker, before or after `optimizer.step()`, in each step or in some. The run shows the mean over
    all workers. Each value weighs the samples of the batch that this worker has now, or its tokens after `weight`. So
    log means, and not sums.

    Outside the loop, a value belongs to the last step. It weighs the samples that this worker has trained since it
    last logged that name, which suits the mean of an epoch. One worker may log alone, such as the main worker after a
    validation.

    A call inside the loop takes some microseconds. Values on a GPU are read together, once a second.

    Parameters
    ----------
    metrics
        Names of at most 128 bytes, each with a number, or a tensor or NumPy array of one element. Name the training
        loss `"loss"`.

    Raises
    ------
    InvalidArgument
        A name or a value is of another kind.

    Examples
    --------
    >>> log({"loss": torch.tensor(0.25), "accuracy": 0.9})
    """
    values = telemetry.checked(metrics)
    if in_run():
        current().recorder.log(values)


def epoch_loss(alone: float | torch.Tensor) -> float:
    """Returns the epoch's training loss over all workers, as the run prints it.

    Call it after the loop over the loader. It never waits.

    That is the mean of the losses on which the script has called `backward()`, weighted by the samples of their
    batches. The losses of one optimizer step add up. With synchronous steps all workers get the same value, so a
    scheduler or early stopping may follow it. With local SGD or under `--sync`, each worker gets an estimate from its
    own samples.

    Parameters
    ----------
    alone
        The script's own mean. It is the result without a run, and if the run does not know the loss.

    Examples
    --------
    >>> epoch_loss(0.25)
    0.25
    """
    mean = current().watchers.loss_report.mean() if in_run() and current().has_joined else None
    return float(alone) if mean is None else mean


def save(obj: object, path: str | os.PathLike[str]) -> None:
    """Calls `torch.save` on the main worker only. The file is written whole or not at all.

    When it returns on a worker of the main worker's machine, the file is whole and can be loaded. Such a worker waits
    until the main worker has saved, or has gone on without saving, for 10 minutes at most. If there is no file then,
    it writes its own object. It never replaces a file. The main worker does not wait. On other machines, `save` does
    nothing.

    Raises
    ------
    OSError
        The file cannot be written.
    """
    if not in_run():
        saving.write(obj, pathlib.Path(path))
    elif board := saving.board():
        name, files = os.path.realpath(path), shared_files()
        if is_main():
            files.keep_older(name)
        saved_folders.note_file(path)
        written = board.save(obj, pathlib.Path(path), current().position, current().cursor.is_behind)
        files.audits.note(name, written)
        files.old.settle(os.path.dirname(name))
        # It may have written a path that the main worker does not use.
        if not is_main() and not current().cursor.is_behind:
            saved_files.note_written(current().settings, name, "other")


# ---- the state of the run ----


def rank() -> int:
    """Returns this worker's rank, from 0.

    A shared `IterableDataset` gets 0, because all workers read the same stream.
    """
    return environment.settings.rank if environment.settings and not is_reading() else 0


def size() -> int:
    """Returns how many workers there are now.

    It asks the run once a second at most. A shared `IterableDataset` gets 1.
    """
    return _script.workers.read(environment.settings) if environment.settings and not is_reading() else 1


def is_main() -> bool:
    """Says whether this worker is the one that prints, validates and saves.

    That is worker 0 at first. If its machine is lost, another worker takes its place, so ask each time.
    It is false while a late worker passes through epochs that the others have finished. The worker already has the
    newest weights there, so it would save them under the number of an old epoch.
    """
    if not in_run():
        return True
    session = current()
    if not is_reading():
        session.variables.follow_role()
    return (is_reading() or session.settings.is_main_now) and not session.cursor.is_behind


def steps() -> int:
    """Returns how many optimizer steps the run has made. Use it for your own schedules and limits.

    Under a policy, and after this worker has joined or been idle, it may jump. So compare with `>=` and not with `==`.

    The count includes the steps before `paceline run --resume`, and those of a checkpoint that Accelerate's
    `load_state`, a `Trainer` or Lightning has loaded. If a plain loop loads a checkpoint by itself, add that
    checkpoint's steps.
    """
    return steps_in_run(current()) if in_run() else _script.steps_alone.read()


def status() -> dict[str, Any]:
    """Returns what `paceline status --json` prints. The result is empty without a run.

    Raises
    ------
    Unavailable
        The run does not answer.
    """
    return environment.ask_for_status(environment.settings) if environment.settings else {}


def metrics() -> dict[str, float]:
    """Returns the run's metrics as a flat dictionary, for `wandb.log` or `mlflow.log_metrics`.

    The result is empty without a run.

    It has the latest mean of each name that the workers `log`, and `step`, `progress` (0 to 1), `seconds_left`,
    `speedup`, `samples_per_second` and `workers`. It leaves out what the run does not know or is not finite. The
    values are a few seconds old.

    You can call it in each step, because a thread asks the run once a second. After a pause it waits 0.5 s at most for
    fresh values.

    Examples
    --------
    >>> metrics()
    {}
    """
    return trackers.run_metrics() if in_run() else {}
