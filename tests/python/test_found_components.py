"""The run finds the schedulers that a script has not given to it, but none that the script has dropped."""

import gc
import weakref

import pytest
import torch

from paceline._state import instances
from paceline._state.components import Components


@pytest.fixture
def collections():
    """Counts the garbage collections, and prevents automatic ones."""
    instances.install()
    phases = []
    gc.collect()
    gc.disable()
    gc.callbacks.append(lambda phase, _: phases.append(phase))
    yield phases
    gc.callbacks.pop()
    gc.enable()


def found_schedulers(model, optimizer):
    components = Components([model])
    components.add(optimizer)
    components.complete()
    return components.schedulers


def test_a_scheduler_in_a_variable_needs_no_collection(collections):
    model = torch.nn.Linear(1, 1)
    optimizer = torch.optim.SGD(model.parameters())
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, 1)
    collections.clear()
    assert found_schedulers(model, optimizer) == [scheduler]
    assert not collections


def test_the_search_keeps_no_variable_alive_and_spares_a_copy_of_the_script():
    tensor = torch.zeros(1)
    reference = weakref.ref(tensor)
    assert instances.are_in_variables([tensor])
    del tensor
    assert reference() is None
    settings = locals()
    assert instances.are_in_variables([reference])
    assert settings["reference"] is reference


def test_a_dropped_scheduler_in_a_cycle_does_not_count(collections):
    model = torch.nn.Linear(1, 1)
    optimizer = torch.optim.SGD(model.parameters())
    finder = {"scheduler": torch.optim.lr_scheduler.StepLR(optimizer, 1)}
    finder["self"] = finder
    del finder
    assert found_schedulers(model, optimizer) == []
