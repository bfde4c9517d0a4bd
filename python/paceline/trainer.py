"""Hugging Face's `Trainer` as a worker of a run."""

from __future__ import annotations

import json
import math
import pathlib
from typing import Any

import transformers

from paceline import script

__all__ = ["TrainerCallback"]


class _NotTheFirst:
    """What `Trainer` asks who it is, so that only the first worker starts trackers of experiments."""

    process_index = 1

    def __init__(self, state: Any) -> None:
        self._state = state

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):  # asked for by those who copy it
            raise AttributeError(name)
        return getattr(self._state, name)


class TrainerCallback(transformers.TrainerCallback):
    """Makes a `transformers.Trainer` a worker of `paceline run`.

    Only the parameters that train travel: of a model with LoRA adapters some megabytes. The first worker prints,
    evaluates and saves; on the others `train()` ends the process. Without `paceline run` it does nothing.

    With `resume_from_checkpoint`, all machines need the checkpoint. An epoch that was interrupted begins anew.

    Examples
    --------
    `trainer = Trainer(model, args, train_dataset=data, callbacks=[paceline.TrainerCallback()])`
    """

    def __init__(self) -> None:
        self._epochs = 0  # of all workers
        self._is_between_epochs = True

    def on_init_end(self, args: Any, state: Any, control: Any, **with_: Any) -> None:
        if script.in_run():
            args.ignore_data_skip = True  # no worker could skip what all have trained
        if not script.is_main() and args.distributed_state is not None:
            args.distributed_state = _NotTheFirst(args.distributed_state)

    def on_train_begin(self, args: Any, state: Any, control: Any, **with_: Any) -> None:
        if not script.in_run():
            return
        try:
            self._in_an_epoch = math.ceil(len(with_["train_dataloader"]) / args.gradient_accumulation_steps)
            self._epochs = state.global_step // self._in_an_epoch
            steps = state.global_step if args.max_steps > 0 else self._epochs * self._in_an_epoch
        except TypeError:  # a stream: max_steps ends it
            self._in_an_epoch = 0
            steps = state.global_step
        script.prepare(
            with_["model"],
            with_["train_dataloader"],
            with_["optimizer"],
            with_["lr_scheduler"],
            _trainer_window=args.gradient_accumulation_steps,
        )
        script.plan_steps(steps, state.max_steps, self._epochs)

    def on_step_end(self, args: Any, state: Any, control: Any, **with_: Any) -> None:
        self._is_between_epochs = False
        if script.is_done():
            self._finish(args, control)
        self._hold_back(control)

    def on_epoch_end(self, args: Any, state: Any, control: Any, **with_: Any) -> None:
        self._epochs += 1
        self._is_between_epochs = True
        if script.in_run() and self._in_an_epoch:  # whoever was started again has missed some
            self._epochs = max(self._epochs, (script.first_step() + script.steps()) // self._in_an_epoch)
        is_last = args.max_steps <= 0 and self._epochs >= math.ceil(args.num_train_epochs)
        if script.is_done() or (script.in_run() and is_last):
            self._finish(args, control)
        self._hold_back(control)

    def on_save(self, args: Any, state: Any, control: Any, **with_: Any) -> None:
        """A `Trainer` counts its own steps. Whoever resumes has to know those of all workers."""
        if not script.in_run():
            return
        path = pathlib.Path(args.output_dir, f"checkpoint-{state.global_step}", "trainer_state.json")
        saved = json.loads(path.read_text())
        done = script.steps()
        if self._in_an_epoch and self._is_between_epochs and not script.is_done():
            done -= done % self._in_an_epoch  # the others have begun the next epoch
        done = min(script.first_step() + done, state.max_steps)
        if self._in_an_epoch:
            saved["epoch"] = done / self._in_an_epoch
        saved["global_step"] = done
        path.write_text(json.dumps(saved, indent=2) + "\n")

    def on_train_end(self, args: Any, state: Any, control: Any, **with_: Any) -> None:
        if script.rank() > 0:
            raise SystemExit(0)  # what follows in the script is for one process

    def _finish(self, args: Any, control: Any) -> None:
        """`Trainer` does this at its last step, which no worker of several reaches."""
        control.should_training_stop = True
        control.should_save |= args.save_strategy == "steps"
        control.should_evaluate |= args.eval_strategy == "steps"

    def _hold_back(self, control: Any) -> None:
        if not script.is_main():
            control.should_log = control.should_evaluate = control.should_save = False
