"""Tests the module `paceline._worker` without a run."""

import io
import os
import pickle
import re
import subprocess
import sys

import pytest
import torch
from conftest import BUILD, ROOT
from paceline import _worker
from paceline._state import state
from paceline.errors import InvalidArgument, Unavailable
from torch.utils.dlpack import to_dlpack


def test_the_stubs_are_up_to_date(tmp_path):
    subprocess.run([ROOT / "tools/stubs", BUILD, tmp_path], env=os.environ | {"PYTHON": sys.executable}, check=True)
    for name in ("_paceline.pyi", "_worker.pyi"):
        committed = (ROOT / "python/paceline" / name).read_text()
        assert committed == (tmp_path / name).read_text(), f"{name} is out of date; run: tools/stubs {BUILD}"


@pytest.mark.parametrize(
    "bound, header, name",
    [
        (_worker.Action, "lockstep/worker/script_state.h", "Action"),
        (_worker.Activity, "protocol/common_messages.h", "Kind"),
        (_worker.Answer, "python_bridge/exchange.h", "Answer"),
        (_worker.AuditResult, "protocol/common_messages.h", "AuditResult"),
        (_worker.BaseRole, "lockstep/worker/script_state.h", "BaseRole"),
        (_worker.Certainty, "protocol/lockstep_messages.h", "Certainty"),
        (_worker.Effect, "protocol/lockstep_messages.h", "Effect"),
        (_worker.MergeKind, "lockstep/worker/merger.h", "Kind"),
        (_worker.Outcome, "lockstep/worker/gradient_stepper.h", "Outcome"),
    ],
)
def test_each_value_of_an_enum_is_bound(bound, header, name):
    text = re.sub(r"//.*", "", (ROOT / "paceline" / header).read_text())
    (body,) = re.findall(rf"enum class {name} : [\w:]+ {{([\w\s,]*)}}", text)
    assert len(bound) == len(re.findall(r"\w+", body))
    assert pickle.loads(pickle.dumps(list(bound))) == list(bound)


def test_each_field_of_an_assignment_is_bound():
    text = re.sub(r"//.*", "", (ROOT / "paceline/lockstep/worker/script_state.h").read_text())
    fields = set(re.findall(r"(\w+)(?: = .*)?;", text.split("struct Assignment {")[1].split("\n}")[0]))
    assert fields - set(dir(_worker.Position)) == set()


def test_the_module_exports_none_of_its_libraries():
    symbols = subprocess.check_output(["nm", "--dynamic", "--defined-only", "--demangle", _worker.__file__], text=True)
    assert re.findall(r" T (.*)", symbols) == ["PyInit__worker"]


def test_the_module_loads_little_and_exits_silently_beside_daemon_threads():
    code = """
import sys, threading
from paceline import _worker
assert not {"torch", "numpy", "paceline._paceline"} & set(sys.modules)

def flush(sender):
    while True:
        sender.flush()

for _ in range(3):
    threading.Thread(target=flush, args=[_worker.TelemetrySender.instance()], daemon=True).start()
"""
    done = subprocess.run([sys.executable, "-c", code], env={"PYTHONPATH": str(BUILD / "python")}, capture_output=True)
    assert (done.returncode, done.stderr) == (0, b"")


@pytest.mark.parametrize("description", ["{", "{}", '{"tensors": 3}'])
def test_a_wrong_description_raises(description):
    with pytest.raises(InvalidArgument):
        _worker.LockstepWorker.join(description)
    with pytest.raises(InvalidArgument):
        _worker.PolicyWorker.join(description, [], to_dlpack(torch.zeros(0, 3)))


def test_a_missing_status_raises(tmp_path):
    with pytest.raises(Unavailable, match="the run is not running"):
        _worker.status(tmp_path / "status.json")


@pytest.mark.parametrize("base", [torch.zeros(8).double(), torch.zeros(8)[::2]], ids=["type", "layout"])
def test_an_unsuitable_tensor_is_not_copied(base):
    with pytest.raises(TypeError):
        _worker.sparse_merge([], to_dlpack(base), [], 1, 1, None, 1)


def test_a_state_buffer_works_like_a_file(tmp_path):
    tree = {"weights": torch.arange(5.0), "step": 3}
    packed = state.pack(tree, lambda size: _worker.StateBuffer.create(tmp_path, size))
    assert packed.seek(0, io.SEEK_END) == state.pack(tree).seek(0, io.SEEK_END)
    assert packed.readinto(memoryview(bytearray(1))) == 0
    torch.testing.assert_close(state.load(state.unpack(packed)), tree)
    with pytest.raises(MemoryError, match="has room"):
        packed.write(memoryview(bytearray(1)))
