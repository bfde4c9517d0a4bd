"""What the tests of the words and their generator have in common."""

import json
import os
import pathlib
import re
import subprocess

ROOT = pathlib.Path(__file__).resolve().parents[2]
BIN = pathlib.Path(os.environ.get("BUILD_BIN", ROOT / "build/release/bin"))
NOT_OURS = {"build", "runs"}


def paceline(*words, check=True):
    run = subprocess.run([BIN / "paceline", *words], cwd=ROOT, capture_output=True, text=True, check=False)
    assert not check or run.returncode == 0, f"paceline {' '.join(words)}: {run.stderr}"
    return run.stdout


def pages():
    """Every page in Markdown, by its path below the root."""
    found = []
    for path in sorted(ROOT.rglob("*.md")):
        parts = path.relative_to(ROOT).parts
        if not any(part in NOT_OURS or part.startswith(".") for part in parts[:-1]):
            found.append(path)
    return found


def blocks(text, *languages):
    """The fenced blocks in one of these languages."""
    fenced = re.findall(r"^```(\w*)\n(.*?)^```$", text, re.M | re.S)
    return [content for language, content in fenced if language in languages]


def policies():
    return json.loads(paceline("list", "policies", "--json"))


def in_table(text):
    return text.replace("|", "\\|")


# ---- what is generated: a name, and the lines between its two marks ----


def policies_table():
    lines = ["| spelling | what it does |", "|---|---|"]
    for p in policies():
        lines.append(f"| [`{in_table(p['spec'])}`](../../{p['file']}) | {in_table(p['doc'])} |")
    return lines


def option_table(command, group, explained, shared):
    """A table for one group of a command's help. The options of an earlier command go into `shared`."""
    heading, rows = [], []
    for line in group.splitlines():
        if not line.startswith(" "):
            heading = [f"**{line.removesuffix(':')}**", ""]
            continue
        option, text = re.split(r"  +", line.strip())
        first = explained.setdefault((option, text), command)
        if first == command:
            rows.append(f"| `{in_table(option)}` | {in_table(text)} |")
        else:
            name = re.search(r"--[\w-]+", option)
            shared.append(f"[`{name[0] if name else option}`](#{first})")
    return [*heading, "| option | meaning |", "|---|---|", *rows, ""] if rows else []


def commands():
    """A section for each command, from its help. `run` comes first, so its groups are complete."""
    lines, explained = [], {}
    for name in sorted(paceline("__complete", "").split()[1:], key=lambda name: name != "run"):
        example, doc, _usage, *groups = paceline(name, "--help").split("\n\n")
        lines += [f"## {name}", "", "```sh", example.removeprefix("Example:").strip(), "```", "", doc, ""]
        shared = []
        for group in groups:
            lines += option_table(name, group, explained, shared)
        if shared:
            lines += [f"Shared options: {', '.join(shared)}.", ""]
    return lines[:-1]


def keys():
    """The program's table without its column of types, which the defaults show. A key without one has its type."""
    lines = ["| key | default | meaning |", "|---|---|---|"]
    for row in paceline("check", "--keys").splitlines()[2:]:
        key, kind, default, doc = row.split(" | ", 3)
        lines.append(" | ".join([key, default if default.startswith("`") else f"{kind}; {default or 'unset'}", doc]))
    return lines


def told(release, apply, worker):
    """What became of a push: "continues", "waits, frees 1"."""
    others = [str(other) for other in release if other != worker]
    text = "continues" if worker in release else "waits"
    text = f"mean of {apply.count('+') + 1}, {text}" if "+" in apply else text
    text = f"dropped, {text}" if "drop" in apply else text
    return f"{text}, frees {', '.join(others)}" if others else text


def two_workers():
    """The transcripts of that name side by side: what each policy answers to each push."""
    columns, cells = [], {}
    for policy in policies():
        path = ROOT / f"tests/transcripts/two_workers_{policy['name']}.txt"
        if not path.exists():  # of two workers, those that leave out the last say little
            continue
        text = path.read_text()
        columns.append(re.match(r"policy (\S+)", text).group(1))
        for worker, step, at, answer in re.findall(r"^push (\d+) step=(\d+) at=(\d+) +-> (.*)$", text, re.M):
            release = [int(w) for w in answer.partition("release ")[2].split()]
            cell = f"#{int(step) + 1} {told(release, answer, int(worker))}"
            cells.setdefault((int(at), int(worker)), {})[columns[-1]] = cell
    lines = ["| at | worker | " + " | ".join(f"`{c}`" for c in columns) + " |", "|---|---|" + "---|" * len(columns)]
    for (at, worker), row in sorted(cells.items()):
        lines.append(f"| {at} s | {worker} | " + " | ".join(row.get(c, "") for c in columns) + " |")
    return lines


GENERATED = {
    "docs/reference/cli.md": {"commands": commands},
    "docs/how-to/choose-a-policy.md": {"policies": policies_table},
    "docs/reference/config.md": {"keys": keys},
    "docs/explanation/synchronisation.md": {"two_workers": two_workers},
}


def regenerated(page):
    """The page's text as the program says it should be."""
    text = (ROOT / page).read_text()
    for name, make in GENERATED[page].items():
        begin, end = f"<!-- {name}: made by tests/docs/generate.py -->", f"<!-- /{name} -->"
        assert text.count(begin) == 1 and text.count(end) == 1, f"{page}: where is {begin}?"
        before, rest = text.split(begin)
        content = "\n".join(make())
        text = f"{before}{begin}\n\n{content}\n\n{end}{rest.split(end)[1]}"
    return text
