"""The manifests in examples/ are valid."""

import kubernetes_validate
import pytest
import yaml
from conftest import ROOT

pytestmark = pytest.mark.full


def test_the_manifests_fit_the_schema_of_kubernetes():
    manifests = list(yaml.safe_load_all((ROOT / "examples/kubernetes.yaml").read_text()))
    assert [each["kind"] for each in manifests] == ["PersistentVolumeClaim", "Service", "Job", "Job"]
    for each in manifests:
        kubernetes_validate.validate(each, "1.31", strict=True)
