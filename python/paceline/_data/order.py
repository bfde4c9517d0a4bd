"""Draws each epoch's batches as the script's DataLoader would alone, and alike on all workers."""

from __future__ import annotations

import contextlib
import copy
import functools
import itertools
import operator
import zlib
from collections.abc import Callable, Iterator, Sized
from typing import Any, NamedTuple

import torch
from torch.utils.data import BatchSampler, DataLoader, DistributedSampler, IterableDataset

from paceline import _compat, _patches
from paceline._data.generators import Generators, GeneratorState
from paceline._data.persistence import take_over
from paceline._data.rows import copy_value
from paceline._data.samplers import Attributes, SamplerAttributes, SecondPass, keys_in, name_of_adaptive
from paceline.errors import InvalidArgument

_MAX_BATCHES = 10**7  # The order of an epoch is a list in memory.
_ENDLESS_FACTOR = 16  # A sampler that gives this multiple of its length counts as endless.
_RESEEDED = 64  # First value of `foreign_seeds` that stands for a call of `manual_seed`.


def can_share(loader: object) -> bool:
    """Says whether the workers can share the batches of this loader. If not, each one reads its own."""
    if not isinstance(loader, DataLoader):
        return False
    if isinstance(loader.dataset, IterableDataset):
        return True
    length = length_of(loader)
    return length is None or 0 < length <= _MAX_BATCHES


def length_of(loader: DataLoader[object]) -> int | None:
    with contextlib.suppress(TypeError, NotImplementedError):
        return len(loader)
    return None


def has_endless_sampler(loader: DataLoader[object]) -> bool:
    """Says whether the loader's own `__iter__` ends an epoch, and not its sampler."""
    sampler = loader.sampler if loader.batch_sampler is None else loader.batch_sampler
    if _compat.kept_iterators(loader):
        return type(sampler) is not BatchSampler
    # A copy has no overrides.
    return not isinstance(sampler, Sized) and type(copy.copy(loader)).__iter__ is not DataLoader.__iter__


def _draw_seed(generator: torch.Generator) -> None:
    """Draws what a DataLoader draws for each loop."""
    torch.empty((), dtype=torch.int64, device=generator.device).random_(generator=generator)


class _Draw(NamedTuple):
    key: tuple[int, int]  # The epoch and its foreign seeds.
    batches: list[object]
    states: list[GeneratorState]  # Generator states after the draw.
    attributes: Attributes  # Sampler attributes after the draw.
    helpers: Attributes  # New values of those `read_helpers` that the draw has changed.


class Seeds:
    """Follows the generator from which a loader draws its seeds.

    Alone, each loop over another DataLoader takes one seed from the same generator. The workers agree on the number of
    these seeds at an epoch's first step, and `foreign_seeds` skips them. If the script has seeded the generator anew,
    they agree on `_RESEEDED` plus that seed instead.
    """

    has_position = False  # Whether the script can save its position in the data, and resume from it.

    def __init__(self, loader: DataLoader[object]) -> None:
        self.foreign_seeds = 0
        self.run_seed: int | None = None  # Seed that alone decides each epoch's order, if it is set.
        self._generator: torch.Generator = loader.generator or torch.default_generator
        self._mark = self._generator.get_state()
        self.shuffles = True  # Whether the order may depend on this generator. A draw of the order settles that.
        self.has_other_draws = False  # Whether the last count has found draws that are no seeds.

    def count_foreign_seeds(self) -> int:
        """Returns how many seeds the script has drawn since the last call.

        It is 0 if the script has drawn other things too.
        """
        trial = torch.Generator(self._generator.device)
        trial.set_state(self._mark)
        self._mark, self.has_other_draws = self._generator.get_state(), False
        for count in range(_RESEEDED):
            if torch.equal(trial.get_state(), self._mark):
                return count
            _draw_seed(trial)
        seed = self._generator.initial_seed()
        self.has_other_draws = seed >= 2**32 or not torch.equal(trial.manual_seed(seed).get_state(), self._mark)
        return 0 if self.has_other_draws else _RESEEDED + seed

    def skip_seeds(self, count: int) -> None:
        """Does to the generator what `count_foreign_seeds` has seen."""
        if count >= _RESEEDED:
            self._generator.manual_seed(count - _RESEEDED)
        for _ in range(count if count < _RESEEDED else 0):
            _draw_seed(self._generator)

    def _state_after_seed(self) -> torch.Tensor:
        """Returns the state that the generator has after a loop that draws only the loader's seed."""
        trial = torch.Generator(self._generator.device).set_state(self._generator.get_state())
        _draw_seed(trial)
        return trial.get_state()


class Order(Seeds):
    """Keeps a private copy of the generators that a loader draws from.

    The copy begins as the first worker's generators, and is sent with the replica. So nothing that one worker draws
    can make its order differ.

    The loader's length may be an estimate. `length` is the true one of the epoch that was drawn last, up to `limit`.
    """

    def __init__(self, loader: DataLoader[object], limit: int | None = None) -> None:
        super().__init__(loader)
        self._sampler: Any = loader.sampler if loader.batch_sampler is None else loader.batch_sampler
        self._loader, self._generators = loader, Generators(loader)
        self._draws_seed_again = not loader.persistent_workers
        self.length = self._own_length = min(len(loader), limit or len(loader))
        is_endless, inner = has_endless_sampler(loader), getattr(self._sampler, "sampler", None)
        repeats_epochs = is_endless and isinstance(inner, Sized) and len(inner) == len(loader)
        # Batches after which the loop ends, whatever the sampler has left.
        self._max_batches = self.length if is_endless or limit else None
        # One more runs a sampler to its end.
        self._limit = self.length if is_endless or self.length < len(loader) else self.length + 1
        self._is_estimate = False
        self._keeps_length = False  # Whether each epoch repeats or drops batches to have `length`.
        # Each epoch starts the sampler anew. That is right for a kept iterator only if the sampler repeats whole
        # epochs.
        if is_endless and _compat.kept_iterators(loader) and not repeats_epochs:
            raise InvalidArgument(
                "the loader keeps one iterator for all epochs, and the workers cannot share it",
                "use a plain DataLoader",
            )
        self._states: list[GeneratorState] = []  # Generator states before the current epoch.
        self._draws_seed = True
        self._epoch_shift = 0  # The sampler's number of an epoch, minus ours.
        self._samplers: list[Any] = [self._sampler, inner, getattr(inner, "sampler", None) if is_endless else None]
        self._attributes: Attributes = {}  # Sampler attributes before the current epoch.
        self._drawn: _Draw | None = None
        # Name of the sampler that needs a second pass, or an empty text.
        self.adaptive = name_of_adaptive(self._sampler)
        self._is_repeatable = True  # Whether each second pass has agreed with the first one.
        self._second_pass: SecondPass | None = None
        self._first_label = 0  # The sampler's number of its epoch before any call of `set_epoch`.
        self._early_epoch: int | None = None
        # With `run_seed`, the `shuffling_states` before the first and the newest epochs.
        self._shared: dict[int, dict[int, GeneratorState]] = {}
        self._is_endless = is_endless
        # Digest of the global generators when the script's loop began. Empty between loops.
        self._at_start: list[object] = []
        # For a global generator: this worker's own state, and the script's.
        self._lent: dict[int, tuple[GeneratorState, GeneratorState]] = {}
        # Places in `global_states` of the generators that the loader draws from.
        self.used_generators: set[int] = set()
        # The script's last argument of `set_epoch`, after `watch_set_epoch`.
        self._script_epochs: list[int] | None = None
        if repeats_epochs and type(inner) is BatchSampler:  # Such a loader makes one iterator, so it draws one seed.
            self._sampler, self._limit, self._draws_seed_again = inner, self.length + 1, False

    def watch_set_epoch(self, cleanup: contextlib.ExitStack) -> None:
        """The script calls `set_epoch` by itself. If it does not, the sampler stays in its first epoch."""

        def set_epoch(sampler: object, original: Callable[..., object], /, *args: int, **kwargs: int) -> object:
            self._script_epochs = [*args, *kwargs.values()]
            return original(*args, **kwargs)

        for sampler in self._epoch_samplers():
            if not hasattr(sampler, "__dict__"):
                continue
            if type(sampler).__module__ == DistributedSampler.__module__ and not sampler.shuffle:
                continue  # Its order is the same in each epoch.
            self._script_epochs, self._first_label = [], getattr(sampler, "epoch", 0) or 0
            method = functools.partialmethod(set_epoch, sampler.set_epoch)
            cleanup.callback(_patches.LOADER.override(sampler, "set_epoch", method))

    def expect_set_epoch(self, epoch: int) -> None:
        """This epoch is drawn before the script can call `set_epoch`."""
        self._early_epoch = epoch

    def agrees_until(self, epoch: int, end: int) -> bool:
        """Says whether the sampler, if it is read only now, gives the batches before `end` that were drawn ahead."""
        if not self.adaptive or self._keeps_length:
            return True
        self.batches(epoch)
        assert self._drawn
        if self._second_pass is None:
            if not SamplerAttributes(self._samplers).can_rewind():
                return False
            self._second_pass = SecondPass(
                self._draw_again(self._drawn), self._drawn.batches, self._generators, self._states
            )
        with self._hiding_set_epoch():
            agrees = self._second_pass.agrees_until(end)
        self._is_repeatable &= agrees
        if helpers := self._drawn.helpers:  # A count in the data set, for example, goes up with each pass.
            return agrees and helpers.items() <= SamplerAttributes(self._samplers).read_helpers().items()
        return agrees

    def _draw_again(self, drawn: _Draw) -> Iterator[object]:
        """Undoes the first pass.

        What the script has changed since then stays, because the sampler alone would see it.
        """
        own = SamplerAttributes(self._samplers)
        own.write(
            {
                key: self._attributes[key]
                for key, value in own.read(drawn.attributes).items()
                if value == drawn.attributes[key]
            }
        )
        epoch, foreign_seeds = drawn.key
        self.skip_seeds(foreign_seeds)
        self._set_epoch(epoch, self._script_epochs[0] if self._script_epochs else epoch + self._epoch_shift)
        iterator = self._iterate(epoch, self._draws_seed)
        yield from itertools.islice(iterator, self._max_batches or len(drawn.batches) + 1)
        if self._max_batches and self._limit > self._max_batches:
            next(iterator, None)

    def end_second_pass(self) -> None:
        if self._second_pass:
            with self._hiding_set_epoch():
                self._second_pass.finish()
            self._second_pass = None

    def _set_epoch(self, epoch: int, label: int) -> None:
        """Leaves out a call that the script does not make, because the sampler may count its epochs by itself."""
        if self._script_epochs != [] or label != self._first_label or epoch == self._early_epoch:
            for sampler in self._epoch_samplers():
                sampler.set_epoch(label)

    @contextlib.contextmanager
    def _hiding_set_epoch(self) -> Iterator[None]:
        """The calls of `set_epoch` in the block are not the script's."""
        before = self._script_epochs
        yield
        self._script_epochs = before

    def differences(self, epoch: int, accumulation: int) -> Iterator[tuple[str, str]]:
        """Yields the kind and the text of each way in which this epoch may differ from that of the script alone."""
        is_disturbed = self.has_other_draws and self.shuffles
        if self._is_endless or is_disturbed or self._script_epochs not in (None, [], [epoch + self._epoch_shift]):
            yield "random_draws", "the loader may shuffle in another order than alone"
        if (
            self.length != self._own_length
            and self._is_estimate
            and (self.length % accumulation or self._own_length % accumulation)
        ):
            yield (
                "sampler_length",
                "the sampler's length is wrong, so the last step of an epoch may accumulate other batches than alone",
            )

    def measure(self, epoch: int) -> None:
        """Makes `length` that of this epoch, unless the sampler has been right so far."""
        if self.run_seed is None and (self._is_estimate or self._drawn is None):
            self.batches(epoch)

    def has_even_windows(self, accumulation: int) -> bool:
        """Says whether all windows of `accumulation` batches have the same number of samples."""
        batches = self._sampler
        if type(batches) is not BatchSampler or not isinstance(batches.sampler, Sized) or self.length % accumulation:
            return False
        return batches.drop_last or len(batches.sampler) % batches.batch_size == 0

    def begin(self, epoch: int) -> None:
        """Copies the generators as they are now."""
        self._states, self._draws_seed = self._generators.states(), not take_over(self._loader)
        self._epoch_shift = next(
            (int(getattr(sampler, "epoch", 0) or epoch) - epoch for sampler in self._epoch_samplers()), 0
        )
        if self._script_epochs:
            self._epoch_shift = int(self._script_epochs[0]) - epoch
        self._drawn = None

    def shuffling_states(self) -> dict[int, GeneratorState]:
        """Returns the first states of the generators from which the sampler draws, by their places."""
        with self._generators.preserved(), SamplerAttributes(self._samplers).preserved():
            self._generators.load(self._states)
            before = self._generators.digest()
            next(iter(self._sampler), None)
            return {
                place: self._states[place]
                for place, after in enumerate(self._generators.digest())
                if after != before[place]
            }

    def share(self, epoch: int, states: dict[int, GeneratorState]) -> None:
        """Another worker's generators have these states before this epoch. They take the place of `run_seed`.

        So workers without a common replica all have the order of that script alone, apart from foreign seeds.
        """
        with self._generators.preserved():
            self._generators.load_some(states)  # This checks them.
        self._shared, self._drawn = {epoch: states} if states else {}, None

    def batches(self, epoch: int) -> list[Any]:
        """Returns the indices of each batch. Without `run_seed`, only the current epoch can be asked for."""
        key = (epoch, self.foreign_seeds)
        if self._drawn is None or self._drawn.key != key:
            for missed in range(max((known for known in self._shared if known <= epoch), default=epoch), epoch):
                self.batches(missed)
            first = min(self._shared, default=epoch)
            self.end_second_pass()
            own = SamplerAttributes(self._samplers)
            own.write(self._attributes)
            with self._generators.preserved(), self._hiding_set_epoch():
                if self.run_seed is None:
                    self._generators.load(self._states)
                else:
                    self._generators.seed(self.run_seed * 1_000_003 + epoch)
                    self._generators.load_some(self._shared.get(epoch, {}))
                self.skip_seeds(self.foreign_seeds)
                self._set_epoch(epoch, epoch + self._epoch_shift)  # It may seed a generator.
                before, helpers = own.read(), own.read_helpers()
                unused = Generators().digest()
                draws_seed = self._draws_seed if epoch <= first else self._draws_seed_again
                unshuffled = self._state_after_seed() if draws_seed else self._generator.get_state()
                iterator = self._iterate(epoch, draws_seed)
                batches, states = self._read(iterator), self._generators.states()
                self.shuffles = not torch.equal(unshuffled, self._generator.get_state())
                self.used_generators |= {
                    number for number, digest in enumerate(Generators().digest()) if digest != unused[number]
                }
            changed = {
                name: value
                for name, value in own.read().items()
                if None not in (value, before.get(name)) and value != before[name]
            }
            # With `run_seed` every epoch begins with these attributes, so a counter of epochs must go on by itself.
            self._attributes |= {
                name: before[name]
                for name in changed
                if self.run_seed is None or isinstance(before[name], (list, dict))
            }
            self._drawn = _Draw(key, batches, states, changed, dict(own.read_helpers().items() - helpers.items()))
            self._fit(batches)
            if epoch in self._shared:
                following = {place: after for place, after in enumerate(states) if place in self._shared[epoch]}
                self._shared = {first: self._shared[first], epoch: self._shared[epoch], epoch + 1: following}
        return self._drawn.batches

    def _iterate(self, epoch: int, draws_seed: bool) -> Iterator[object]:
        """Begins a loop over the sampler, with the draws that the loader makes there."""
        iterator: Iterator[object] = iter(self._sampler)
        if draws_seed:
            _draw_seed(self._generator)
        return iterator

    def _read(self, iterator: Iterator[object]) -> list[object]:
        bound = _ENDLESS_FACTOR * self._own_length
        limit = self._limit if self._max_batches else bound
        # A sampler may fill the same list or array again for its next batch.
        batches = list(map(copy_value, itertools.islice(iterator, limit)))[: self._max_batches]
        if not 0 < len(batches) < bound:
            raise InvalidArgument(
                f"the loader's sampler says {self._own_length} batches, "
                f"and gives {f'{bound} or more' if batches else 'none'}",
                "fix its __len__, or remove it if the sampler is endless",
            )
        return batches

    def _fit(self, batches: list[object]) -> None:
        """With `run_seed` all epochs must have one length."""
        if self._keeps_length or self.run_seed is not None:
            batches[:] = list(itertools.islice(itertools.cycle(batches), self.length))
        else:
            self._is_estimate |= len(batches) != self._own_length
            self.length = len(batches)

    def move_script_generators(self, epoch: int) -> None:
        """Lets the script's own generators make the epoch's draws, if they have the same state as the private copy.

        Then a model that the script makes later, as for the next fold, begins with the same weights as alone.
        """
        self.batches(epoch)
        assert self._drawn
        own, own_digest = self._generators.states(), self._generators.digest()
        self._generators.load(self._states)
        self.skip_seeds(self.foreign_seeds)
        are_level = map(operator.eq, own_digest, self._generators.digest())
        self._generators.load(
            [new if is_level else old for old, new, is_level in zip(own, self._drawn.states, are_level)]
        )
        self._mark = self._generator.get_state()

    def enter_loop(self) -> None:
        """Brings back the states that `leave_loop` has replaced.

        A draw from Python or NumPy since then stays visible.
        """
        if not self._at_start:
            now = Generators().states()
            self._replace(
                {place: own for place, (own, lent) in self._lent.items() if place == 0 or now[place] == lent}
            )
            self._at_start, self._lent = Generators().digest(), {}

    def leave_loop(self) -> None:
        """A global generator that the loop has not used gets the state that it has in the script alone.

        So all workers draw the same settings, data and frozen weights for a further training.
        """
        self.end_second_pass()
        before, self._at_start = self._at_start, []
        if before and self._drawn:
            own, pairs = Generators().states(), enumerate(zip(before, Generators().digest()))
            self._lent = {place: (own[place], self._drawn.states[place]) for place, (old, new) in pairs if old == new}
            self._replace({place: lent for place, (_, lent) in self._lent.items()})

    def _replace(self, states: dict[int, GeneratorState]) -> None:
        Generators().load_some(states)
        if 0 in states and self._generator is torch.default_generator:
            self._mark = self._generator.get_state()

    def forget(self, epoch: int) -> None:
        """Drops an early draw of this epoch, such as that of a snapshot.

        A callback may have changed the sampler since.
        """
        if self._drawn and self._drawn.key[0] == epoch:
            self._drawn = None

    def any_batch(self, epoch: int) -> Any:
        """Returns a batch for a dummy step, without drawing an order if there is one."""
        return self.any_batches(epoch)[0]

    def any_batches(self, epoch: int) -> list[Any]:
        return self._drawn.batches if self._drawn else self.batches(epoch)

    @property
    def has_random_neighbours(self) -> bool:
        """Whether the order inside a batch is known to have no meaning."""
        return type(self._sampler) is BatchSampler and isinstance(
            self._sampler.sampler, torch.utils.data.RandomSampler
        )

    def advance(self, epoch: int) -> None:
        """Moves on from this epoch to the next one."""
        if self.run_seed is None:
            self.batches(epoch)
            assert self._drawn
            self._states, self._draws_seed, self.foreign_seeds = self._drawn.states, self._draws_seed_again, 0
            self.end_second_pass()
            # The script may have reset its sampler.
            now = SamplerAttributes(self._samplers).read(self._drawn.attributes)
            self._attributes = {key: value for key, value in now.items() if value is not None}
            if self._script_epochs == []:  # The script never calls `set_epoch`, so the sampler stays in its epoch.
                self._epoch_shift -= 1

    def digest(self, epoch: int) -> int | None:
        """Returns a checksum of some of the epoch's batches."""
        batches = self.batches(epoch)[:: max(1, self.length // 4)]
        numbers = [key for key in keys_in(batches) if isinstance(key, int)]  # A text may be a path of this machine.
        return zlib.crc32(repr(numbers).encode())

    def state_dict(self, epoch: int) -> dict[str, object]:
        if self.run_seed is not None:  # Each worker derives the order by itself.
            return {}
        numbers = [self.foreign_seeds, self._epoch_shift, int(self._draws_seed)]
        # The run has named such a sampler, and must still be able to resume.
        digest = self.digest(epoch) if self._is_repeatable else None
        return {"states": self._states, "numbers": numbers, "digest": digest, "attributes": self._attributes}

    def load_state_dict(self, received: dict[str, Any], epoch: int) -> None:
        if self.run_seed is not None:
            return
        SamplerAttributes(self._samplers).check(received["attributes"])
        self.foreign_seeds, self._epoch_shift, draws_seed = map(int, received["numbers"])
        self._draws_seed = bool(draws_seed)
        self._states, self._attributes, self._drawn = received["states"], received["attributes"], None
        self._is_repeatable &= received["digest"] is not None
        digests = {self.digest(epoch), received["digest"]}
        if None not in digests and len(digests) > 1:
            if any(isinstance(sampler, DistributedSampler) and sampler.num_replicas > 1 for sampler in self._samplers):
                raise ValueError(
                    "its DistributedSampler must have num_replicas=1, because the run divides the batches"
                )
            raise ValueError(
                "the loader's sampler gives another order here, although its random generators have the same state"
            )

    def _epoch_samplers(self) -> list[Any]:
        return [sampler for sampler in self._samplers if hasattr(sampler, "set_epoch")]


class OwnDataOrder(Order):
    """Serves a machine whose data may differ from the run's.

    Its epoch has the run's `length`: it ends early, or repeats batches.
    """

    def __init__(self, loader: DataLoader[object], length: int | None) -> None:
        super().__init__(loader, length)
        self.length = min(length or self.length, _MAX_BATCHES)
        self._keeps_length = True

    def digest(self, epoch: int) -> None:
        """Other data have another order, so there is nothing to compare."""
