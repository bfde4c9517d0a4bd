"""The live block on a real pseudo-terminal, as a terminal emulator shows it."""

import itertools
import json
import os
import re
import signal

import pytest
from shell import PROMPT, Shell

# A script that runs each line that the test sends. It never trains, so the block stays at
# "starting".
PUPPET = """
import os, signal, sys
from tqdm import tqdm
if os.readlink("/proc/self/fd/1").endswith(".log"):  # Only the first worker obeys.
    signal.pause()
for line in open("commands"):
    exec(line)
    sys.stdout.flush()
"""
HEADLINE = "paceline starting"


@pytest.fixture
def puppet(tmp_path):
    """puppet(line) lets the script puppet.py run a line of Python."""
    (tmp_path / "puppet.py").write_text(PUPPET)
    os.mkfifo(tmp_path / "commands")
    with open(os.open(tmp_path / "commands", os.O_RDWR), "w", buffering=1) as commands:
        yield lambda line: print(line, file=commands)


def script_lines(lines):
    """The lines from the script's first one on, without Paceline's notices and the details of bars."""
    return [line.partition("%")[0] for line in lines[lines.index("begin") :] if not line.startswith("paceline: ")]


def above_block(shell, last):
    """Waits until the block follows the line `last`, and returns the script's lines."""

    def is_shown(lines):
        if "begin" not in lines:
            return False
        return any(
            one.startswith(last) and other == HEADLINE for one, other in itertools.pairwise(script_lines(lines))
        )

    lines = script_lines(shell.wait_for(f"the block below '{last}'", is_shown))
    assert lines.count(HEADLINE) == 1, "\n".join(lines)
    return lines[: lines.index(HEADLINE)]


def test_the_block_stays_below_a_scripts_output_and_leaves_no_trace(tmp_path, puppet):
    with Shell(tmp_path, columns=200) as shell:  # No notice wraps.
        shell.type("paceline run -n 2 puppet.py; echo exit $?\n")
        puppet("print('begin')")
        expected = ["begin"]
        assert above_block(shell, "begin") == expected

        puppet(
            "outer, inner = (tqdm(total=100, desc=name, mininterval=0, leave=name == 'outer') for name in ['outer', "
            "'inner'])"
        )
        for number in range(30):  # These lines scroll the screen.
            puppet(f"tqdm.write('line {number}'); outer.update(); inner.update()")
            expected.append(f"line {number}")
            shown = above_block(shell, f"inner: {number + 1:3}")
        assert shown == [*expected, "outer:  30", "inner:  30"]

        # A notice goes above the bars.
        processes = json.loads((tmp_path / "runs/latest/processes.json").read_text())["processes"]
        os.kill(next(process["pid"] for process in processes if process["rank"] == 1), signal.SIGKILL)
        shell.wait_for("the notice", lambda lines: any("paceline: warning: worker 1 is" in line for line in lines))
        assert above_block(shell, "inner:  30") == shown
        puppet("inner.close(); outer.close()")
        expected.append("outer:  30")

        # A line goes on in pieces, also at the last column. screen_test.cc cuts inside sequences and characters.
        puppet("print('a' * 160, end='')")
        above_block(shell, "a" * 160)
        puppet(r"print('\x1b[31m\xe9\x1b[0m' + 'b' * 39, end='')")
        expected += ["a" * 160 + "é" + "b" * 39]
        above_block(shell, expected[-1])
        puppet("print('wrapped')")
        expected += ["wrapped"]
        assert above_block(shell, "wrapped") == expected

        shell.resize(210, 30)
        puppet("print('resized')")
        above_block(shell, "resized")
        puppet("print(*os.get_terminal_size())")
        expected += ["resized", "210 30"]
        assert above_block(shell, "210 30") == expected

        puppet("raise ValueError('the end')")
        lines = shell.wait_for_prompt("exit 4")
        assert HEADLINE not in lines and lines.count("ValueError: the end") == 1
        assert script_lines(lines)[: len(expected)] == expected


@pytest.mark.full
def test_only_a_job_in_the_foreground_has_a_block(tmp_path, puppet):
    with Shell(tmp_path) as shell:
        shell.type("paceline run puppet.py\n")
        puppet("print('begin')")
        above_block(shell, "begin")
        shell.type("\x1a")
        shell.wait_for("the job to stop", lambda lines: PROMPT in lines and HEADLINE not in lines)

        shell.type("bg\n")
        # A notice may follow the prompt.
        shell.wait_for("the job to go on", lambda lines: "puppet.py &" in "".join(lines))
        before = len(shell.bytes)
        puppet("print('behind')")
        shell.wait_for("the job's output", lambda lines: "behind" in "".join(lines))
        shell.type("fg\n")
        shell.wait_for("the block", lambda lines: HEADLINE in lines)
        assert b"starting" not in shell.bytes[before : shell.bytes.rindex(b"puppet.py")]

        puppet(f"os.kill(os.getppid(), {signal.SIGKILL.value})")
        assert HEADLINE not in shell.wait_for_prompt("the agent was killed")


@pytest.mark.full
def test_the_block_disappears_if_the_command_is_killed(tmp_path, puppet):
    with Shell(tmp_path) as shell:
        shell.type("paceline run puppet.py\n")
        puppet("print('begin')")
        above_block(shell, "begin")
        os.kill(os.tcgetpgrp(shell.master), signal.SIGKILL)
        shell.wait_for("a clean screen", lambda lines: lines[-1] == PROMPT)


TRAIN = """
import torch, paceline
model = torch.nn.Linear(4, 1)
loader = torch.utils.data.DataLoader(torch.ones(800, 4), batch_size=8)
model, optimizer, loader = paceline.prepare(model, torch.optim.SGD(model.parameters(), lr=0.01), loader)
for epoch in paceline.epochs(1000):
    for batch in loader:
        optimizer.zero_grad()
        model(batch).mean().backward()
        optimizer.step()
        paceline.log({"loss": 0.25})
"""


@pytest.mark.full
def test_the_block_shows_a_training_until_ctrl_c(tmp_path):
    (tmp_path / "train.py").write_text(TRAIN)
    block = re.compile(
        r"^paceline training  [#-]+  \d+%  step \d+/100000  ETA .*\n  loss 0.2500  .* samples/s.*\n"
        r"  worker 0 .* 100% of samples.*\n  http://127.0.0.1:\d+/\?token=\S+\Z",
        re.M,
    )
    with Shell(tmp_path, columns=100, LANG="C", NO_COLOR="1") as shell:
        shell.type("paceline run --step-floor-ms 50 train.py; echo exit $?\n")
        shell.wait_for("the whole block", lambda lines: block.search("\n".join(lines)))
        assert (tmp_path / "runs/latest/action-token").read_bytes() in shell.bytes
        shell.type("\x03")
        lines = shell.wait_for_prompt("exit 130")
        assert not any("of samples" in line for line in lines) and "paceline: model:" in "".join(lines)
        assert shell.bytes.isascii() and not re.search(rb"\x1b\[[1-9]\d*m", shell.bytes)


@pytest.mark.full
@pytest.mark.parametrize("command", ["TERM=dumb paceline run puppet.py", "paceline run puppet.py | cat"])
def test_no_block_where_it_would_do_harm(tmp_path, puppet, command):
    with Shell(tmp_path) as shell:
        shell.type(command + "\n")
        terminal = os.readlink(f"/proc/{shell.process.pid}/fd/0")
        puppet(f"print('relayed:', os.ttyname(2) != {terminal!r}); sys.exit()")
        assert "relayed: False" in shell.wait_for_prompt("relayed:")
