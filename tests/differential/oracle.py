"""Compares a run with the same script under plain Python. README.md states the rules."""

import collections
import json
import math
import re

import safetensors.torch
import torch

from differential.cases import EPOCH_STEPS

_MIN_SHARED_STEPS = 3
_TOLERANCE = 2e-5  # Absolute and relative. One lost sample moves a weight by about 1e-3.
_ADDED_VARIABLES = re.compile(r"PYTHONHASHSEED|PYTHONUNBUFFERED|WANDB_MODE")
# These files and entries describe a process, and not the training. Lightning counts some calls, and never reads those
# counts.
_PROCESS_FILES = {"rng_state.pth", "random_states_0.pkl", "training_args.bin"}
_OLDER = re.compile(r"\.old\d$")
_PROCESS_ENTRIES = re.compile(
    r"_runtime$|_per_second$|scheduler_progress$|optim_progress/optimizer/(zero_grad|step/current)$"
)
_DOUBTS_OF_LATENESS = {"local_steps", "lost_change", "incomplete_step"}
_DOUBTS_OF_A_COUNT = {"own_count"}
_DOUBTS_OF_AN_EDIT = {"resume_new_code": {"unchecked_edit"}, "resume_new_rate": {"unchecked_edit", "edit"}}


def errors(case, alone, shared):
    """Returns a sentence for each broken rule. These rules hold however late any process is."""
    if alone.exit_codes != [0] or not alone.updates:
        return [f"the script fails under plain Python:\n{alone.output}"]
    if case.own_habit == "cycled":  # The run must refuse the first step of the second epoch.
        is_refused = "for 0 batches of the run" in shared.output and shared.updates[-1]["step"] <= EPOCH_STEPS
        return [] if is_refused else ["the run has let the script step without a batch"]
    if case.loses_count and shared.has_had_fault:  # A stop takes one more step, and the refusal drops the next one.
        is_refused = "`seen` counts samples" in shared.output and shared.updates[-1]["step"] <= case.fault_step + 3
        return [] if is_refused else ["the run has let the script go on with a wrong count"]
    if case.edits_unfrozen_layer and shared.has_had_fault:
        is_refused = shared.exit_codes == [130, 4] and "This edit cannot take effect" in shared.output
        return [] if is_refused else ["the run has taken a new rate for a layer that a callback has added"]
    if shared.exit_codes != ([130, 0] if case.resumes and shared.has_had_fault else [0]):
        return [f"the run has ended with the exit codes {shared.exit_codes}"]
    check = _check_new_rate if case.day == "resume_new_rate" else _check_result
    return [*_check_environment(alone, shared), *check(case, alone, shared), *_check_health(case, shared)]


def shortfalls(case, shared):
    """Returns a sentence for each sign that the day has not gone as planned.

    With default settings, a busy machine can cause these.
    """
    found = []
    if case.day != "calm" and not shared.has_had_fault:
        found.append("the day's fault has not happened")
    if not case.is_healthy:
        return found
    steps = shared_steps(shared)
    if len(steps) < _MIN_SHARED_STEPS:
        found.append(f"the workers have shared only {len(steps)} steps")
    if case.day == "calm":
        # Even on a calm day, a worker may skip iterations: it starts late, or runs only its own micro-batches.
        expected = _DOUBTS_OF_A_COUNT if case.may_count else set()
        unchecked = {reason["kind"] for reason in shared.summary["unchecked"]}
        if shared.summary["verdict"] in (None, "different") or unchecked - expected:
            found.append("a healthy script has got a doubt on a calm day")
        if max(steps, default=0) <= shared.updates[-1]["step"] - EPOCH_STEPS:
            found.append("the workers have stopped sharing on a calm day")
    # On a busy machine, any worker may be late before the planned stall. The run then has its takeover earlier.
    if case.needs_takeover and not shared.summary["stalls"]:
        found.append("nobody has taken over from the stalled worker")
    return found


def shared_steps(outcome):
    """Returns the steps in which several workers have each computed only some of the samples."""
    ranks = collections.defaultdict(set)
    for update in outcome.updates:
        if 0 < len(set(update["samples"]) & set(update["own_samples"])) < len(update["samples"]):
            ranks[update["step"]].add(update["rank"])
    return [step for step, workers in ranks.items() if len(workers) > 1]


def doubts(outcome):
    return {reason["kind"] for reason in outcome.summary["differences"] + outcome.summary["unchecked"]}


def _changes_by_lateness(case):
    """Returns the doubts with which late or lost workers may change the result of a healthy script."""
    may_guess = case.draws_order_globally and case.day not in ("calm", "resume", "resume_new_code", "resume_new_rate")
    return _DOUBTS_OF_LATENESS | ({"guessed_order"} if may_guess else set())


def _check_environment(alone, shared):
    expected = alone.updates[0]["environment"] | {"PWD": str(shared.folder)}
    names = set()
    for update in shared.updates:
        found = {"PWD": str(shared.folder)} | update["environment"]
        if found["PYTHONPATH"].endswith(":" + expected["PYTHONPATH"]):  # The run puts its own folders first.
            found["PYTHONPATH"] = expected["PYTHONPATH"]
        names |= {
            name
            for name, _ in expected.items() ^ found.items()
            if name in expected or not _ADDED_VARIABLES.fullmatch(name)
        }
    if names:
        yield f"these variables differ: {', '.join(sorted(names))}"


def _check_result(case, alone, shared):
    verdict = shared.summary["verdict"]
    claims_equality = verdict == "same" or (verdict == "similar" and case.collation != "augmented")
    excuses = _changes_by_lateness(case) | (_DOUBTS_OF_A_COUNT if case.depends_on_variables else set())
    if claims_equality or (case.is_healthy and excuses.isdisjoint(doubts(shared))):
        for difference in [*_compare_updates(alone, shared)[:1], *list(_compare_files(case, alone, shared))[:3]]:
            yield f"the verdict is `{verdict}`, and {difference}"


def _check_new_rate(case, alone, shared):
    """The weights differ from those of the new script alone.

    But after the resume, the run must have its samples, rates and length.
    """
    if not (case.is_healthy and shared.has_had_fault and _changes_by_lateness(case).isdisjoint(doubts(shared))):
        return
    expected = {update["step"]: update for update in alone.updates}
    for update in shared.updates:
        step = update["step"]
        if step in expected and step > shared.summary["ledger"]["before"]:
            for name in ("samples",) if case.schedule == "plateau" else ("samples", "rates"):
                if difference := first_difference(expected[step][name], update[name], name):
                    yield f"in step {step} after the edit, {difference}"
                    return
    if case.evaluation != "early_stop" and shared.updates[-1]["step"] != max(expected):
        yield f"the edited script has ended after step {shared.updates[-1]['step']}"


def _check_health(case, shared):
    summary = shared.summary
    lost = [failure["rank"] for failure in summary["failures"]]
    if lost != ([case.victim] if case.day.startswith("kill") and shared.has_had_fault else []):
        yield f"the run has lost the workers {lost}"
    if case.resumes and shared.has_had_fault and summary["ledger"]["before"] < case.fault_step:
        yield "the resumed run has begun before the step of the stop"
    edits = _DOUBTS_OF_AN_EDIT.get(case.day, set()) if shared.has_had_fault else set()
    if not edits <= doubts(shared):
        yield "the verdict does not name the edit"
    if not case.is_healthy:
        return
    if summary["audits"]["failed"] or summary["alerts"]:
        yield "a healthy script has failed an audit, or has got an alert"
    if (
        unexpected := doubts(shared)
        - _changes_by_lateness(case)
        - edits
        - {"slicing", "uncompared_scheduler"}
        - (_DOUBTS_OF_A_COUNT if case.may_count else set())
    ):
        yield f"a healthy script has got the doubts {sorted(unexpected)}"


def _compare_updates(alone, shared):
    """Each update of each process must equal the update with the same number alone."""
    expected = {update["step"]: update for update in alone.updates}
    found = []
    for update in shared.updates:
        step = update["step"]
        for name in ("samples", "rates", "weights") if step in expected else ():
            if difference := first_difference(expected[step][name], update[name], name):
                found.append(f"in step {step} of worker {update['rank']}, {difference}")
    if steps := expected.keys() ^ {update["step"] for update in shared.updates}:
        found.append(f"only one side has made the steps {sorted(steps)}")
    return found


def _compare_files(case, alone, shared):
    expected, found = saved_files(alone), saved_files(shared)
    for name, content in sorted(expected.items()):
        # A script that starts again has lost its variables. The run then keeps the file that the script replaces, and
        # names it.
        copies = [copy for copy in found if copy.startswith(f"{name}.old")] if case.restarts_a_script else []
        named = [found[copy] for copy in copies if copy in shared.output and case.has_own_loop]
        if name not in found:
            # A main process may die between a step and its save.
            if not (name == f"loss-of-step-{case.fault_step}" and case.day == "kill_main"):
                yield f"{name} is missing"
        elif all(first_difference(content, candidate, name) for candidate in (found[name], *named)):
            yield first_difference(content, found[name], name)
        for known in (name, *copies):
            found.pop(known, None)
    for name in found:
        if name.endswith("/paceline.json"):  # The run adds its step to a state of Accelerate.
            continue
        if case.restarts_a_script and _OLDER.search(name):  # The run keeps a file that the script removes.
            continue
        # If Lightning saves during a stop, the resumed run saves that step again under another name, and deletes only
        # its own file.
        if not (case.resumes and re.search(rf"step={shared.summary['ledger']['before']}(-v1)?\.ckpt$", name)):
            yield f"only the run has written {name}"


def saved_files(outcome):
    out = outcome.folder / "out"
    return {
        str(path.relative_to(out)): _plain(_load(path), str(outcome.folder))
        for path in out.rglob("*")
        if path.is_file()
    }


def _load(path):
    if not path.stat().st_size:
        return "an empty file"
    name = _OLDER.sub("", path.name)
    if name in _PROCESS_FILES:
        return None
    if name.endswith(".json"):
        return json.loads(path.read_text())
    if name.endswith(".safetensors"):
        return safetensors.torch.load_file(path)
    return torch.load(path, weights_only=False)  # The test's own script has written the file.


def _plain(value, folder):
    """Returns the value as dictionaries, lists and scalars, without the name of its side's folder."""
    if isinstance(value, dict):
        return {_plain(key, folder): _plain(entry, folder) for key, entry in value.items()}
    if isinstance(value, (list, tuple, collections.deque)):
        return [_plain(entry, folder) for entry in value]
    if isinstance(value, torch.Tensor):
        return value.tolist()
    return value.replace(folder, "") if isinstance(value, str) else value


def first_difference(expected, found, place):
    """Describes the first difference beyond rounding, or returns None."""
    if _PROCESS_ENTRIES.search(place):
        return None
    if isinstance(expected, dict) and isinstance(found, dict):
        if keys := expected.keys() ^ found.keys():
            return f"{place} has {keys} on only one side"
        keys = expected.keys()
    elif isinstance(expected, list) and isinstance(found, list):
        if len(expected) != len(found):
            return f"{place} has {len(found)} entries for {len(expected)}"
        keys = range(len(expected))
    else:
        are_floats = isinstance(expected, float) and isinstance(found, float)
        is_equal = (
            math.isclose(expected, found, rel_tol=_TOLERANCE, abs_tol=_TOLERANCE) if are_floats else expected == found
        )
        return None if is_equal else f"{place} is {found!r:.60} for {expected!r:.60}"
    differences = (
        first_difference(expected[key], found[key], f"{place}/{key}") for key in keys if expected[key] != found[key]
    )
    return next(filter(None, differences), None)
