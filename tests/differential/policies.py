"""Cases under a policy.

Their workers call no optimizer, so these cases compare counts and the final state. README.md states the rules.
"""

import dataclasses
import json
import sys

from conftest import PACELINE

from differential import oracle, runner
from differential.cases import EPOCH_STEPS, STEP_SAMPLES, TEMPLATES

_STOP_STEP = EPOCH_STEPS + 3


@dataclasses.dataclass(frozen=True)
class PolicyCase:
    """`loop` also chooses the fault.

    The run of `declared` is stopped and resumed. `accelerate` resumes from its own checkpoint.
    """

    loop: str
    policy: str
    last_step = 4 * EPOCH_STEPS

    def __str__(self):
        return f"{self.policy}-{self.loop}"

    @property
    def is_exact(self):
        """Whether the workers divide each batch, and so must give the values of plain Python.

        Otherwise each batch stays whole.
        """
        return self.policy == "bsp"

    def script(self):
        return TEMPLATES.get_template("policy.py.jinja").render(
            vars(self), case=self, step_samples=STEP_SAMPLES, epoch_steps=EPOCH_STEPS
        )


def run_alone(case, folder, variables):
    runner.write_script(case.script(), folder)
    codes = [
        runner.execute([sys.executable, "train.py"], folder, variables)
        for _ in range(2 if case.loop == "accelerate" else 1)
    ]
    return runner.Outcome.read(folder, codes)


def run_shared(case, folder, variables):
    runner.write_script(case.script(), folder)
    options = ["--sync", case.policy, "--set", f"sync.split_batches={'on' if case.is_exact else 'off'}"]
    if case.loop == "accelerate" and not case.is_exact:
        options += ["--accept-difference", "counter"]
    commands = [options, ["--resume", "latest"] if case.loop == "declared" else options]
    codes = []
    for number, words in enumerate(commands):
        stops = case.loop == "declared" and number == 0
        (folder / "day.json").write_text(json.dumps({"command": number, "stop_step": _STOP_STEP if stops else None}))
        codes.append(runner.execute([PACELINE, "run", "-np", "2", *words, "train.py"], folder, variables))
    return runner.Outcome.read(folder, codes)


def errors(case, alone, shared):
    """Returns a sentence for each broken rule. All rules hold however late any process is."""
    if any(code != 0 for code in alone.exit_codes):
        return [f"the script fails under plain Python:\n{alone.output}"]
    if shared.exit_codes != {"declared": [130, 0], "accelerate": [0, 0]}[case.loop]:
        return [f"the run has ended with the exit codes {shared.exit_codes}"]
    return [
        *_check_sharing(shared),
        *_check_resume(shared),
        *_check_rates(alone, shared),
        *_check_result(case, alone, shared),
    ]


def _check_sharing(shared):
    for command in range(len(shared.exit_codes)):
        if {batch["rank"] for batch in shared.updates if batch["command"] == command} != {0, 1}:
            yield f"the workers have not shared the steps of command {command}"


def _check_resume(shared):
    """The main script's state only grows. Its step may go back, if a stop has dropped the batch of a slower worker.

    The script may give its state before its last batch begins. In that batch, its average catches up with steps that
    the stop drops. So the average is compared with the batch before.
    """
    own = _batches_of(shared, 0)
    first = [batch for batch in own if batch["command"] == 0]
    second = [batch for batch in own if batch["command"] == 1]
    for name, earlier in (("scale", first), ("averaged", first[:-1])):
        if earlier and second and second[0].get(name, 0) < earlier[-1].get(name, 0):
            yield f"the resume has set `{name}` back from {earlier[-1][name]} to {second[0][name]}"


def _check_rates(alone, shared):
    """Each batch has the rate of its step, or 0 after the schedule's end.

    A worker's very first batch is an exception. Only its first call of the scheduler shows that the schedule follows
    steps.
    """
    rates = [batch["rate"] for batch in _batches_of(alone, 0)]
    for batch in [*_batches_of(shared, 0)[1:], *_batches_of(shared, 1)[1:]]:
        expected = rates[batch["step"]] if batch["step"] < len(rates) else 0.0
        if difference := oracle.first_difference(expected, batch["rate"], "the rate"):
            yield f"in step {batch['step']} of worker {batch['rank']}, {difference}"
            return


def _batches_of(outcome, rank):
    return sorted((batch for batch in outcome.updates if batch["rank"] == rank), key=lambda batch: batch["time"])


def _check_result(case, alone, shared):
    expected, found = (oracle.saved_files(outcome)["result.pt"] for outcome in (alone, shared))
    expected["counts"]["steps"] = case.last_step  # Outside a run, `paceline.steps()` does not follow Accelerate.
    for part in ("counts", "values") if case.is_exact else ("counts",):
        for name in expected[part]:
            if difference := oracle.first_difference(expected[part][name], found[part][name], f"{part}/{name}"):
                yield difference
