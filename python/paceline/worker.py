"""Implements `paceline.prepare`: it follows the script's loop, and tells the run when a step ends."""

from __future__ import annotations

import collections
import contextlib
import sys
from typing import TYPE_CHECKING, Any

from paceline.cancel import BackwardStop
from paceline.connection import Connection, Run
from paceline.errors import InvalidArgument
from paceline.exchange import Exchange
from paceline.generators import seed_generators, seeded

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

__all__ = ["Worker", "set_class"]

_ENDLESS = 2**40  # batches, where the workers share no loader


def set_class(obj: Any, kind: type) -> None:
    """Sets `obj.__class__ = kind`, also for an object whose class pretends to be another one."""
    object.__dict__["__class__"].__set__(obj, kind)


def _prefetched(loader: Any) -> int:
    """Returns how many batches the processes of a DataLoader read ahead."""
    return loader.num_workers * (loader.prefetch_factor or 2)


class Worker:
    """Trains the batches that the run gives to this process."""

    def __init__(self, run: Run) -> None:
        self.run = run
        self.models: list[Any] = []
        self.optimizers: list[Any] = []
        self.after_refresh: Callable[[], object] | None = None
        self.length = _ENDLESS  # batches in an epoch
        self.reads_ahead = 0
        self.batch_size: int | None = None  # samples, also of several batches that make a step
        self.in_batch = False
        self.schedules: list[Any] = []  # of paceline.schedules
        self.never_empty = False  # a loop that would have no batch goes on with the next epoch
        self.batches = 0  # of this worker
        self.epoch = -1  # of the run
        self._has_entered = False  # the first epoch of paceline.epochs()
        self.first_epoch = self.first_step = 0  # of the script, if it goes on from a checkpoint of its own
        self.max_steps = 0  # of the script, with those before first_step; 0: it does not say
        self._ahead: Any = None  # epochs, of where the run began; known once a step has begun
        self.pushes = run.local_steps == 1
        self.policy = ""  # that the script asks for
        self.local_steps = -1  # that the script asks for, as Run has them
        self.ends_with_step = False  # a batch ends with optimizer.step(), and not with the loop's next one
        self.has_loop = False  # over a loader: it says when a batch begins
        self.has_trainer = False  # it calls begin_batch() and end_batch()
        self.steps_by_hand = False  # the trainer's script steps its schedulers, in any batch of an epoch
        self.is_pending = False  # the trainer's batch has begun, and `batches` does not count it yet
        self.steps = 0  # of the optimizer, unless a trainer says where batches end
        self.passes = 0  # over a loader whose loop we do not see
        self.is_read_out = False  # that loader has no more batches in this pass
        self._is_ahead = False  # the next batch has begun already, for the run
        self._is_pushed = False  # the gradient of the batch that the loop is in
        self._is_unwanted = False  # the batch that the script trains, where something reads ahead
        self._hooks: list[Any] = []
        self._was_cancelled = False  # some batch, by a policy that does not wait for everybody
        self._held_back: list[tuple[Any, Any]] = []  # gradients, from the script's own optimizer
        self._pushed: dict[int, tuple[int, int]] = {}  # of each parameter: the gradient, and its version
        self._read = 0  # batches, by a loader whose loop we do not see
        self._is_read = False  # the loader, by its loop
        self.in_dummy_batch = False  # The script holds a batch whose step must change nothing.
        self.is_behind = False  # the next epoch is trained already, too
        self._turn: object = None
        self._windows: collections.deque[tuple[int, int]] = collections.deque()  # read, not trained: position, batches
        self._order: tuple[int, list[Any]] = (-1, [])
        self._connection: Any = None  # until the first batch
        self._exchange: Any = None

    def ask_for(self, local_steps: int | None, policy: str | None) -> None:
        """Overrides the options of `paceline run` with those of the script. None keeps an option."""
        if local_steps is not None:
            self.local_steps = local_steps
            self.pushes = local_steps == 1
        self.policy = policy or self.policy

    # ---- steps that end with optimizer.step() ----

    def follow(self, optimizer: Any) -> None:
        """A batch is what lies between two steps of this optimizer. Merges come right after a step, or after a trainer's batch."""
        self.ends_with_step = True
        for hook in self._hooks:  # of another one, which comes before it in each batch
            hook.remove()
        self._hooks = [
            optimizer.register_step_pre_hook(self._before_step),
            optimizer.register_step_post_hook(self._after_step),
        ]
        if self.pushes:
            optimizer._step_supports_amp_scaling = False  # GradScaler is to unscale the gradients itself

    def _before_step(self, optimizer: Any, args: Any, kwargs: Any) -> Any:
        if self.in_dummy_batch:
            return None
        closure = args[1] if len(args) > 1 else kwargs.get("closure")
        self._is_unwanted = self._has_unwanted_batch()
        if self._is_unwanted:
            return self._without_update(optimizer, closure, lambda: self._hold_back(optimizer))
        if not self.has_joined:
            self._join()
            self._next_step()
            if self._exchange.is_other:  # this gradient is of a model that is gone
                self._hold_back(optimizer)
                self._connection.is_skipped = True
        if not self.pushes:
            self._connection.is_skipped = False
            return None
        return self._without_update(optimizer, closure, lambda: self._push(optimizer))

    def _without_update(self, optimizer: Any, closure: Any, use: Callable[[], None]) -> Any:
        """Returns the arguments that optimizer.step() gets instead. `use` takes the gradient away once it exists."""
        import torch

        if closure is None:
            use()
            return None
        with torch.enable_grad():
            loss = closure()
        use()
        return (optimizer, lambda: loss), {}

    def _push(self, optimizer: Any) -> None:
        known = {id(each) for each in self._exchange.parameters()}
        if any(each.grad is not None and id(each) not in known for each in self._owned(optimizer)):
            raise InvalidArgument(
                "the optimizer trains parameters that paceline.prepare() did not get, or that did not train at first",
                "give all models to paceline.prepare(), or leave local_steps=1 out",
            )
        self._end_step()
        self._connection.is_skipped = False
        if not self._held_back:
            self._hold_back(optimizer)  # the servers have moved the model, and the optimizer is to do nothing

    def _after_step(self, *_: Any) -> None:
        if self.in_dummy_batch:
            return
        if not self.has_trainer:
            self.steps += 1
            if self._is_unwanted:
                self._drop_batch()
            elif not self.pushes:
                self._end_step()
        for each, gradient in self._held_back:
            each.grad = gradient
        self._held_back = []

    def _owned(self, optimizer: Any) -> list[Any]:
        return [each for group in optimizer.param_groups for each in group["params"]]

    def _hold_back(self, optimizer: Any) -> None:
        self._held_back = [(each, each.grad) for each in self._owned(optimizer) if each.grad is not None]
        self._pushed = {id(each): (id(gradient), gradient._version) for each, gradient in self._held_back}
        for each, _ in self._held_back:
            each.grad = None

    def _wants(self, position: int) -> bool:
        """The run wants that batch now. If it was read before the coordinator died, another worker may train it."""
        return position == self._connection.begun() - 1

    def _has_unwanted_batch(self) -> bool:
        return not self.has_loop and bool(self._windows) and not self._wants(self._windows[0][0])

    def _drop_batch(self) -> None:
        self._windows.popleft()
        self._read -= 1

    def _end_step(self) -> None:
        self.batches += 1
        self.is_pending = False
        if not self.has_loop and self._windows:
            self._windows.popleft()
        self.in_batch = self._is_ahead = self._is_pushed = True
        if self.pushes and not self._was_cancelled and self._connection.is_cancelled():
            self._was_cancelled = True
            BackwardStop(
                [each for each in self._exchange.parameters() if each.requires_grad],
                self._connection.is_cancelled,
            )
        self._connection.report_step()
        self._next_step()

    def _skip_step(self) -> None:
        """The script did not call optimizer.step(): GradScaler leaves it out if a gradient is not finite."""
        if self.pushes:
            gradients = [
                each.grad
                for each in self._exchange.parameters()
                if each.grad is not None
                and self._pushed.get(id(each)) != (id(each.grad), each.grad._version)
            ]
            if any(bool(each.any()) for each in gradients) and all(bool(each.isfinite().all()) for each in gradients):
                raise InvalidArgument(
                    "with local_steps=1 each batch needs an optimizer.step(), and this script collects gradients",
                    "leave local_steps out",
                )
        self._connection.is_skipped = self.pushes
        self._end_step()
        self._connection.is_skipped = self.in_batch = False

    # ---- batches of a trainer ----

    def begin_batch(self, is_first: bool, is_last: bool) -> None:
        """No merge comes until `end_batch`, however many optimizers step. is_first, is_last: of the trainer's epoch."""
        if not self.has_joined:
            self._join()
            self._next_step()
        self.in_batch = self.is_pending = True
        self._is_ahead = False
        self.passes += is_first
        self.is_read_out = is_last

    def end_batch(self) -> None:
        if self.is_pending and self._has_unwanted_batch():
            self._drop_batch()
        elif self.is_pending:  # else a pushed gradient has ended it
            self._skip_step()
        self.in_batch = self.is_pending = False

    # ---- the loader ----

    def share(self, loader: Any, window: int = 1, has_loop: bool = True) -> None:
        """The workers share the batches of this loader, by so many: one step of the optimizer each.

        has_loop: a batch ends when the script asks for the next one. Else something reads ahead in between.
        """
        name = "sampler" if loader.batch_sampler is None else "batch_sampler"
        reader = getattr(loader, "base_dataloader", loader)  # Accelerate's has another one inside
        batches = _prefetched(loader) + int(reader is not loader or not has_loop)
        # DataLoader refuses another sampler once it is made, but reads it anew for each loop. With
        # persistent_workers it keeps the loop.
        object.__setattr__(reader, "_iterator", None)
        object.__setattr__(reader, name, self.share_sampler(getattr(reader, name), batches, window))
        self.has_loop = has_loop
        if not has_loop:
            return
        # It stays the same object, with another loop.
        kind = type(loader)
        loop = {"__iter__": lambda loader: self.loop(lambda: kind.__iter__(loader))}
        set_class(loader, type(kind.__name__, (kind,), loop))

    def share_sampler(self, sampler: Any, read_ahead: int, window: int = 1) -> Any:
        """Returns a sampler of the batches that this worker trains. The loader reads `read_ahead` batches ahead."""
        try:
            self.loader_length = len(sampler)
        except TypeError:
            raise InvalidArgument(
                "the loader's sampler does not say how many batches an epoch has",
                "give it a __len__",
            ) from None
        self.sampler = sampler
        self.window = window
        self.length = -(-self.loader_length // window)
        self.reads_ahead = -(-read_ahead // window)
        size = getattr(sampler, "batch_size", None)
        self.batch_size = size * window if isinstance(size, int) else None
        return _Batches(self)

    def loop(self, read: Any) -> Any:
        """Yields the batches that the run gives to this worker in one epoch."""
        if not self.has_joined:
            self._join()
        epoch = self._next_step()
        if self.is_done:
            return
        if epoch > self.epoch + 1 and not self.never_empty:  # the others have trained all of the one before
            self.epoch += 1
            self.is_behind = epoch > self.epoch + 1
            yield from self._dummy_batch(read)
            return
        self.is_behind = False
        self.epoch = epoch
        before = self.batches
        self._is_read = True
        while True:
            self._restarts = True
            self._windows.clear()
            left = 0  # batches of the window
            for batch in read():
                if left == 0:
                    self._next_step()
                    position, left = self._windows.popleft()
                    is_wanted = self._wants(position) and not self.is_done
                    if is_wanted:
                        self.batches += int(not self.ends_with_step)
                        self.in_batch = True
                        self._is_ahead = self._is_pushed = False
                left -= 1
                if not is_wanted:
                    continue
                turn = self._turn = object()
                whole = False
                try:
                    yield batch
                    whole = left == 0
                except GeneratorExit:
                    whole = not self.ends_with_step
                    raise
                finally:  # also if the loop is left; perhaps later, when another one is under way
                    if whole and self._turn is turn and self._connection.is_open:
                        self.in_batch = False
                        if not self.ends_with_step:
                            self._connection.report_step()
                        elif not self._is_pushed:
                            self._skip_step()
            # Over, unless a batch comes back from a worker that has died.
            epoch = self._next_step()
            if self.is_done or (epoch != self.epoch and (self.batches > before or not self.never_empty)):
                self._is_read = False
                return
            self.epoch = epoch

    def _dummy_batch(self, read: Any) -> Iterator[Any]:
        """Yields one batch whose step changes nothing. Scripts expect a batch even in an epoch that others have trained."""
        if not self.optimizers:
            return
        gradients: list[tuple[Any, Any]] = []

        def before(optimizer: Any, *_: Any) -> None:
            gradients[:] = [(each, each.grad) for each in self._owned(optimizer)]
            for each, _gradient in gradients:
                each.grad = None  # the optimizer leaves it as it is

        def after(*_: Any) -> None:
            for each, gradient in gradients:
                each.grad = gradient

        hooks = [each.register_step_pre_hook(before) for each in self.optimizers]
        hooks += [each.register_step_post_hook(after) for each in self.optimizers]
        self._is_read = self.in_dummy_batch = True
        try:
            for batch in read():
                yield batch
                break
        finally:
            self._is_read = self.in_dummy_batch = False
            for hook in hooks:
                hook.remove()
            for optimizer in self.optimizers:
                optimizer.zero_grad()

    def enter_epoch(self, epoch: int) -> int:
        """Returns the run's epoch if it is later than `epoch`. The next loop trains the returned epoch."""
        if not self.has_joined:
            self._join()
        if self._has_entered or self.epoch >= 0:
            return epoch
        self._has_entered = True
        now = self._next_step()
        if self.length == _ENDLESS:  # the run has no epochs
            return epoch
        for schedule in self.schedules:
            schedule.skip(now - self._ahead - epoch)
        self.epoch = now - 1
        return now - self._ahead

    def windows(self) -> Iterator[Any]:
        """Yields the indices that the loader reads in this loop."""
        if self.has_loop and not self._is_read:  # as skip_first_batches() of Accelerate does it
            raise InvalidArgument(
                "another loader reads the batches of the one that paceline.prepare() got",
                "skip no batches: `paceline run --resume latest` goes on in the middle of an epoch by itself",
            )
        if self.in_dummy_batch:
            yield self._order_of(self.epoch)[0]
            return
        if not self.has_loop:
            if not self.models:  # somebody looks at the data, and does not train yet
                yield from self._order_of(0)
                return
            self._begin_pass()
        while not self.is_done and (window := self._next_window()):
            yield from window
        self.is_read_out = not self.has_loop

    def _begin_pass(self) -> None:
        """Without a loop, the loader goes on with the epoch that the run is in."""
        if not self.has_joined:
            self._join()
        # The last batches of the pass before may have had no optimizer step, and no later read has ended them.
        while self.is_read_out and not self.has_trainer and self._windows:
            if self._has_unwanted_batch():
                self._drop_batch()
            else:
                self._skip_step()
        epoch = self._next_step()
        for schedule in self.schedules:
            # A script that goes on from a file of its own has made some of these steps.
            if (missed := min(epoch - self.epoch - 1, epoch - schedule.done)) > 0:
                schedule.skip(missed)
        self.epoch = epoch
        self.passes += 1
        self.is_read_out = False
        self._restarts = True
        self._read = self.batches
        self._windows.clear()

    def batches_read(self) -> int:
        """Counts this worker's batches, with those that the loader has read ahead."""
        return max(self.batches, self._read)

    def check_reader(self, loader: Any) -> None:
        """A batch counts as trained when the loader has read `reads_ahead` more. So that number must not be too low."""
        batches = _prefetched(loader) + 1
        if self.has_loop or batches <= self.reads_ahead:
            return
        if self.has_joined:
            raise InvalidArgument(
                "the DataLoader reads more batches ahead than paceline.Sampler() was told",
                f"write paceline.Sampler(data, batch_size, num_workers={batches // 2})",
            )
        self.reads_ahead = batches

    def _next_window(self) -> list[Any]:
        """Returns the indices that the loader reads next, or nothing at the end of the epoch."""
        # Who reads more than it keeps ahead has done with the first: without a step, if none came.
        while not self.has_loop and self._read - self.batches > self.reads_ahead:
            self._skip_step()
        # A loop asks again, once it has trained what was read.
        position = self._connection.next_batch(self.epoch, restarts=self._restarts, waits=not self.has_loop)
        self._restarts = False
        if position is None:
            return []
        epoch, batch = divmod(position, self.length)  # an earlier epoch's, if a worker has died
        first = batch * self.window
        window = self._order_of(epoch)[first : first + self.window]
        self._read += 1
        self._windows.append((position, len(window)))
        return window

    def _start(self) -> dict[str, Any]:
        return {
            "epoch": int(self.first_epoch),  # a script may have read it from a file, as a tensor
            "step": int(self.first_step),
            "schedules": [each.position() for each in self.schedules],
            "batch_size": self.batch_size,
        }

    def _follow_the_run(self) -> None:
        """Where the run began counts. A script that goes on from a file of its own may have begun later."""
        with contextlib.suppress(ValueError, KeyError):
            own, run = self._start(), self._connection.start()
            self._ahead = own["epoch"] - run["epoch"]
            self.epoch += self._ahead
            self.first_epoch, self.first_step = run["epoch"], run["step"]
            for schedule, begins, began in zip(self.schedules, own["schedules"], run["schedules"]):
                schedule.done += begins - began

    def _next_step(self) -> int:
        epoch: int = self._connection.next_step()
        if not self.has_begun:
            self._ahead = 0
            self._follow_the_run()
            # A script that begins again in mid-run draws other data than the first time.
            if self.length == _ENDLESS and (version := self._connection.version()):
                seed_generators(version * 1_000_003, is_relative=True)
        return epoch

    @property
    def has_joined(self) -> bool:
        return self._connection is not None

    @property
    def has_begun(self) -> bool:
        """The run has given this worker its first step."""
        return self._ahead is not None

    @property
    def is_done(self) -> bool:
        """The workers together have made `max_steps`, and this worker's model has all of them."""
        is_open = self.has_joined and self._connection.is_open
        return is_open and 0 < self.max_steps < self.first_step + self._connection.begun()

    def begun(self) -> int:
        """Counts the batches of all workers, with the one that the loop is in."""
        is_open = self.has_joined and self._connection.is_open
        return self._connection.begun() - int(self._is_ahead) if is_open else 0

    def _order_of(self, epoch: int) -> list[Any]:
        """Returns what the script's own sampler gives in that epoch. Every worker gets the same order."""
        epoch += self.first_epoch
        if self._order[0] != epoch:
            for each in (self.sampler, getattr(self.sampler, "sampler", None)):
                if hasattr(each, "set_epoch"):
                    each.set_epoch(epoch)
            with seeded(self.run.seed * 1_000_003 + epoch, self.sampler):
                self._order = (epoch, list(self.sampler))
            if len(self._order[1]) != self.loader_length:
                raise InvalidArgument(
                    f"the loader's sampler gives {len(self._order[1])} batches, and says {self.loader_length}",
                    "fix its __len__",
                )
        return self._order[1]

    def _join(self) -> None:
        self._exchange = Exchange(self.models, self.optimizers, self.pushes, self.after_refresh)
        self._connection = Connection(
            self.run,
            self._exchange,
            self.optimizers,
            self.schedules,
            length=self.length,
            reads_ahead=self.reads_ahead,
            policy=self.policy,
            local_steps=self.local_steps,
            start=self._start(),
            max_steps=self.max_steps,
            is_in_batch=lambda: self.in_batch and not self.ends_with_step,
        )
        if self.pushes:
            self.optimizers[0].state.clear()  # the servers have it
        if self.pushes and self.run.rank == 0:
            self.optimizers[0].register_state_dict_pre_hook(self._connection.fetch_state)
            self.optimizers[0].register_state_dict_post_hook(lambda optimizer, _: optimizer.state.clear())
        if self.length == _ENDLESS and self.run.rank == 0:
            print(
                "paceline: no loader is shared, so each worker trains on data of its own. The global random generators "
                "differ between the workers. Add paceline.rank() to the seed of others, and to the place where you begin "
                "to read",
                file=sys.stderr,
            )


class _Batches:
    """Replaces the loader's sampler, and yields the batches that this worker trains."""

    def __init__(self, worker: Worker) -> None:
        self._worker = worker

    def __iter__(self) -> Any:
        from torch.utils.data import DataLoader

        # PyTorch does not tell a sampler its loader. The iterator that calls us has it as an argument.
        loader = sys._getframe(1).f_locals.get("loader")
        if isinstance(loader, DataLoader):
            self._worker.check_reader(loader)
        return self._worker.windows()

    def __len__(self) -> int:
        return self._worker.loader_length  # of the whole epoch, whoever trains it
