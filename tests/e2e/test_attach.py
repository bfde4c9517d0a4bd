"""A run notices a plain loop that lacks its line."""

import pytest
from conftest import run_script

SCRIPT = """
import torch
optimizer = torch.optim.SGD(torch.nn.Linear(1, 1).parameters(), 0.1)
for _ in range(10):
    optimizer.step()
print("trained to the end")
"""


@pytest.mark.parametrize("attaches", [True, False])
def test_a_loop_without_its_line_stops_and_shows_it(tmp_path, attaches):
    (tmp_path / "train.py").write_text(SCRIPT)
    done = run_script(tmp_path / "train.py", options=["-n", 1] + ([] if attaches else ["--no-attach"]), cwd=tmp_path)
    assert ("trained to the end" in done.stdout) != attaches, done.stderr
    if attaches:
        assert done.returncode != 0 and "loader = paceline.prepare(model, optimizer, loader)" in done.stderr
