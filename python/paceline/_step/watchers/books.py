"""Compares the script's calls of `backward()` and `optimizer.step()` with the batches that the run has given it."""

from __future__ import annotations


from torch.optim import Optimizer

from paceline._base import advice
from paceline._base.backend import Effect
from paceline._state.tensors import parameters_of
from paceline._step.step import Step
from paceline._step.watchers.sharing import Sharing
from paceline._step.watchers.watcher import PhaseParts, PhaseWatcher
from paceline._step.window import Kind
from paceline.errors import InvalidArgument

_NO_GRAD = "To evaluate or count on that loader, put `with torch.no_grad():` around the whole loop"


def _entry(batches: int, passes: int, steps: int) -> str:
    calls = f"{passes} backward() and {steps} optimizer.step()"
    return f"the script has made {calls} for {batches} {'batch' if batches == 1 else 'batches'} of the run"


class Books(PhaseWatcher):
    """Serves both engines. After a passed audit, lockstep's `SkipTracker` lets the whole batch decide on a skip."""

    def __init__(self, parts: PhaseParts, sharing: Sharing) -> None:
        super().__init__(parts)
        self._sharing = sharing
        self.windows = 0  # Windows after which the script has asked for a batch.
        self._has_trained = self._has_trained_in_loop = False
        self._untrained_parts = 0  # Windows of the open loop that have lacked samples, and were not trained.
        self._has_skipped_part = self._skips_by_size = self._has_lost_batch = False
        self._dropped = ""  # Entry of a part without a step. The servers first check if it only accumulates.

    def take_batch(self, last: Step) -> None:
        """The script asks for the batch after this window."""
        window, setup, is_part = last.window, self._setup, self._sharing.is_part
        self.windows += 1
        if last.has_trained:
            self._has_trained = self._has_trained_in_loop = True
            if window.trains and is_part and setup.settings.policy and not (last.has_stepped or last.has_updated):
                self._dropped = _entry(len(window.iterations), last.backward_passes, 0)
            return
        self._untrained_parts += is_part or not window.counts
        if self._replica.optimizers and not last.has_stepped and self._may_differ_alone(last):
            fix = (
                f"train each batch before you take the next one. If a step needs several, {advice.accumulation()}, "
                "and call paceline.weight(n) if it divides by n tokens. Skip or read ahead inside the loader, for "
                f"example with drop_last=True. {_NO_GRAD}"
            )
            self._sharing.stop("untrained_batch", _entry(len(window.iterations), 0, 0), fix, since=None)

    def _may_differ_alone(self, last: Step) -> bool:
        """Nothing shows whether the script has dropped the batch, or kept it for a later step."""
        window, setup, progress = last.window, self._setup, self._replica.progress
        if not self._backend.replicates and window.trains and self._sharing.is_part:
            return True
        may_seek = not self._has_trained and (progress.run_start > 0 or setup.origin.get("steps"))
        if may_seek or window.rule.has_passed_audit or not self._sharing.may_divide:
            return False
        if window.traits.measures:  # A single part may have nothing to train.
            return not self._has_trained and self._untrained_parts > 1
        return window.trains and bool(window.audit.number if self._backend.replicates else setup.settings.size > 1)

    def take_other_batch(self, since: int) -> None:
        """The script takes a batch from a loader that the run does not share. It took the last one at `since`."""
        if self.windows == since + 1 and self._sharing.is_part:
            cause = "the script takes a batch from a second loader in each step, and the run shares only the first one"
            fix = (
                "give paceline.prepare() one object whose __iter__ returns zip(first, second), with equal batch sizes"
            )
            self._sharing.stop("second_loader", cause, fix)

    def check_step_without_batch(self, optimizer: Optimizer) -> None:
        """Raises InvalidArgument unless the step only applies the gradients that the last batches have left.

        The main worker cannot make such a step alone either, because the script may have kept parts of batches.
        """
        setup, passes = self._setup, self._gradients.backward_passes
        # Another worker may have been idle, so its old gradients prove nothing.
        if not (setup.order and (passes or setup.settings.is_main_now)) or self._cursor.is_behind:
            return
        gradients = [parameter.grad for parameter in parameters_of(optimizer) if parameter.grad is not None]
        is_left = self._replica.progress.open_steps or not any(one.to_dense().any() for one in gradients)
        if not gradients or (self._backend.replicates and is_left and not passes):
            return
        if not setup.has_own_loop:  # The framework's training is over, and has its own result.
            return self._report(Effect.DIFFERENCE, "outside_loop", _entry(0, passes, 1))
        raise InvalidArgument(
            _entry(0, passes, 1),
            "step only inside the loop over the prepared loader. Instead of itertools.cycle(loader), which stores "
            "the batches, write `while True: yield from loader`. If a prefetcher reads ahead, "
            + advice.choose("give it to paceline.prepare()", "leave it out"),
        )

    def after_window(self, step: Step) -> None:
        """Reports a batch that all workers have skipped, if the script has ever trained one whose part it skipped."""
        window, dropped, self._dropped = step.window, self._dropped, ""
        if dropped:
            fix = "call optimizer.step() after each backward(), and limit large gradients with clip_grad_norm_"
            self._sharing.stop("skipped_part", f"{dropped}, but the other workers' parts would count", fix, since=None)
        if window.kind is Kind.WHOLE_REPEAT:
            self._skips_by_size |= self._has_skipped_part and not step.has_skipped
            self._has_skipped_part = False
        elif window.assignment:
            self._has_skipped_part = step.has_skipped and window.trains
            self._has_lost_batch |= self._has_skipped_part and not step.is_aborted and window.iterations[0].weight < 1
        if self._skips_by_size and self._has_lost_batch:
            text = "all workers have skipped their parts of a batch that the script alone may have trained"
            self._report(Effect.UNCHECKED, "skipped_batch", f"{text}. {advice.WHOLE_BATCHES}")

    def end_loop(self, is_early: bool = False) -> None:
        """A loop that never trains needs all samples, for example for their mean."""
        parts, self._untrained_parts = self._untrained_parts, 0
        has_trained, self._has_trained_in_loop = self._has_trained_in_loop, False
        is_judged = self._setup.has_own_loop and self._setup.settings.is_main_now and not self._cursor.is_behind
        if has_trained or not (parts and is_judged and self._replica.optimizers):
            return
        text, progress = f"{_entry(parts, 0, 0)}, and a worker gets only its share of them", self._replica.progress
        if progress.updates <= progress.run_start and not (is_early or self._setup.phase.training):
            raise InvalidArgument(text, f"{_NO_GRAD}. If the loop skips short batches, use drop_last=True instead")
        self._report(Effect.DIFFERENCE, "untrained_loop", f"{text}. {_NO_GRAD}")

    def break_loop(self, step: Step) -> None:
        self._has_trained_in_loop |= step.has_updated or step.has_stepped
        self.end_loop(is_early=True)

    def end_training(self, left: Step | None = None) -> None:
        """A script may train on by hand. Weights that it has only loaded are its own choice."""
        passes, setup = self._gradients.backward_passes, self._setup
        if passes and not left and setup.order and setup.settings.is_main_now and not self._replica.is_as_trained():
            text = f"{_entry(0, passes, 0)}, and has ended with other weights than the run"
            self._report(Effect.UNCHECKED, "final_weights", text)
