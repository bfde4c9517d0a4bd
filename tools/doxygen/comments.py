"""Doxygen's input filter.

It prints a header with its plain `//` comments as documentation, so the headers need no markup.
"""

import pathlib
import re
import sys

# The first alternative skips string literals.
COMMENT = re.compile(
    r'"(?:\\.|[^"\\\n])*"|(?P<block>(?:^ *//.*\n)+)(?=(?P<next>.*))|// (?!namespace)(?P<trailing>.*)', re.M
)
ITEM = re.compile(r" +(?:- |(?=\(\d+\) ))")
LABEL = re.compile(r"^(Sources?|Deviations?|Invariants|Cost)\b")


def escaped(text):
    """Protects the characters that Doxygen reads as markup, except in `code`."""
    text = re.sub(r'`[^`]*`|([\\@<>&#%|"]|--)', lambda match: f"\\{match[1]}" if match[1] else match[0], text)
    return text.replace("et al. ", r"et al.\ ")  # This full stop does not end the summary.


def markdown_of(lines):
    """Yields the lines of a comment as Markdown. Indented lines are a list if they start like one, and else code."""
    previous = "text"
    for line in lines:
        if item := ITEM.match(line):
            kind, line = "list", "- " + escaped(line[item.end() :])
        elif not line.startswith(" "):
            kind, line = "text", LABEL.sub(r"\n**\1**", escaped(line))
        elif previous == "list":
            kind, line = "list", "  " + escaped(line.strip())
        else:
            kind, line = "code", "  " + line
        if kind != previous:
            yield ""
        yield from line.split("\n")
        previous = kind


def documentation(match):
    if match["trailing"]:
        return f"///< {escaped(match['trailing'])}"
    if not match["block"] or not match["next"]:  # A comment above an empty line describes no declaration.
        return match[0]
    lines = list(markdown_of(line.strip()[3:] for line in match["block"].splitlines()))
    if "//\n" in match["block"]:  # A comment of several paragraphs begins with the problem, which is no summary.
        lines.insert(0, "@details")
    if match["next"].startswith("namespace"):
        lines = ["@file", "@details", *lines]
    return "".join(f"/// {line}\n" for line in lines)


if __name__ == "__main__":
    print(COMMENT.sub(documentation, pathlib.Path(sys.argv[1]).read_text()), end="")
