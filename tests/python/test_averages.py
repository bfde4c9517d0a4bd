"""A registered average travels and is compared with all its numbers."""

import pytest
import torch
from paceline._agreement import facts
from paceline._state import state
from paceline._state.averages import Averages
from paceline._state.components import Components


class Warming(torch.nn.Module):
    def __init__(self, decay=0.9):
        super().__init__()
        self.decay, self.updates, self.has_begun, self.last_rate = decay, 0, False, None
        self.register_buffer("weight", torch.zeros(2))

    def update(self):
        self.updates, self.has_begun, self.last_rate = self.updates + 1, True, 0.5
        self.weight += 1


def send(source, target):
    Averages([target], []).load_state_dict(state.load(state.unpack(state.pack(Averages([source], []).state_dict()))))


@pytest.mark.parametrize("holder", [lambda one: one, lambda one: [one], lambda one: {"first": one}])
def test_the_plain_attributes_of_an_average_travel(holder):
    source, target = Warming().eval(), Warming()
    source.update()
    send(holder(source), holder(target))
    assert (target.updates, target.has_begun, target.last_rate, target.weight.tolist()) == (1, True, 0.5, [1, 1])
    assert target.training


def test_the_numbers_in_a_dictionary_travel_and_its_tensors_stay_in_place():
    target = {"weights": [weight := torch.zeros(2)], "updates": 0}
    send({"weights": [torch.ones(2)], "updates": 7}, target)
    assert target["updates"] == 7 and target["weights"][0] is weight and weight.tolist() == [1, 1]


def test_a_counter_that_moves_before_the_weights_do_is_an_update():
    averages = Averages([average := Warming()], [])
    assert not averages.have_moved() and not averages.have_moved()
    average.updates += 1
    assert averages.have_moved()


def test_the_settings_of_an_average_are_facts_and_its_counter_is_none():
    stated = facts.collect(Components(averages=[Warming(0.99)]), None, 0, {})
    assert [(fact.name, fact.value) for fact in stated if "Warming" in fact.name] == [("the decay of Warming", "0.99")]
