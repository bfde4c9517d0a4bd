"""A calm run prints at most ten lines of its own, apart from progress and losses.

A busy machine adds lines, so this file lists what slowness alone can cause. Any other line counts, and so does a new
one.
"""

import json
import re

MAX_LINES = 10

PROGRESS = (
    r"step \d+\b",
    r".*\d\S* (samples|steps)/s",
    r"training loss of ",
    r"\S+: \[[# ]{20}\] ",
    r".* joins with \d+ workers?$",
    r"waiting up to \d+ s for \d+ more machine",
)
# Only the first plan counts.
PLANS = (
    r"\d+ workers (split|share|make synchronous steps) ",
    r"worker \d.* trains alone, ",
    r"one worker trains without a code",
)
DELAYS = (
    r"stalls: ",
    r"still waiting for ",
    r"everybody waits for ",
    r"waiting for the main script",
    r"the run waits for late workers",
    r"the network is too slow",
    r"this run is slower than one machine",
    r"small parts of a batch are expensive here",
    r"the network limits this run",
    r"network: ",
    r".* has been silent for ",
)
# These may have many consequences, so the run is not calm.
TROUBLES = (
    r"(reason|doubt|alerts|lost): ",
    r".*(sharing|slicing) has changed ",
    r".*(is lost|is out|is back|is still working|has failed)",
    r".*(not answer|cannot be reached|no longer responds|trying again)",
    r"(?!worker 0 on .* is the main worker).*from now on",  # With -np 0, a calm run names its first main worker.
    r".*(If it still trains|cannot clean up|goes on without|killing what still runs|--sync elastic_bsp)",
)


def _is_any(patterns, line):
    return any(re.match(f"paceline: (warning: )?{pattern}", line) for pattern in patterns)


def without_delays(lines):
    return [line for line in lines if not _is_any(DELAYS, line)]


def check_lines(errors, folder):
    """`errors` is the standard error of a run that has ended, and `folder` is that run's folder."""
    messages = re.findall(r"^paceline: .*(?:\n .*)*", errors, re.MULTILINE)
    assert messages, errors
    if any(_is_any(TROUBLES, message) for message in messages):
        return
    if json.loads((folder / "history.json").read_text())["status"]["alerts"]:
        return
    plans = [message for message in messages if _is_any(PLANS, message)]
    others = [message for message in messages if not _is_any(PROGRESS + PLANS + DELAYS, message)]
    counted = "\n".join(plans[:1] + others)
    assert len(counted.splitlines()) <= MAX_LINES, counted
