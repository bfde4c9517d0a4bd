"""A run notices a plain loop that lacks its line."""

import pytest
from conftest import run_script

SCRIPT = """
import torch
for _ in range(10):
    torch.ones(1, requires_grad=True).backward()
print("trained to the end")
"""


@pytest.mark.parametrize("attaches", [True, pytest.param(False, marks=pytest.mark.full)])
def test_a_loop_without_its_line_stops_and_shows_it(tmp_path, attaches):
    (tmp_path / "train.py").write_text(SCRIPT)
    options = ["-n", 1, "--set", "cluster.attach_timeout=0.000001"] + ([] if attaches else ["--no-attach"])
    done = run_script(tmp_path / "train.py", options=options, cwd=tmp_path)
    assert ("trained to the end" in done.stdout) != attaches, done.stderr
    if attaches:
        assert done.returncode != 0 and "loader = paceline.prepare(model, optimizer, loader)" in done.stderr
