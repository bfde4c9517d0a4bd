"""Tab completion, typed into the real shells."""

import pytest
from shell import PROMPT, Shell

# Maps what the user types before Tab to what Tab adds.
COMPLETIONS = {
    "jo": "in ",
    "coord": "",
    "run --min": "-machines ",
    "run --split-batches au": "to ",
    "run --sync=as": "p ",
    "run --sync ssp:": "3 ",
    "run --code fr": "c:s=1 ",
    "run --accept-difference data,sch": "edule ",
    "run -n 2 --open tra": "in.py ",
    "run train.py --min": "",
    "run train.py --data tra": "in.py ",
    "join host:1/token tra": "in.py ",
    "train --set run.se": "ed=",
    "train --report=tra": "in.py ",
    "status 2026": "-bsp-1 ",
    "status --dir old 2025": "-asp-1 ",
    "status --dir ol": "d/",
    "sim --cluster one_slow_of_e": "ight ",
    "sim --compare bsp,as": "p ",
    "list po": "licies ",
    "completion z": "sh ",
}


@pytest.mark.parametrize("name", ["bash", pytest.param("zsh", marks=pytest.mark.full)])
def test_tab_completes(tmp_path, name):
    (tmp_path / "train.py").touch()
    for run in ("runs/2026-bsp-1", "old/2025-asp-1"):
        (tmp_path / run).mkdir(parents=True)
        (tmp_path / run / "config.toml").touch()
    with Shell(tmp_path, name, rows=60) as shell:
        shell.type(f"set -o emacs; source <(paceline completion {name}); echo loaded$?\n")
        shell.wait_for_prompt("loaded0")
        for typed, added in COMPLETIONS.items():
            shell.type(f"paceline {typed}\t@")
            lines = shell.wait_for(f"the completion of '{typed}'", lambda lines: lines[-1].endswith("@"))
            assert lines[-1] == f"{PROMPT} paceline {typed}{added}@"
            shell.type("\x15")  # Ctrl+U clears the line.
            shell.wait_for_prompt()


def test_another_shell_is_refused(paceline):
    done = paceline("completion", "fish")
    assert done.code == 2 and "give bash or zsh" in done.err
