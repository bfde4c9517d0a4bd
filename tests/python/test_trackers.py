"""W&B sees one run, although every worker starts one, and although the main script starts again."""

import json
import os
import subprocess
import sys

import pytest
from conftest import BUILD, DEADLINE

SCRIPT = """
import os
import paceline

print(*(os.environ.get(f"WANDB_{name}") for name in ("MODE", "RUN_ID", "RESUME")))
"""


@pytest.mark.parametrize("rank, expected", [(0, "offline paceline-7 allow"), (1, "disabled paceline-7 None")])
def test_only_the_main_worker_reports_to_wandb(tmp_path, rank, expected):
    variables = {name: value for name, value in os.environ.items() if not name.startswith("WANDB_")}
    variables |= {"PYTHONPATH": str(BUILD / "python"), "WANDB_MODE": "offline"}
    variables["PACELINE_WORKER"] = json.dumps({"rank": rank, "run_id": "paceline-7"})
    command = [sys.executable, "-c", SCRIPT]
    done = subprocess.run(command, env=variables, cwd=tmp_path, capture_output=True, text=True, timeout=DEADLINE, check=False)
    assert done.stdout.strip() == expected, done.stderr
