"""A run follows the end of each script: a death, a failure, and a last save on a host that leaves."""

import json
import os
import re
import signal

import pytest
from conftest import DEADLINE, FORCE_SHARING, NO_TAKEOVER, run_script, start_script, wait_for_file

SCRIPT = """
import os, pathlib, random, signal, time, torch, paceline

model = torch.nn.Linear(4, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
loader = torch.utils.data.DataLoader(torch.randn(320, 4), batch_size=16)
{before}
paceline.prepare(model, optimizer, loader)
step = 0
for batch in loader:
    {inside}
    optimizer.zero_grad()
    model(batch).square().mean().backward()
    optimizer.step()
    step += 1
    if paceline.is_main():
        print(step, paceline.steps(), file=open("counts", "a"))
{after}
"""
KILL = "if paceline.rank() == 0 and step == 12: os.kill(os.getpid(), signal.SIGKILL)"
LOCKSTEP = ["-np", 2, *FORCE_SHARING, *NO_TAKEOVER]
BSP = ["-np", 2, "--sync", "bsp"]


def write(folder, before="", inside="pass", after=""):
    (folder / "train.py").write_text(SCRIPT.format(before=before, inside=inside, after=after))


def run(folder, options, **variables):
    done = run_script("train.py", options=options, cwd=folder, **variables)
    return done, json.loads((folder / "runs/latest/summary.json").read_text())


def counts(folder):
    return [tuple(map(int, line.split())) for line in (folder / "counts").read_text().splitlines()]


@pytest.mark.parametrize("options", [LOCKSTEP, pytest.param(BSP, marks=pytest.mark.full)], ids=["lockstep", "bsp"])
def test_no_script_with_a_wrong_count_succeeds_the_main_one(tmp_path, options):
    """The audits and the moment of the death decide whether worker 1 has run each iteration."""
    write(tmp_path, inside=KILL)
    done, _ = run(tmp_path, options)
    has_stopped = "no other script has run every iteration" in done.stderr
    assert (done.returncode, counts(tmp_path)[-1]) == ((4, (12, 12)) if has_stopped else (0, (20, 20))), done.stderr
    assert all(own == steps for own, steps in counts(tmp_path))


@pytest.mark.full
def test_a_run_without_such_a_loop_saves_and_stops(tmp_path):
    write(tmp_path, inside=KILL)
    done, summary = run(tmp_path, ["-np", 1, "--sync", "dssp"])
    assert done.returncode == 4 and "no other script has run every iteration" in done.stderr, done.stderr
    assert done.stderr.index("paceline.state(step=0)") < done.stderr.index("depends_on_iteration_count=False")
    assert counts(tmp_path) == [(step, step) for step in range(1, 13)]
    assert summary["batches"] == 12 and summary["model_file"].endswith("last.safetensors")


@pytest.mark.parametrize(
    "fault, reason",
    [
        ({"before": "assert paceline.is_main(), 'a bug'"}, "train.py:7: AssertionError: a bug"),
        pytest.param(
            {"inside": "if not paceline.is_main(): paceline.log({'loss': 'text'})"},
            "train.py:11: paceline.log() got a str",
            marks=pytest.mark.full,
        ),
    ],
    ids=["exception", "refusal"],
)
def test_a_fault_of_the_script_on_another_worker_stops_the_run(tmp_path, fault, reason):
    write(tmp_path, **fault, after="signal.pause()")
    done, summary = run(tmp_path, BSP)
    assert done.returncode == 4 and reason in done.stderr, done.stderr
    assert reason in summary["error"]["what"]


@pytest.mark.full
def test_a_failure_after_the_loop_of_another_worker_is_reported(tmp_path):
    after = """
if not paceline.is_main():
    import atexit
    atexit.register(pathlib.Path("failed").touch)
    raise OSError("no room")
while not os.path.exists("failed"):
    time.sleep(0.01)
"""
    write(tmp_path, after=after)
    done, summary = run(tmp_path, [*LOCKSTEP, "--set", "cluster.restarts=0"])
    assert done.returncode == 0 and done.stderr.count("failed on worker 1") == 1, done.stderr
    assert re.search("lost: +worker 1: .*OSError: no room", done.stderr), done.stderr
    assert [(failure["rank"], "OSError: no room" in failure["text"]) for failure in summary["failures"]] == [(1, True)]


@pytest.mark.full
@pytest.mark.parametrize("engine", [[], ["--sync", "dssp"]], ids=["lockstep", "dssp"])
def test_a_host_that_leaves_during_the_last_save_ends_the_run_well(tmp_path, engine):
    os.mkfifo(tmp_path / "go")
    write(tmp_path, after="open('saving', 'w'); open('go').read(); paceline.is_main() and open('saved', 'w')")
    first = start_script("train.py", options=["-np", 0, "--open=127.0.0.1:0", *engine], cwd=tmp_path)
    key = next(found[1] for line in first.stderr if (found := re.search(r"paceline join (\S+)", line)))
    second = start_script("train.py", command="join", options=[key, "-np", 1], cwd=tmp_path)
    wait_for_file(second, tmp_path, "saving")
    second.send_signal(signal.SIGTERM)
    assert any("leaves the run" in line for line in first.stderr)
    (tmp_path / "go").write_text("")
    errors = first.communicate(timeout=DEADLINE)[1]
    assert first.returncode == 0 and (tmp_path / "saved").exists(), errors
    (summary,) = (json.loads(path.read_text()) for path in tmp_path.glob("runs/2*/summary.json"))
    assert (summary["batches"], summary["skipped"]) == (20, [])


@pytest.mark.full
def test_the_workers_share_a_new_seed_that_repeats_the_run(tmp_path):
    write(tmp_path, before="print(random.random(), model.bias.item(), file=open('drawn', 'a'))")
    done, _ = run(tmp_path, LOCKSTEP, PACELINE_SEED="")
    (setting,) = re.findall(r"To repeat this run, add --set (\S+)", done.stderr)
    run(tmp_path, ["-np", 1, "--set", setting], PACELINE_SEED="")
    run(tmp_path, ["-np", 1], PACELINE_SEED="")
    *same, other = (line.split() for line in (tmp_path / "drawn").read_text().splitlines())
    assert same == [same[0]] * 3 and set(other).isdisjoint(same[0])
