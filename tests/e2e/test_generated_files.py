"""Generated file operations leave the files of plain Python, and a resume keeps the older ones."""

import random
import re

import pytest
from conftest import run_script

CASES = 120

HELPERS = """
import contextlib, os, pathlib, shutil, subprocess, numpy, torch

def write(name, mode, number):
    with contextlib.suppress(FileNotFoundError, FileExistsError), open(name, mode) as file:
        file.write(b"<%d>" % number if "b" in mode else f"<{number}>")

def if_exists(function, name, *more):
    if os.path.exists(name):
        function(name, *more)

def run(cases, folder, rank):
    start = os.getcwd()
    for number, case in enumerate(cases):
        os.makedirs(f"{folder}/{number}", exist_ok=True)
        os.chdir(f"{folder}/{number}")
        exec(case, globals() | {"rank": rank})
        os.chdir(start)
"""

# The other workers may come too late for the training, so the main one waits for their files.
SCRIPT = """
import sys
open("first-line", "w").write(sys.argv[1])
import time, paceline
{helpers}
run({own!r}, f"own{{paceline.rank()}}", 0)
run({shared!r}, "shared", paceline.rank())
open(f"done-{{sys.argv[1]}}-{{paceline.rank()}}", "w").close()
model = torch.nn.Linear(2, 1)
optimizer = torch.optim.SGD(model.parameters(), 0.1)
loader = torch.utils.data.DataLoader(torch.ones(8, 2), 4)
paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
for epoch in paceline.epochs(int(sys.argv[1])):
    for batch in loader:
        model(batch).mean().backward()
        optimizer.step()
while not os.path.exists(f"done-{{sys.argv[1]}}-{workers_but_one}"):
    time.sleep(0.01)  # Only the file shows that the last worker is done.
"""

OVERWRITES = [
    "write({name!r}, 'w', {number})",
    "write({name!r}, 'wb', {number})",
    "write({name!r}, 'w+', {number})",
    "pathlib.Path({name!r}).write_text('<{number}>')",
    "numpy.savetxt({name!r}, [{number}])",
]
SAVES = [
    "torch.save([{number}, rank], {name!r})",
    "with open({name!r}, 'wb') as saved: torch.save([{number}, rank], saved)",
]
UPDATES = [
    *(f"write({{name!r}}, {mode!r}, {{number}})" for mode in ("a", "ab", "r+", "r+b", "x")),
    "pathlib.Path({name!r}).touch()",
    "if_exists(os.truncate, {name!r}, 2)",
    "if_exists(os.remove, {name!r})",
    "if_exists(os.replace, {name!r}, {other!r})",
    "if_exists(shutil.copyfile, {name!r}, {other!r})",
]
CHILDREN = ["subprocess.run('echo {number} > {name}', shell=True)"]


def own_case(rng, has_children):
    """A saved file keeps its bytes after `open` until it is used, so only overwrites follow inside that block."""
    lines, children = [], CHILDREN * 2 * has_children
    for _ in range(rng.randint(2, 7)):
        is_model = rng.random() < 0.5
        name, other = rng.sample(["m", "n"] if is_model else ["a", "b"], 2)

        def line(choices):
            return rng.choice(choices).format(name=name, other=other, number=rng.randrange(10**9))

        if rng.random() < 0.3:
            inner = [line(OVERWRITES + children + (SAVES[:1] if is_model else UPDATES))]
            inner += rng.choice([[], [line(["file.write(b'<{number}>')"])]])
            lines += [f"with open({name!r}, 'wb') as file:", *(f"    {one}" for one in inner)]
        else:
            lines.append(line(OVERWRITES + UPDATES + children + SAVES * 4 * is_model))
    return "\n".join(lines)


def shared_case(rng):
    """All workers run it in one folder."""
    lines = [rng.choice(SAVES).format(name=rng.choice("mn"), number=rng.randrange(10**9)) for _ in range(3)]
    return "\n".join([*lines, rng.choice(OVERWRITES).format(name="a", number=rng.randrange(10**9))])


def contents(folder):
    return {path.name: path.read_bytes() for path in folder.iterdir()}


def check(case, older, plain, found):
    copies = [found.pop(name) for name in list(found) if re.search(r"\.old\d$", name)]
    assert found == plain, case
    older = [content for content in older.values() if content]
    assert len(copies) <= len(older), case
    assert all(copy.startswith(tuple(older)) for copy in copies), case
    if "subprocess" not in case:  # The run cannot see what another program writes.
        assert all(any(kept.startswith(content) for kept in [*copies, *found.values()]) for content in older), case


@pytest.mark.parametrize("workers", [1, 2])
def test_the_files_are_those_of_plain_python_also_after_a_resume(tmp_path, workers):
    rng, plain = random.Random(workers), {}
    exec(HELPERS, plain)
    for epochs, options in (1, []), (2, ["--resume", "latest"]):
        own = [own_case(rng, has_children=number % 4 == 0) for number in range(CASES)]
        shared = [shared_case(rng) for _ in range(CASES // 6)]
        text = SCRIPT.format(helpers=HELPERS, own=own, shared=shared, workers_but_one=workers - 1)
        (tmp_path / "train.py").write_text(text)
        done = run_script("train.py", epochs, options=["-n", workers, *options], cwd=tmp_path)
        assert done.returncode == 0, done.stderr
        for cases, folders in (own, [f"own{rank}" for rank in range(workers)]), (shared, ["shared"]):
            expected = tmp_path / "plain" / folders[0]
            older = {path.name: contents(path) for path in expected.glob("*")}
            plain["run"](cases, expected, 0)
            for folder in folders:
                for number, case in enumerate(cases):
                    alone, found = contents(expected / str(number)), contents(tmp_path / folder / str(number))
                    check(case, older.get(str(number), {}), alone, found)
    assert [path.read_text() for path in sorted(tmp_path.glob("first-line*"))] == ["2", "1"]
    assert done.stderr.count("The older file is now") <= 10 * workers
