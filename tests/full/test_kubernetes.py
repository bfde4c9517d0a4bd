"""The manifests in examples/ are valid, and their Job survives evictions on a real Kubernetes."""

import json
import subprocess
import sys

import jobs
import kubernetes_validate
import pytest
import torch
import yaml
from conftest import BIN, BUILD, DEADLINE, ROOT, wait_for

pytestmark = pytest.mark.full

VENV = (ROOT / ".venv").resolve()
# Like most scripts, it saves into its working directory.
SCRIPT = jobs.SCRIPT.replace("Path(__file__).parent", "Path.cwd()") + 'torch.save(model.state_dict(), "model.pt")'


def test_the_manifests_fit_the_schemas_of_kubernetes_and_prometheus(tmp_path):
    manifests = list(yaml.safe_load_all((ROOT / "examples/kubernetes.yaml").read_text()))
    assert [manifest["kind"] for manifest in manifests] == ["PersistentVolumeClaim", "Job", "Service", "ConfigMap"]
    for manifest in manifests:
        kubernetes_validate.validate(manifest, "1.31", strict=True)
    (tmp_path / "prometheus.yml").write_text(manifests[-1]["data"]["prometheus.yml"])
    subprocess.run(
        [ROOT / ".venv/bin/promtool", "check", "config", "--syntax-only", tmp_path / "prometheus.yml"], check=True
    )


class Cluster:
    """The cluster of kubernetes.sh. `volume` is the Job's volume."""

    def __init__(self, folder, pid):
        self.volume = folder / "volume"
        self._folder = folder
        self._enter = ["nsenter", f"--target={pid}", "--net", "--mount", "env", f"HOME={folder}"]

    def kubectl(self, *words, text=None):
        command = [*self._enter, VENV / "kubernetes/bin/kubectl", f"--kubeconfig={self._folder}/kubeconfig", *words]
        return subprocess.check_output(command, input=text, text=True, timeout=DEADLINE)

    def running_pods(self):
        """Returns the pods' names by their hostnames."""
        pods = json.loads(self.kubectl("get", "pods", "--field-selector=status.phase=Running", "-o", "json"))
        return {pod["spec"]["hostname"]: pod["metadata"]["name"] for pod in pods["items"]}

    def evict(self, pod):
        """Does what `kubectl drain` does."""
        eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}})
        self.kubectl("create", f"--raw=/api/v1/namespaces/default/pods/{pod}/eviction", "-f", "-", text=eviction)
        self.kubectl("wait", "--for=delete", f"--timeout={DEADLINE}s", f"pod/{pod}")

    def kill(self, *pods):
        for pod in json.loads(self.kubectl("get", "pods", *pods, "-o", "json"))["items"]:
            container = pod["status"]["containerStatuses"][0]["containerID"].removeprefix("containerd://")
            kill = [VENV / "containerd/usr/bin/ctr", "--namespace=k8s.io", "tasks", "kill", "--signal=KILL", container]
            subprocess.run([*self._enter, *kill], check=True)

    def set_gpus(self, count):
        status = {part: {"nvidia.com/gpu": str(count)} for part in ("capacity", "allocatable")}
        self.kubectl("patch", "node", "node", "--subresource=status", "-p", json.dumps({"status": status}))

    def status(self):
        command = [*self._enter, BIN / "paceline", "status", "--json", self.volume / "runs/latest"]
        return json.loads(subprocess.run(command, capture_output=True).stdout)

    def wait_for_training(self, machines):
        """Returns the hostname of the leader."""

        def leader():
            voters = [host for host in self.status().get("hosts", []) if host["votes"]]
            return len(voters) == machines and next((host["name"] for host in voters if host["leader"]), None)

        wait_for(f"a run of {machines} pods", leader)
        jobs.wait_for_epochs(self.volume)
        return wait_for("the leader", leader)


@pytest.fixture
def kubernetes(tmp_path):
    subprocess.run([ROOT / "tools/setup", "kubernetes"], check=True)
    image = tmp_path / "train"
    for folder in [tmp_path / "volume", image / "train", image / "etc", image / "tmp"]:
        folder.mkdir(parents=True)
    for name in ["bin", "lib", "lib64"]:
        (image / name).symlink_to(f"usr/{name}")
    (image / "etc/passwd").write_text("root:x:0:0::/root:/bin/sh\n")
    (image / "train/train.py").write_text(SCRIPT)
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([ROOT / "tests/full/kubernetes.sh"], cwd=tmp_path, **pipes) as process:
        assert process.stdout.readline() == b"ready\n"
        yield Cluster(tmp_path, process.pid)
        for log in tmp_path.glob("private/var/log/pods/*/train/*.log"):
            print(log, log.read_text(), sep="\n")


def manifests_for(volume):
    """Returns the example with a volume. The pods mount this machine's Python and Paceline, so the image is small."""
    claim, job, *others = yaml.safe_load_all((ROOT / "examples/kubernetes.yaml").read_text())
    pod = job["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    container["command"] += [*jobs.OPTIONS, "--split-batches=on", "--set=cluster.lost_after=8"]
    container["resources"]["requests"] = {"cpu": "100m", "memory": "100Mi"}
    # With a fixed JOB, the Job resumes after it is deleted.
    variables = {"JOB": "a", "PATH": f"{BIN}:{VENV}/bin:/usr/bin", "PYTHONPATH": jobs.PATH, "OMP_NUM_THREADS": "1"}
    container["env"] = [entry for entry in container["env"] if entry["name"] not in variables]
    container["env"] += [{"name": name, "value": value} for name, value in variables.items()]
    for i, path in enumerate(sorted({"/usr", sys.base_prefix, *map(str, [ROOT, BUILD, VENV])})):
        pod["volumes"].append({"name": f"host{i}", "hostPath": {"path": path}})
        container["volumeMounts"].append({"name": f"host{i}", "mountPath": path, "readOnly": True})
    spec = {"accessModes": ["ReadWriteMany"], "capacity": {"storage": "10Gi"}, "hostPath": {"path": str(volume)}}
    persistent = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "runs"}, "spec": spec}
    return yaml.safe_dump_all([persistent, claim, job, *others])


@pytest.mark.nightly
def test_a_job_survives_evictions_kills_and_its_deletion(kubernetes):
    cluster = kubernetes

    def runs():
        command = [BIN / "paceline", "runs", "--json"]
        return [run["exit"] for run in json.loads(subprocess.check_output(command, cwd=cluster.volume))]

    cluster.set_gpus(3)
    cluster.kubectl("create", "secret", "generic", "paceline", f"--from-literal=dashboard={'5' * 32}")
    cluster.kubectl("apply", "-f", "-", text=manifests_for(cluster.volume))

    # The first pod is evicted, and later a follower. No replacement can start on the cordoned node.
    for evicts_leader in (True, False):
        leader = cluster.wait_for_training(machines=3)
        pods = cluster.running_pods()
        cluster.kubectl("cordon", "node")
        cluster.evict(pods.pop(leader if evicts_leader else min(pods.keys() - {leader})))
        cluster.wait_for_training(machines=2)
        assert cluster.running_pods() == pods and runs() == [None]
        cluster.kubectl("uncordon", "node")

    # Deleting the Job saves and stops the run. It resumes with fewer pods than --min-machines.
    cluster.wait_for_training(machines=3)
    cluster.kubectl("delete", "job", "paceline", "--cascade=foreground")
    assert runs() == ["terminated"] and (cluster.volume / "runs/latest/checkpoints/last.safetensors").exists()
    cluster.set_gpus(2)
    cluster.kubectl("apply", "-f", "-", text=manifests_for(cluster.volume))
    cluster.wait_for_training(machines=2)
    cluster.set_gpus(3)

    # The last pod has no majority, so it saves its model and makes way for a new run.
    wait_for("three replicas", lambda: sum(worker["steps"] > 0 for worker in cluster.status().get("workers", [])) == 3)
    pods = cluster.running_pods()
    cluster.kill(pods.pop(cluster.wait_for_training(machines=3)), pods.popitem()[1])
    wait_for("the third run", lambda: len(runs()) == 3)
    cluster.wait_for_training(machines=3)
    assert jobs.epochs(cluster.volume) == sorted(jobs.epochs(cluster.volume)), "the job has never rolled back"

    (cluster.volume / "enough").touch()
    cluster.kubectl("wait", "--for=condition=Complete", f"--timeout={DEADLINE}s", "job/paceline")
    (cluster.volume / "train.py").write_text(jobs.SCRIPT)
    jobs.check_weights(cluster.volume)
    torch.testing.assert_close(torch.load(cluster.volume / "model.pt"), torch.load(cluster.volume / "alone.pt"))
