"""What docs/how-to/examples.md says of the scripts is true."""

import re

import paceline_docs as docs
import pytest

PAGE = (docs.ROOT / "docs/how-to/examples.md").read_text()
SECTIONS = re.findall(r"\(\.\./\.\./(examples/\w+\.py)\)\n\n```diff\n(.*?)```", PAGE, re.S)


@pytest.mark.parametrize("script, diff", SECTIONS, ids=lambda value: value if "/" in value[:9] else "")
def test_the_lines_that_a_diff_adds_are_in_the_script(script, diff):
    lines = {line.strip() for line in (docs.ROOT / script).read_text().splitlines()}
    added = [line[1:].strip() for line in diff.splitlines() if line.startswith("+")]
    gone = [line[1:].strip() for line in diff.splitlines() if line.startswith("-")]
    assert added and not set(added) - lines
    assert not (set(gone) - set(added)) & lines  # some are only indented


def test_each_script_is_there():
    assert len(SECTIONS) == 2
    assert not any(
        "import paceline" in (docs.ROOT / "examples" / name).read_text() for name in ("lora.py", "with_lightning.py")
    )
