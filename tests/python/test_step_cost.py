"""A steady step does little work in Python, and its shortcuts see all that the long ways would."""

import collections
import os
import random
import sys

import numpy
import paceline
import pytest
import torch
from fake_run import FakeRun
from paceline._adapters.loops import LoaderLoop
from paceline._data.generators import Generators, global_states
from paceline._state.kernel_pass import KernelPass, reusing_lists
from paceline._worker import CompleteGradients
from torch import nn


def calls_of_a_step(layers):
    """Returns how often the main worker enters each file of the package in its step 21."""
    calls, package = collections.Counter(), os.path.dirname(paceline.__file__)

    def count(frame, event, _):
        if event == "call" and frame.f_code.co_filename.startswith(package):
            calls["tell" if frame.f_code.co_name == "tell" else os.path.basename(frame.f_code.co_filename)] += 1

    def script(session):
        torch.manual_seed(0)
        model = nn.Sequential(*(nn.Linear(2, 2) for _ in range(layers)))
        optimizer, loader = (
            torch.optim.SGD(model.parameters(), 0.01),
            torch.utils.data.DataLoader(torch.ones(96, 2), 4),
        )
        session.add(model, optimizer)
        LoaderLoop(session, loader, 1)
        for step, batch in enumerate(loader):
            sys.setprofile(count if step == 20 and not session.settings.rank else None)
            optimizer.zero_grad()
            nn.functional.cross_entropy(model(batch), batch.argmax(1)).backward()
            optimizer.step()

    FakeRun(lambda _: [2, 2]).train(script, 2)
    del calls["diagnostics.py"]  # The sessions of earlier tests have left their hooks behind.
    return calls


def test_a_step_calls_no_python_for_each_tensor_or_for_an_ignored_event():
    small, large = calls_of_a_step(2), calls_of_a_step(20)
    assert small == large and large["gradients.py"] and not large["watcher.py"]


def test_only_the_hooks_of_quiet_tensors_stay_in_cpp():
    complete, called = CompleteGradients(6), []
    complete.set_quiet(2, 4)
    for index in (4, 3, 2, 1):
        complete.hook(called.append, index, torch.ones(1))
    assert called == [4, 1] and complete.has_any
    assert [complete.first_missing(*span) for span in ((0, 6), (2, 6), (2, 3))] == [0, 4, 3]
    complete.clear()
    complete.hook(called.append, 2, torch.ones(1))
    assert called == [4, 1, 2] and not complete.has_any
    with pytest.raises(IndexError):
        complete.add(6)


@pytest.mark.parametrize("seed", range(3))
def test_each_change_of_numpys_generator_is_seen(seed):
    """Every second normal number comes from NumPy's cache, and leaves the words of the generator as they are."""
    choose, saved = random.Random(seed).choice, [Generators().states()]
    actions = [
        numpy.random.randn,
        numpy.random.randn,
        numpy.random.rand,
        lambda: None,
        lambda: numpy.random.seed(choose((1, 2))),
        lambda: saved.append(Generators().states()),
        lambda: Generators().load(choose(saved[-3:])),
    ]
    for _ in range(300):
        choose(actions)()
        true = numpy.random.get_state(legacy=False)
        true["state"]["key"] = true["state"]["key"].tolist()
        assert global_states([])[2] == Generators().states()[2] == true


def test_views_of_tensors_are_reused_only_inside_the_block():
    tensor, vector = torch.ones(2), torch.zeros(2)
    with reusing_lists():
        assert KernelPass([tensor], [0, 2]).ready() is KernelPass([tensor], [0, 2]).ready()
        assert KernelPass([tensor], [0, 2]).ready() is not KernelPass([tensor], [2, 4]).ready()
    tensor.data = torch.full([2], 3.0)
    KernelPass([tensor], [0, 2]).ready().gather([torch.utils.dlpack.to_dlpack(vector)])
    assert vector.tolist() == [3, 3]
