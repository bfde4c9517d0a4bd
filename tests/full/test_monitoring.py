"""The real TensorBoard and the real Prometheus follow a live run."""

import contextlib
import json
import os
import re
import signal
import subprocess
import time
import urllib.parse
import urllib.request

import pytest
from conftest import DEADLINE, ROOT, endless_script, start_script, wait_for
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

pytestmark = pytest.mark.full

TOKEN = "a-token-for-prometheus"
ODD_NAME = 'a "quoted" \\ größe'
SCRIPT = endless_script(f'{ODD_NAME!r}: 0.25, "broken": float("nan")')


@contextlib.contextmanager
def ended(process):
    with process:
        try:
            yield process
        finally:
            process.kill()


def found_in(lines, pattern):
    """Reads a process's lines until one has the pattern."""
    seen = []
    for line in lines:
        if found := re.search(pattern, line):
            return found[1]
        seen.append(line)
    pytest.fail("".join(seen))


def get(url):
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=DEADLINE) as answer:
        return answer.read()


@contextlib.contextmanager
def prometheus(folder, target):
    """Yields a function that returns the labels and the value of each series of a query."""
    job = {
        "job_name": "paceline",
        "scrape_interval": "1s",
        "authorization": {"credentials": TOKEN},
        "static_configs": [{"targets": [target]}],
    }
    (folder / "prometheus.yml").write_text(json.dumps({"scrape_configs": [job]}))
    command = [
        ROOT / ".venv/bin/prometheus",
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=series",
        "--web.listen-address=127.0.0.1:0",
    ]
    log = folder / "prometheus.log"
    with log.open("w") as errors, ended(subprocess.Popen(command, cwd=folder, stderr=errors)):
        wait_for("Prometheus", lambda: "Server is ready" in log.read_text())
        address = wait_for("its port", lambda: re.search(r'"Listening on" address=(\S+)', log.read_text()))[1]

        def query(text):
            answer = json.loads(get(f"http://{address}/api/v1/query?query={urllib.parse.quote(text)}"))
            return [(series["metric"], float(series["value"][1])) for series in answer["data"]["result"]]

        yield query


@pytest.mark.parametrize("options", [[], ["--sync", "bsp"]], ids=["lockstep", "policy"])
def test_tensorboard_and_prometheus_follow_a_run_that_loses_a_worker(tmp_path, options):
    (tmp_path / "train.py").write_text(SCRIPT)
    began = time.time()
    # The killed worker stays away.
    options = ["-n", "2", "--step-floor-ms", "100", "--set", "cluster.restarts=0", *options]
    run = start_script("train.py", options=options, cwd=tmp_path, PACELINE_DASHBOARD_TOKEN=TOKEN)
    with ended(run):
        target = found_in(run.stderr, r"dashboard: http://([^/]+)/")
        with prometheus(tmp_path, target) as query:

            def workers():
                return {
                    labels["worker"] for labels, _ in query('paceline_worker_time_seconds_total{state="computing"}')
                }

            def metrics():
                return {labels["name"]: value for labels, value in query("paceline_metric")}

            wait_for("two workers in Prometheus", lambda: workers() == {"0", "1"})
            wait_for(
                "the script's metrics",
                lambda: (seen := metrics()).get(ODD_NAME) == 0.25 and str(seen.get("broken")) == "nan",
            )
            wait_for("a healthy run", lambda: query("paceline_up == 1") and query("paceline_steps_total > 0"))
            text = get(f"http://{target}/metrics?token={TOKEN}")
            checked = subprocess.run(
                [ROOT / ".venv/bin/promtool", "check", "metrics"], input=text, capture_output=True
            )
            assert checked.returncode == 0, checked

            os.kill(int((tmp_path / "pid-1").read_text()), signal.SIGKILL)
            wait_for("the worker to disappear", lambda: workers() == {"0"})
            wait_for("its alert", lambda: query('paceline_alerts{kind="lost"} == 1'))

        events = EventAccumulator(
            str(wait_for("the folder", lambda: sorted(tmp_path.glob("runs/*/tensorboard")))[0]), {"scalars": 0}
        )

        def losses():
            return events.Scalars("loss") if "loss" in events.Reload().Tags()["scalars"] else []

        count = len(wait_for("a loss in TensorBoard", losses))
        wait_for("TensorBoard to follow", lambda: len(losses()) > count + 10)
        run.send_signal(signal.SIGINT)
        run.communicate(timeout=DEADLINE)

    points = losses()
    assert events.file_version == 2
    assert points[0].step < points[-1].step and points[0].value > points[-1].value
    assert all(began <= point.wall_time <= time.time() for point in points)
    assert {point.value for point in events.Scalars(ODD_NAME)} == {0.25}
    assert {str(point.value) for point in events.Scalars("broken")} == {"nan"}
