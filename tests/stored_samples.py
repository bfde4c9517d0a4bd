"""Writes and resumes the samples in tests/stored: small runs that a version of Paceline has stopped halfway.

BUILD_BIN=build/quick/bin .venv/bin/python tests/stored_samples.py KIND...     writes samples of a new format

A sample is the folder of a user: the inputs, `run/` with its configuration and its checkpoints, and `expected.json`
with what the writing version gave when it resumed that run. The paths in `config.toml` lose their local folders.
"""

import dataclasses
import json
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import tempfile

import safetensors.numpy
from conftest import DEADLINE, FORCE_SHARING, PACELINE, ROOT, hear_ctrl_c, wait_for

STORED = ROOT / "tests/stored"
_PYTHON_FOLDER = pathlib.Path(sys.executable).parent


@dataclasses.dataclass(frozen=True)
class Kind:
    name: str
    inputs: str  # Files of tests/stored/inputs.
    source: str  # The script or the data, as each command names it.
    options: str = ""  # Of the first command.
    resume_options: str = "-np 1"  # They make the result repeatable.
    preparation: str = ""  # A command that writes the folder `parts`.
    prediction: str = ""  # The file and the options for `paceline predict`.

    @property
    def is_script(self):
        return self.source.endswith(".py")

    @property
    def command(self):
        return "run" if self.is_script else "train"

    def samples(self):
        """Returns the folders, the oldest first."""
        return sorted(STORED.glob(f"{self.name}/format-*"), key=lambda path: list(formats_in(path.name).values()))


def _script(name, file, options):
    return Kind(name, file, file, options)


_MODEL = "--hidden 4 --epochs 4 --lr 0.02 --set train.patience=100"
_SHARED = " ".join(FORCE_SHARING)
KINDS = [
    Kind("table", "table.csv new.csv", "--data table.csv --target kind", _MODEL, prediction="new.csv --probabilities"),
    Kind(
        "coded",
        "new.csv",
        "--data parts",
        f"{_MODEL} --code frc:s=1",
        resume_options="",
        preparation=f"partition {STORED}/inputs/table.csv --target size --ignore kind --partitions 2 --out parts",
        prediction="new.csv",
    ),
    Kind(
        "images",
        "images.npy labels.npy new.npy",
        "--data images.npy --target labels.npy",
        _MODEL,
        prediction="new.npy --probabilities",
    ),
    _script("lockstep", "lockstep.py", _SHARED),
    _script("policy", "policy.py", "--sync bsp"),
    _script("stream", "stream.py", _SHARED),
    _script("merge", "lockstep.py", "--merge"),
    _script("variables", "variables.py", _SHARED),
    _script("trainer", "with_trainer.py", _SHARED),
    _script("lightning", "with_lightning.py", _SHARED),
]


def formats_in(name):
    """Returns {"format": 3, "prepared": 2} for the sample `format-3-prepared-2`."""
    return {what: int(number) for what, number in re.findall(r"([a-z]+)-(\d+)", name)}


def stored_formats():
    """Returns each pair such as ("prepared", 2) that a sample has."""
    return {pair for kind in KINDS for sample in kind.samples() for pair in formats_in(sample.name).items()}


def formats_of(folder, run):
    manifests = {"format": last_manifest(run), "prepared": folder / "parts/manifest.json"}
    return {what: json.loads(path.read_text())["format"] for what, path in manifests.items() if path.exists()}


def last_manifest(run):
    (path,) = [path for path in run.glob("checkpoints/*.json") if path.stem in ("last", "final")]
    return path


def _start(folder, words):
    return subprocess.Popen(
        [PACELINE, *words.split()],
        cwd=folder,
        env=os.environ | {"PATH": f"{_PYTHON_FOLDER}:{os.environ['PATH']}"},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        preexec_fn=hear_ctrl_c,
    )


def _finish(process, code=0):
    try:
        output, errors = process.communicate(timeout=3 * DEADLINE)
    finally:
        process.kill()
    assert process.returncode == code, errors
    return output


def _begin(kind, folder, options):
    for name in kind.inputs.split():
        shutil.copy(STORED / "inputs" / name, folder)
    if kind.preparation:
        _finish(_start(folder, kind.preparation))
    return _start(folder, f"{kind.command} {kind.options} {options} {kind.source}")


def train(kind, folder):
    """Trains from the start to the end. Returns the run's folder."""
    _finish(_begin(kind, folder, "-np 1" if kind.is_script else "-np 4"))
    return folder / "runs/latest"


def resume(kind, folder):
    """Resumes the copy of a sample to its end. Returns the values of `expected.json`."""
    seen = {}
    if kind.prediction:
        table = _finish(_start(folder, f"predict run {kind.prediction}"))
        seen["predictions"] = [list(map(_number_or_text, line.split(","))) for line in table.splitlines()]
    options = f"--resume run --set cluster.step_floor_ms=[] --set run.checkpoint_every_samples=0 {kind.resume_options}"
    _finish(_start(folder, f"{kind.command} {options} {kind.source}"))
    run = folder / "runs/latest"
    ledger = json.loads((run / "summary.json").read_text())["ledger"]
    seen |= {"before": ledger["before"], "trained": ledger["trained"]}
    if kind.is_script:
        return seen | json.loads((folder / "seen.json").read_text())
    for name, file in (("weights", "final"), ("optimizer", "final.state")):
        tensors = safetensors.numpy.load_file(run / f"checkpoints/{file}.safetensors")
        seen[name] = {key: tensor.flatten().tolist() for key, tensor in sorted(tensors.items())}
    return seen


def _number_or_text(cell):
    try:
        return float(cell)
    except ValueError:
        return cell


def _stop_halfway(kind, folder):
    workers, every = (2, 12) if kind.is_script else (4, 250)
    floors = ",".join(["300"] * workers)
    settings = f"--set run.checkpoint_every=0 --set run.checkpoint_every_samples={every} --set run.checkpoints=1"
    process = _begin(kind, folder, f"-np {workers} --set cluster.step_floor_ms=[{floors}] {settings}")
    wait_for("a checkpoint", lambda: any(folder.glob("runs/latest/checkpoints/*.json")) or process.poll() is not None)
    process.send_signal(signal.SIGINT)
    _finish(process, code=130)
    return folder / "runs/latest"


def write_sample(kind, scratch, taken_formats):
    first, draft, resumed = (scratch / name for name in ("first", "draft", "resumed"))
    first.mkdir()
    run = _stop_halfway(kind, first)
    formats = formats_of(first, run)
    if formats.items() <= taken_formats:
        sys.exit(f"{formats} has its samples already. Add a migration first, which raises the number")
    shutil.copytree(first, draft, ignore=shutil.ignore_patterns("runs", "out", "seen.json", ".*"))
    shutil.copytree(run / "checkpoints", draft / "run/checkpoints", ignore=shutil.ignore_patterns("update-*"))
    config = (run / "config.toml").read_text()
    (draft / "run/config.toml").write_text(config.replace(f"{first}/", "").replace(f"{_PYTHON_FOLDER}/", ""))
    expected = resume(kind, shutil.copytree(draft, resumed))
    assert 0 < expected["before"] < expected["trained"], expected
    lines = ",\n".join(f" {json.dumps(key)}: {json.dumps(value)}" for key, value in expected.items())
    (draft / "expected.json").write_text(f"{{\n{lines}\n}}\n")
    return shutil.copytree(draft, STORED / kind.name / "-".join(f"{what}-{n}" for what, n in formats.items()))


def main(names):
    kinds = {kind.name: kind for kind in KINDS}
    if not names or not set(names) <= kinds.keys():
        sys.exit(f"name each kind whose stored data has changed: {', '.join(kinds)}")
    taken_formats = stored_formats()
    for name in names:
        with tempfile.TemporaryDirectory() as scratch:
            print(write_sample(kinds[name], pathlib.Path(scratch).resolve(), taken_formats))


if __name__ == "__main__":
    main(sys.argv[1:])
