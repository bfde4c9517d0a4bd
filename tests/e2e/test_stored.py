"""What each release has stored keeps opening. CONTRIBUTING.md says what to do if a test here fails."""

import json
import shutil

import pytest
import stored_keys
import stored_samples
import tomli
from stored_samples import KINDS, STORED

ADVICE = "stored data has changed. Follow 'Stored data' in CONTRIBUTING.md"


def case(kind, *values, name=None):
    marks = [pytest.mark.full] if kind.name in ("trainer", "lightning") else []
    return pytest.param(kind, *values, id=name or kind.name, marks=marks)


def flatten(tree, path=""):
    if not isinstance(tree, (dict, list)):
        return {path: tree}
    children = tree.items() if isinstance(tree, dict) else enumerate(tree)
    return {key: leaf for name, child in children for key, leaf in flatten(child, f"{path}/{name}").items()}


@pytest.mark.parametrize(
    "kind, sample", [case(kind, one, name=f"{kind.name}-{one.name}") for kind in KINDS for one in kind.samples()]
)
def test_a_stored_run_predicts_and_resumes_as_in_its_own_version(kind, sample, tmp_path):
    seen = stored_samples.resume(kind, shutil.copytree(sample, tmp_path / "sample"))
    expected = json.loads((sample / "expected.json").read_text())
    assert flatten(seen) == pytest.approx(flatten(expected), rel=1e-3, abs=1e-5)
    if kind.name in ("lockstep", "policy", "stream"):
        assert json.loads((tmp_path / "sample/runs/latest/summary.json").read_text())["differences"] == []


@pytest.mark.parametrize("kind", [case(kind) for kind in KINDS])
def test_a_new_run_stores_the_keys_of_the_newest_sample(kind, tmp_path):
    run, sample = stored_samples.train(kind, tmp_path), kind.samples()[-1]
    changed = stored_keys.stored_keys(tmp_path, run) ^ stored_keys.stored_keys(sample, sample / "run")
    # Whether the list of a Trainer's events is empty depends on the step at which the run stops.
    assert changed <= {"state/framework/events/*"}, ADVICE
    assert stored_samples.formats_of(tmp_path, run).items() <= stored_samples.stored_formats(), ADVICE


@pytest.mark.parametrize("kind", [kind for kind in KINDS if kind.is_script], ids=lambda kind: kind.name)
def test_the_migrations_give_each_state_of_a_script_the_newest_keys(kind):
    from paceline._state import migrations

    states = [stored_keys.script_state(sample / "run") for sample in kind.samples()]
    newest = stored_keys.state_keys(states[-1])
    for state in states:
        assert stored_keys.state_keys(migrations.migrate(state)) == newest, ADVICE
    assert ("format", migrations.FORMAT) in stored_samples.stored_formats(), ADVICE


@pytest.mark.parametrize("config", sorted(STORED.glob("configs/*.toml")), ids=lambda path: path.stem)
def test_a_stored_configuration_keeps_its_settings(config, paceline, tmp_path):
    """These files set the keys that the samples leave at their defaults. A shell script stands in for the workers."""
    (tmp_path / "run").mkdir()
    (tmp_path / "train.sh").write_text("exit 1")
    shutil.copy(config, tmp_path / "run/config.toml")
    done = paceline("run", "--resume", "run", "train.sh", env={"PACELINE_PYTHON": "/bin/sh"})
    assert (resumed := tmp_path / "runs/latest/config.toml").exists(), done.err
    stored, kept = (flatten(tomli.loads(path.read_text())) for path in (config, resumed))
    assert {key for key in stored if kept.get(key) != stored[key]} <= {"/run/resume", "/data/path"}
