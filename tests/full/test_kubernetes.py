"""The manifests in examples/ are valid."""

import subprocess

import kubernetes_validate
import pytest
import yaml
from conftest import ROOT

pytestmark = pytest.mark.full


def test_the_manifests_fit_the_schemas_of_kubernetes_and_prometheus(tmp_path):
    manifests = list(yaml.safe_load_all((ROOT / "examples/kubernetes.yaml").read_text()))
    assert [manifest["kind"] for manifest in manifests] == ["PersistentVolumeClaim", "Service", "Job", "Job", "Service", "ConfigMap"]
    for manifest in manifests:
        kubernetes_validate.validate(manifest, "1.31", strict=True)
    (tmp_path / "prometheus.yml").write_text(manifests[-1]["data"]["prometheus.yml"])
    subprocess.run([ROOT / ".venv/bin/promtool", "check", "config", "--syntax-only", tmp_path / "prometheus.yml"], check=True)
