"""W&B and MLflow see one run, although every worker starts one, and although the main script starts again."""

import json
import os
import subprocess
import sys

import pytest
from conftest import BUILD, DEADLINE

pytestmark = pytest.mark.full

SCRIPT = """
import json, os, sys, types
sys.modules["paceline._data.generators"] = types.SimpleNamespace(seed_alike=lambda _: None)  # This saves the time to import PyTorch.
import paceline
import mlflow

step = int(sys.argv[1])
mlflow.set_tracking_uri("store")
mlflow.set_experiment("mine")
with mlflow.start_run():
    mlflow.log_params({"began": step})
    mlflow.log_param("rate", step)
    mlflow.log_metrics({"loss": 0.5}, step=step)
    mlflow.log_dict({}, f"{step}.json")
    mlflow.set_tag("kind", "test")
client = mlflow.MlflowClient()
runs = mlflow.search_runs(output_format="list")
steps = [[each.step for each in client.get_metric_history(run.info.run_id, "loss")] for run in runs]
print(json.dumps([steps, [os.environ.get(f"WANDB_{name}") for name in ("MODE", "RUN_ID", "RESUME")]]))
"""


def test_trackers_see_one_run(tmp_path):
    variables = {name: value for name, value in os.environ.items() if not name.startswith(("WANDB_", "MLFLOW_"))}
    variables |= {"PYTHONPATH": str(BUILD / "python"), "HOME": str(tmp_path)}
    variables |= {"WANDB_MODE": "offline", "MLFLOW_ALLOW_FILE_STORE": "true", "MLFLOW_DISABLE_TELEMETRY": "true"}
    for step, (rank, steps) in enumerate([(0, [0]), (1, [0]), (0, [0, 2])]):
        variables["PACELINE_WORKER"] = json.dumps({"rank": rank, "run_id": "paceline-7"})
        command = [sys.executable, "-c", SCRIPT, str(step)]
        done = subprocess.run(command, env=variables, cwd=tmp_path, capture_output=True, text=True, timeout=DEADLINE, check=False)
        assert done.returncode == 0, done.stderr
        wandb = ["disabled", "paceline-7", None] if rank else ["offline", "paceline-7", "allow"]
        assert json.loads(done.stdout.splitlines()[-1]) == [[steps], wandb]
    assert sorted(each.name for each in tmp_path.glob("store/*/*/artifacts/*")) == ["0.json", "2.json"]
