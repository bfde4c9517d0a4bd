"""The manifests in examples/ are valid, and their Job survives evictions."""

import json
import re
import subprocess

import jobs
import kubernetes_validate
import pytest
import yaml
from conftest import BIN, ROOT, wait_for
from hosts import ENVIRONMENT

pytestmark = pytest.mark.full


def test_the_manifests_fit_the_schemas_of_kubernetes_and_prometheus(tmp_path):
    manifests = list(yaml.safe_load_all((ROOT / "examples/kubernetes.yaml").read_text()))
    assert [manifest["kind"] for manifest in manifests] == ["PersistentVolumeClaim", "Job", "Service", "ConfigMap"]
    for manifest in manifests:
        kubernetes_validate.validate(manifest, "1.31", strict=True)
    (tmp_path / "prometheus.yml").write_text(manifests[-1]["data"]["prometheus.yml"])
    subprocess.run(
        [ROOT / ".venv/bin/promtool", "check", "config", "--syntax-only", tmp_path / "prometheus.yml"], check=True
    )


def test_any_pod_may_be_evicted(tmp_path, hosts):
    """The test plays the Job's controller. Host i runs the pod with index i."""
    _, job, *_ = yaml.safe_load_all((ROOT / "examples/kubernetes.yaml").read_text())
    (container,) = job["spec"]["template"]["spec"]["containers"]
    variables = {entry["name"]: entry.get("value", f"{entry['name']}-0123456789") for entry in container["env"]}
    command = [re.sub(r"\$\((\w+)\)", lambda name: variables[name[1]], word) for word in container["command"]]
    command += [*jobs.OPTIONS, "--set", "cluster.lost_after=6", *container["args"]]
    variables |= {"PATH": f"{BIN}:{ENVIRONMENT['PATH']}", "PYTHONPATH": jobs.PATH}
    (tmp_path / "train.py").write_text(jobs.SCRIPT)
    everybody, pods, runs = range(job["spec"]["parallelism"]), {}, tmp_path / "runs"

    def start(*indices):
        for i in indices:
            pods[i] = hosts.start(
                i, tmp_path / str(i), "env", "-C", tmp_path, *command, JOB_COMPLETION_INDEX=str(i), **variables
            )

    def log(i):
        return (tmp_path / str(i) / "err").read_text()

    def exit_codes():
        wait_for("the end of all pods", lambda: all(pod.poll() is not None for pod in pods.values()))
        print(*map(log, pods), sep="---\n")
        return {pod.returncode for pod in pods.values()}

    # The pods start at once, and one of them begins the run. Its eviction stops the run, so all pods must start again.
    start(*everybody)
    jobs.wait_for_epochs(tmp_path)
    (first,) = (i for i in everybody if "joined the run" not in log(i))
    pods[first].terminate()
    assert exit_codes() == {143}

    # Pod 0 begins the next run, and dies. Another pod leads, and the new pod 0 joins it.
    start(0)
    wait_for("the second run", lambda: "the job goes on from" in log(0))
    start(*everybody[1:])
    jobs.wait_for_epochs(tmp_path)
    hosts.kill(0)
    start(0)
    wait_for("the new pod 0", lambda: "joined the run" in log(0))
    wait_for("the new leader's folder", lambda: (runs / "latest").resolve().parent.name == "others")
    jobs.wait_for_epochs(tmp_path)

    # All pods are evicted. The newest checkpoint is not in the folder of the pod that began the run.
    for pod in pods.values():
        pod.terminate()
    assert exit_codes() == {143}
    start(*everybody)
    jobs.wait_for_epochs(tmp_path)
    (tmp_path / "enough").touch()
    assert exit_codes() == {0}
    assert json.loads((max(runs.glob("2*")) / "summary.json").read_text())["resumed"].startswith("runs/others/")
    jobs.check_weights(tmp_path)

    files = {path: path.lstat().st_mtime_ns for path in runs.rglob("*")}
    start(*everybody)
    assert exit_codes() == {0}
    assert files == {path: path.lstat().st_mtime_ns for path in runs.rglob("*")}
