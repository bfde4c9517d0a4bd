"""Runs inside a generated script.

It records each update through PyTorch's hooks, and does not ask Paceline what has happened.

If the folder has a `day.json`, the probe also imitates slow machines, and causes the day's fault.
"""

import contextlib
import json
import os
import pathlib
import signal
import time

import torch

_DEADLINE = 180  # seconds


class Tracer(torch.nn.Embedding):
    """A bias for each sample. Its gradient shows the samples of an update, whichever workers have computed them."""

    def reset_parameters(self):
        torch.nn.init.zeros_(self.weight)


class Recorder:
    def __init__(self, net, rank):
        self._net = net
        self._rank = rank
        self._own_samples = set()

    def before_forward(self, tracer, inputs):
        if tracer.training:
            self._own_samples.update(inputs[0].tolist())

    def after_update(self, optimizer, *_):
        """The number of the step lives in the optimizer's state, so it follows the weights to other processes."""
        tracer = self._net.tracer.weight
        step = optimizer.state[tracer]["updates"] = _steps_of(self._net, optimizer) + 1
        record = {
            "step": step,
            "rank": self._rank,
            "samples": tracer.grad.any(1).nonzero().flatten().tolist(),
            "own_samples": sorted(self._own_samples),
            "rates": [group["lr"] for group in optimizer.param_groups],
            "weights": torch.cat([weight.detach().flatten() for weight in self._net.parameters()]).tolist(),
            "environment": dict(os.environ),
        }
        self._own_samples.clear()
        _write(record)


class Day:
    def __init__(self, plan, steps):
        import paceline

        self.rank = paceline.rank()
        self._status = paceline.status
        self._plan = plan
        self._steps = steps

    def await_others(self):
        """The training is short, so a worker that starts late would miss it."""
        pathlib.Path(f"ready-{self.rank}").touch()
        _wait_until(
            lambda: all(os.path.exists(f"ready-{rank}") for rank in range(len(self._plan["sample_seconds"]))),
            _DEADLINE,
        )

    def before_forward(self, tracer, inputs):
        plan = self._plan
        if (
            self.rank == plan["victim"]
            and self._steps() >= plan["fault_step"]
            and not os.path.exists(f"fault-{plan['fault']}")
        ):
            self._cause_fault(plan["fault"], tracer.training)
        if tracer.training:
            time.sleep(plan["sample_seconds"][self.rank] * len(inputs[0]))

    def _cause_fault(self, fault, is_training):
        if fault == "calm" or (fault == "stall" and not is_training):
            return
        pathlib.Path(f"fault-{fault}").touch()
        if fault == "kill":
            os.kill(os.getpid(), signal.SIGKILL)
        elif fault == "stall":
            # After any step, the run may wait for the main worker.
            later_updates = f"{self._steps() + (2 if self.rank else 1)}-*"
            _wait_until(lambda: any(pathlib.Path("updates").glob(later_updates)), self._plan["stall_seconds"])
        else:
            _press_ctrl_c()
            _wait_until(lambda: self._status()["phase"] != "training", _DEADLINE)


def watch(net, optimizer):
    os.makedirs("updates", exist_ok=True)
    rank = 0
    if (plan := pathlib.Path("day.json")).exists():
        day = Day(json.loads(plan.read_text()), lambda: _steps_of(net, optimizer))
        net.tracer.register_forward_pre_hook(day.before_forward)
        day.await_others()
        rank = day.rank
    recorder = Recorder(net, rank)
    net.tracer.register_forward_pre_hook(recorder.before_forward)
    optimizer.register_step_post_hook(recorder.after_update)


def watch_policy(net, optimizer, read_state=dict):
    """Records each batch. Under a policy only the servers make updates, so the step comes from Paceline."""
    import paceline

    os.makedirs("updates", exist_ok=True)
    is_shared = os.path.exists("day.json")
    day = json.loads(pathlib.Path("day.json").read_text()) if is_shared else {"command": 0, "stop_step": None}

    def before_forward(*_):
        session = paceline.Session.current()
        if session and session.window.is_dry_run:  # The run begins only after the audit.
            return
        record = {
            "step": paceline.steps(),
            "rank": paceline.rank(),
            "command": day["command"],
            "time": time.monotonic(),
            "rate": optimizer.param_groups[0]["lr"],
        }
        _write(record | read_state())
        # No worker completes its first batch before the other one has a batch too, unless that one leaves it out.
        if is_shared and not (session.setup.checked_batch and session.window.weight == 1):
            pathlib.Path(f"ready-{day['command']}-{paceline.rank()}").touch()
            _wait_until(lambda: all(os.path.exists(f"ready-{day['command']}-{rank}") for rank in (0, 1)), _DEADLINE)
        # Each worker waits here, so none can end the training first.
        if day["stop_step"] and paceline.steps() >= day["stop_step"]:
            with contextlib.suppress(FileExistsError):  # A second Ctrl+C would not wait for the checkpoint.
                pathlib.Path("fault-stop").touch(exist_ok=False)
                _press_ctrl_c()
            _wait_until(lambda: paceline.status()["phase"] != "training", _DEADLINE)

    net.tracer.register_forward_pre_hook(before_forward)


def _write(record):
    draft = pathlib.Path(f"updates/{record['step']}-{os.getpid()}-{time.monotonic_ns()}")
    draft.write_text(json.dumps(record))
    draft.rename(draft.with_suffix(".json"))


def _press_ctrl_c():
    os.kill(int(pathlib.Path("pid").read_text()), signal.SIGINT)


def _steps_of(net, optimizer):
    return optimizer.state.get(net.tracer.weight, {}).get("updates", 0)


def _wait_until(is_done, seconds):
    end = time.monotonic() + seconds
    while not is_done() and time.monotonic() < end:
        time.sleep(0.03)
