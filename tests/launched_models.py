"""A small C++ model for the tests of `paceline train` under a launcher."""

import json
import subprocess

from conftest import BIN, PACELINE, wait_for

SAMPLES = 2400
CONFIG = f"""
model.name = "softmax"
data.name = "synthetic"
train = {{ samples = {SAMPLES}, batch_size = 8, evaluate = false }}
sync.policy = "bsp"
cluster = {{ workers = 2, servers = 1, lost_after = 6, step_floor_ms = [1, 1] }}
"""
# It fails without its data. tests/e2e/quick_worker.cc explains the file `hold`.
WORKER = f"""#!/bin/sh -e
test -e "$(sed -n 's/^path = "\\(.*\\)"/\\1/p' "$1/config.toml")"
exec {BIN}/quick_worker "$@"
"""


def command(folder, *options, data="my data"):
    """Writes the configuration, the data and the worker program into the folder, and returns the command that trains
    there.
    """
    (folder / "run.toml").write_text(CONFIG)
    (folder / data).write_text("rows")
    (folder / "worker").write_text(WORKER)
    (folder / "worker").chmod(0o700)
    return [PACELINE, "train", "run.toml", "--json", "--data", data, *options, "--", "./worker", "an argument"]


def wait_for_three_machines(run):
    def have_trained():
        status = json.loads(subprocess.run([PACELINE, "status", "--json", run], capture_output=True).stdout)
        voters = [host for host in status.get("hosts", []) if host["votes"]]
        return len(voters) == sum(worker["steps"] > 0 for worker in status.get("workers", [])) == 3

    wait_for("three machines that vote and train", have_trained)


def check(output, workers):
    """Checks that the output is the summary of one complete run."""
    summary = json.loads(output)
    assert (summary["exit"], summary["workers"]) == ("ok", workers) and summary["samples"] >= SAMPLES, summary
