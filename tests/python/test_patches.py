"""What a worker does to Python before it trains."""

import json
import os
import re
import subprocess
import sys
import types

import pytest
from conftest import BUILD, DEADLINE, ROOT
from paceline import InvalidArgument, _attach, _patches
from paceline._adapters.unattached import UnattachedWatch
from paceline._base.environment import Settings
from paceline._base.versions import NEWEST_TORCH

SEEDS = """
import os, pickle, random, subprocess, sys, numpy.random
if sys.argv[1] != "child":
    sys.modules[sys.argv[1]].seed(5)
import torch
seeds = {kind(seed).random(): seed for kind in (random.Random, numpy.random.RandomState) for seed in (5, 77)} | {
    77: 77
}
print([seeds.get(value) for value in (random.random(), numpy.random.random(), torch.initial_seed())], flush=True)
if sys.argv[1] == "random":
    subprocess.run([sys.executable, __file__, "child"], check=True)

assert type(os.remove) is type(len), "a lone worker leaves os alone until it saves"
torch.save(1, "first")
assert type(os.remove) is not type(len)

class Tools:
    open, remove = open, pickle.loads(pickle.dumps(os.remove))
with Tools().open("tmp", "wb") as file:
    torch.save(1, file)
    os.replace("tmp", "model")
Tools().remove("model")
"""


def test_a_patch_takes_only_its_names_and_can_be_undone():
    parent = type("Parent", (), {"step": lambda _: 1})
    child = type("Child", (parent,), {})
    undos = [_patches.OPTIMIZER.wrap(kind, "step", lambda usual, own: usual(own) + 1) for kind in (parent, child)]
    assert child().step() == 3
    for undo in undos:
        undo()
    assert child().step() == 1
    with pytest.raises(AssertionError, match="does not list open"):
        _patches.FILES.replace(types.SimpleNamespace(), "open", None)


def test_the_tested_versions_are_those_of_the_tests():
    pins = dict(re.findall(r'"(\w+)==(\d+\.\d+)', (ROOT / "pyproject.toml").read_text()))
    assert all(
        pins[package] in tested.split(", ") for package, tested in _patches.TESTED.items() if package != "python"
    )
    assert _patches.TESTED["torch"].endswith(NEWEST_TORCH)


@pytest.mark.full
@pytest.mark.parametrize("seeded, expected", [("random", [[5, 77, 77], [None] * 3]), ("numpy.random", [[77, 5, 77]])])
def test_early_seeds_stay_children_get_none_and_files_work_as_usual(tmp_path, seeded, expected):
    (tmp_path / "train.py").write_text(SEEDS)
    path = f"{BUILD}/python/paceline/_startup:{BUILD}/python"
    variables = os.environ | {"PYTHONPATH": path, "PACELINE_WORKER": json.dumps({"seed": 77, "folder": str(tmp_path)})}
    output = subprocess.check_output(
        [sys.executable, "train.py", seeded], env=variables, cwd=tmp_path, text=True, timeout=DEADLINE
    )
    assert output.splitlines() == list(map(str, expected))


def test_a_few_steps_without_paceline_only_warn(caplog):
    times = iter([*range(10), *range(9000, 9999)])
    watch = UnattachedWatch(Settings(attach_timeout=120), lambda: False, lambda: next(times))
    for _ in range(97):
        watch.on_call()
    assert caplog.text.count("lasts 120 s") == 1
    with pytest.raises(InvalidArgument, match="cluster.attach_timeout"):
        watch.on_call()


@pytest.mark.parametrize(
    "devices, count, warns", [("auto", 1, 0), (-1, 1, 0), ([0], 1, 0), ([2], 1, 1), ("4", 4, 0), ("1,3", 2, 1)]
)
def test_the_devices_of_lightning_do_not_change_in_silence(caplog, devices, count, warns):
    difference = _attach._use_one_device({"devices": devices})
    assert f"{count} devices" in difference if count > 1 else not difference
    assert caplog.text.count("CUDA_VISIBLE_DEVICES") == warns
