"""Converts the positions that the run assigns into the samples of forward and backward passes."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterable, Sequence, Sized
from typing import Any

from paceline._base.backend import Assignment, Part
from paceline._data.generators import mix_seed

# Gives the batches of a step. A sampler may yield anything as a batch, but usually it yields a list of indices.
BatchesOf = Callable[[int], Sequence[Any]]


class SeededBatch(list[object]):
    """The indices of a batch, with the seed for its augmentation.

    The seed is sent with them to a loader's processes.
    """

    def __init__(self, indices: Iterable[object], seed: int) -> None:
        super().__init__(indices)
        self.seed = seed


@dataclasses.dataclass(frozen=True)
class Iteration:
    """One run of the loop's body on one batch.

    Attributes
    ----------
    indices
        What the loader's sampler would give for this batch: usually a list of sample indices. It is None without a
        loader.
    weight
        The samples of the iteration over those of the script's batch. It is 0 for a dummy, whose gradient does not
        count.
    exchanges
        Whether the workers average their gradients after each backward pass of it. Otherwise gradients only
        accumulate.
    updates
        Whether the optimizer and the schedulers may step in it.
    seed
        Seed of the global generators for the iteration, under a gradient code.
    factor
        Factor for the gradient of the iteration.
    whole
        The indices of the script's batch, if `keeps_iterations` is false and the iteration has only some of them.
    ends_batch
        Whether this is the last iteration of a batch. It is None unless `memory.Accumulator` adds up the window's
        iterations.
    """

    indices: Any
    weight: float
    exchanges: bool = True
    updates: bool = True
    seed: int | None = None
    factor: float = 1.0
    whole: Any = None
    ends_batch: bool | None = None


@dataclasses.dataclass(frozen=True)
class Division:
    """Says how a window, which has the batches of one optimizer step, is divided among the workers.

    Attributes
    ----------
    batch_size
        The samples of the script's batch. It is 0 if a batch cannot be divided.
    accumulation
        The batches of a window.
    keeps_iterations
        True: the script counts its batches, so every worker gets a slice of each. False: workers get whole batches
        where possible.
    min_samples
        Minimum number of samples in a part that is not empty.
    pads_window
        Whether dummies stand in for the other workers' batches, without `keeps_iterations`. The script may then count
        its batches too.
    """

    batch_size: int = 0
    accumulation: int = 1
    keeps_iterations: bool = True
    min_samples: int = 1
    pads_window: bool = False

    @property
    def global_batch(self) -> int:
        """Positions in a window."""
        return max(1, self.batch_size * (1 if self.keeps_iterations else self.accumulation))

    def samples_of(self, one: Iteration) -> float:
        """A batch of unknown size counts as one sample."""
        if one.weight and self.batch_size and one.indices is not None:
            return len(one.indices)
        return one.weight * max(1, self.batch_size)

    def boundary(self, position: int, samples: int) -> int:
        """Maps a position to a sample's number, if the window has `samples` instead of `global_batch`."""
        if samples == self.global_batch:
            return position
        # Some scripts fail on one sample, or on an odd number.
        min_samples = max(self.min_samples, 2 if self.batch_size >= 8 else 1)
        groups = max(1, samples // min_samples)
        group = (2 * position * groups + self.global_batch) // (2 * self.global_batch)
        return samples if group >= groups else group * min_samples

    def shrink(self, batch: Any) -> Any:
        """Returns a small dummy. Many scripts fail on a single sample, for example after `squeeze()`."""
        return batch[: max(2, self.min_samples)] if self.batch_size else batch

    def partition(self, part: Part, seed: int, batches_of: BatchesOf, dummy: object) -> list[Iteration]:
        """Returns the iterations of a code's partition. All workers that compute it have the same `seed`."""
        iterations = self.iterations(Assignment(part.step, "pushed", [part]), batches_of, dummy)
        if self.keeps_iterations:
            # Dummies fill a short window, because the script counts its batches.
            missing = self.accumulation - len(iterations)
            iterations = self.as_one_gradient(
                iterations + [Iteration(iterations[0].indices[: max(2, self.min_samples)], 0.0)] * missing,
                len(batches_of(part.step)),
            )
        seeds = [mix_seed(seed, number) for number in range(len(iterations))]
        return [
            dataclasses.replace(one, indices=SeededBatch(one.indices, mix_seed(seed)), seed=seed)
            for one, seed in zip(iterations, seeds)
        ]

    def selection(self, batches: Sequence[Sized], own: Sequence[list[int]], dummy: object) -> list[Iteration]:
        """Returns the iterations for some samples of each batch. `own` has their indices."""
        dummy = self.shrink(dummy)
        iterations = [Iteration(taken or dummy, len(taken) / len(batch)) for taken, batch in zip(own, batches)]
        if self.keeps_iterations and self.accumulation > 1:
            return self.as_one_gradient(iterations, len(batches))
        if not self.pads_window:
            iterations = [one for one in iterations if one.weight] or iterations[:1]
        return with_one_exchange(iterations)

    def as_one_gradient(self, slices: list[Iteration], batches: int) -> list[Iteration]:
        """Gives each iteration a factor, so that their gradients can be sent as one sum.

        A push has only one weight, but it may hold unequal shares of the window's batches.
        """
        total = sum(iteration.weight for iteration in slices) or 1.0
        return [dataclasses.replace(one, factor=batches * one.weight / total) for one in with_one_exchange(slices)]

    def iterations(self, assignment: Assignment, batches_of: BatchesOf, dummy: object) -> list[Iteration]:
        """Returns at least one iteration. `batches_of` gives the batches of a step, and `dummy` is any batch."""
        dummy = self.shrink(dummy)
        if self.keeps_iterations and self.batch_size:
            return self._slices(assignment, batches_of, dummy)
        iterations = [one for part in assignment.parts for one in self._micro_batches(part, batches_of(part.step))]
        if self.pads_window:
            iterations = self._padded(iterations, assignment, batches_of, dummy)
        if not iterations:
            iterations = [Iteration(dummy, 0.0)] * (self.accumulation if self.keeps_iterations else 1)
        return with_one_exchange(iterations)

    def _padded(
        self,
        iterations: list[Iteration],
        assignment: Assignment,
        batches_of: BatchesOf,
        dummy: object,
    ) -> list[Iteration]:
        """Each iteration keeps the place of its batch in the window."""
        batches = [] if assignment.is_extra else batches_of(assignment.step)
        missing = (len(batches) or self.accumulation) - len(iterations)
        end = assignment.parts[-1].end if assignment.parts else 0
        before = min(
            missing, max(0, len(self._micro_batches(Part(assignment.step, 0, end), batches)) - len(iterations))
        )
        return [Iteration(dummy, 0.0)] * before + iterations + [Iteration(dummy, 0.0)] * (missing - before)

    def _slices(self, assignment: Assignment, batches_of: BatchesOf, dummy: object) -> list[Iteration]:
        own = [] if assignment.is_extra else batches_of(assignment.step)
        count = len(own) or self.accumulation
        indices: list[list[object]] = [[] for _ in range(count)]
        weights = [0.0] * count
        for part in assignment.parts:
            for number, batch in enumerate(batches_of(part.step)):
                taken = batch[self.boundary(part.begin, len(batch)) : self.boundary(part.end, len(batch))]
                indices[number % count].extend(taken)
                weights[number % count] += len(taken) / max(1, len(batch))
        # One exchange serves all batches only if this worker has the same share of each.
        is_even = len({len(own_batch) for own_batch in own}) == 1
        return [
            Iteration(indices[index] or dummy, weights[index], exchanges=not is_even or index == count - 1)
            for index in range(count)
        ]

    def _micro_batches(self, part: Part, batches: Sequence[Any]) -> list[Iteration]:
        """Cuts a part where the script's batches end."""
        if not self.batch_size:
            return [Iteration(whole_batch, 1.0) for whole_batch in batches]
        samples = sum(map(len, batches))
        begin, end = (self._snapped(self.boundary(unit, samples), batches) for unit in (part.begin, part.end))
        iterations = []
        for batch in batches:
            if len(taken := batch[max(begin, 0) : max(end, 0)]):
                iterations.append(
                    Iteration(taken, len(taken) / len(batch), whole=batch if len(taken) < len(batch) else None)
                )
            begin, end = begin - len(batch), end - len(batch)
        return iterations

    def _snapped(self, sample: int, batches: Sequence[Sized]) -> int:
        """Moves a boundary to the end of a batch if it would cut off less than `min_samples` samples."""
        first = 0
        for batch in batches:
            end = first + len(batch)
            if sample < end:
                if sample - first < self.min_samples:
                    return first
                return sample if end - sample >= self.min_samples else end
            first = end
        return sample


def with_one_exchange(iterations: list[Iteration]) -> list[Iteration]:
    """Lets only the last iteration exchange its gradients."""
    return [dataclasses.replace(one, exchanges=number == len(iterations)) for number, one in enumerate(iterations, 1)]
