"""Machines that train alike must state equal facts, and machines that do not must state different ones."""

import os
import random
import sys
import types

import numpy
import pytest
import torch
from torch.optim import lr_scheduler
from torch.utils import data

from paceline._agreement import facts
from paceline._state import instances
from paceline._state.components import Components

instances.install()
IMAGES = torch.rand(20, 3, 16, 16, generator=torch.Generator().manual_seed(0))


class Files(data.Dataset):
    def __init__(self, folder="/home/ann/my data", order=range(20), images=IMAGES):
        self.folder, self.order, self.images, self.opener = folder, order, images, None

    def __len__(self):
        return len(self.order)

    def __getitem__(self, index):
        number, self.opener = self.order[index], os.getpid()
        image = self.images[number] * random.uniform(1, 2) + torch.rand(()) + numpy.random.rand()
        return {"image": image, "path": f"{self.folder}/{number}.png", "noise": os.urandom(8)}


def machine(
    dataset=None, steps=0, schedule=lambda optimizer: lr_scheduler.StepLR(optimizer, 2), loader=(), **settings
):
    model = torch.nn.Linear(2, 2)
    optimizer = torch.optim.Adam(
        [{"params": [model.weight]}, {"params": [model.bias], "lr": settings.pop("bias_lr", 0.2)}], **settings
    )
    scheduler = schedule(optimizer)
    for _ in range(steps):
        model(torch.ones(2)).sum().backward()
        optimizer.step()
        scheduler.step()
    loader = data.DataLoader(Files() if dataset is None else dataset, 4, **dict(loader))
    return {
        fact.name: vars(fact) for fact in facts.collect(Components([model], [optimizer], [scheduler]), loader, 0, {})
    }


def differences(first, second):
    def agree(one, other):
        if not one["numbers"] or len(one["numbers"]) != len(other["numbers"]):
            return one["value"] == other["value"]
        return numpy.linalg.norm(numpy.subtract(one["numbers"], other["numbers"])) <= one[
            "tolerance"
        ] * numpy.linalg.norm(one["numbers"])

    first, second = machine(**first), machine(**second)
    return [name for name in first.keys() & second.keys() if not agree(first[name], second[name])]


def warm_up(steps):
    return lambda optimizer: lr_scheduler.LambdaLR(optimizer, lambda step: min(1, step / steps))


def cycle(optimizer, **settings):
    return lr_scheduler.OneCycleLR(optimizer, 0.1, total_steps=20, **settings)


@pytest.mark.parametrize(
    "first, second",
    [
        ({}, {"dataset": Files(folder="/mnt/data")}),
        ({}, {"dataset": Files(images=(IMAGES * 255).round() / 255)}),
        ({"dataset": IMAGES[:, 0, 0]}, {"dataset": IMAGES[:, 0, 0] + 1e-7}),
        ({}, {"loader": {"num_workers": 1}, "foreach": True}),
        ({}, {"steps": 5}),
        ({"schedule": cycle}, {"schedule": cycle, "steps": 5}),
        ({"schedule": warm_up(10)}, {"schedule": warm_up(10), "steps": 5}),
    ],
    ids=["folder", "rounding", "last bits", "hardware", "resumed", "resumed cycle", "resumed warm-up"],
)
def test_harmless_differences_are_not_stated(first, second):
    assert differences(first, second) == []


@pytest.mark.parametrize(
    "first, second, name",
    [
        ({}, {"dataset": Files(order=range(19))}, "the length of the training set"),
        ({}, {"dataset": Files(order=range(20)[::-1])}, "sample 0['path']"),
        ({}, {"dataset": Files(images=IMAGES * 2 - 1)}, "sample 0['image']"),
        (
            {"dataset": data.ConcatDataset([data.Subset(Files(), [1, 2])])},
            {"dataset": data.ConcatDataset([data.Subset(Files(), [1, 3])])},
            "the subset of part 1 of the training set",
        ),
        (
            {"loader": {"sampler": data.SubsetRandomSampler([1, 2])}},
            {"loader": {"sampler": data.SubsetRandomSampler([1, 3])}},
            "the subset of the sampler",
        ),
        ({"dataset": IMAGES[:, 0, 0]}, {"dataset": IMAGES[:, 0, 0] * 10}, "sample 0"),
        ({}, {"bias_lr": 0.3, "steps": 5}, "the initial_lr in the groups of Adam"),
        ({}, {"betas": (0.9, 0.99)}, "the betas of Adam"),
        ({}, {"schedule": cycle}, "the scheduler"),
        (
            {"schedule": cycle},
            {"schedule": lambda optimizer: cycle(optimizer, pct_start=0.5)},
            "the argument pct_start of OneCycleLR",
        ),
        ({"schedule": warm_up(10)}, {"schedule": warm_up(20)}, "the factor of LambdaLR at step 5"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_difference_that_decides_the_training_is_stated(first, second, name):
    assert name in differences(first, second)


def test_a_script_that_loads_a_checkpoint_states_the_settings_that_it_has_made():
    def script(decay, period, saved=None):
        optimizer = torch.optim.SGD([{"params": [torch.zeros(1, requires_grad=True)], "weight_decay": decay}], 0.1)
        objects = optimizer, lr_scheduler.CosineAnnealingLR(optimizer, period)
        for one, values in zip(objects, saved or ()):
            one.load_state_dict(values)
        stated = {fact.name: fact for fact in facts.collect(Components([], objects[:1], objects[1:]), None, 0, {})}
        for one in objects:
            one.step()
        return stated, [one.state_dict() for one in objects]

    def edits(stated):
        return {name: fact.is_editable for name, fact in stated.items() if first.get(name, fact).value != fact.value}

    first, saved = script(0.1, 6)
    assert edits(script(0.1, 6, saved)[0]) == {}
    overwritten = {
        "the first weight_decay in the groups of SGD": False,
        "the argument T_max of CosineAnnealingLR": False,
    }
    assert edits(script(0.2, 12, saved)[0]) == overwritten
    assert set(edits(script(0.2, 12)[0]).values()) == {True}


def test_collecting_facts_changes_nothing_in_the_script():
    def draws():
        return random.random(), numpy.random.rand(), torch.rand(()).item()

    def seed():
        random.seed(1), numpy.random.seed(1), torch.manual_seed(1)

    calls = []
    optimizer = torch.optim.SGD([torch.zeros(1, requires_grad=True)], 0.1)
    components = Components([], [optimizer], [lr_scheduler.LambdaLR(optimizer, lambda step: calls.append(step) or 1)])
    seed()
    facts.collect(components, data.DataLoader(Files()), 0, {})
    after = draws()
    seed()
    assert after == draws() and calls == [0]
    lazy = Files()
    facts.collect(components, data.DataLoader(lazy, num_workers=1), 0, {})
    assert lazy.opener is None, "the loader's processes would share its files"


def test_no_fact_holds_a_part_of_a_sample():
    stated = machine([("Ann is ill", 987654321, 7654.25, [7654.25] * 9, torch.full([40], 7654.25))])
    parts = [fact for name, fact in stated.items() if name.startswith("sample")]
    assert [(fact["value"], len(fact["numbers"])) for fact in parts] == [("", 1)] * 5
    assert not any(secret in str(stated) for secret in ("Ann", "987654321", "7654.25"))


@pytest.mark.parametrize("folder", ["project", "site-packages"])
def test_own_code_is_decisive_as_it_was_at_the_first_training(tmp_path, monkeypatch, folder):
    (script := tmp_path / folder / "train.py").parent.mkdir()
    script.touch()
    monkeypatch.setitem(sys.modules, "__main__", types.SimpleNamespace(__file__=str(script), __spec__=None))
    first = machine()["the file train.py"]
    script.write_text("edited = True")
    assert machine()["the file train.py"] == first and first["is_decisive"] == (folder == "project")


@pytest.mark.parametrize("folder, counts", [("scripts/..", True), ("src", True), ("venv/lib", False)])
def test_a_script_in_a_subfolder_states_the_modules_of_its_project(tmp_path, monkeypatch, folder, counts):
    (module := tmp_path / folder / "layers.py").parent.mkdir(parents=True, exist_ok=True)
    module.touch()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setitem(sys.modules, "__main__", types.SimpleNamespace(__file__="scripts/train.py", __spec__=None))
    monkeypatch.setitem(sys.modules, "layers", types.SimpleNamespace(__file__=str(module)))
    assert ("the file layers.py" in machine()) == counts
