"""The facts of frozen tensors tell rounding from other weights. paceline/core/agreement_test.cc tests what the run
does with them.
"""

import copy
import math

import pytest
import torch
from paceline._adapters.trainings import Trainings
from paceline._agreement import frozen
from paceline._base.environment import Settings
from paceline._state.tensors import FlatModel
from paceline._step.session import Session


def differing(own, first):
    """Returns the names of the facts that are further apart than `protocol::Fact` allows."""
    pairs = zip(
        *(frozen.describe(([name], tensor) for name, tensor in side.items()) for side in (own, first)), strict=True
    )
    return [b.name for a, b in pairs if not math.dist(a.numbers, b.numbers) <= b.tolerance * math.hypot(*b.numbers)]


def quantized(weight, levels):
    return (weight / weight.abs().amax(1, keepdim=True) * levels).round()


def packed(weight):
    codes = (quantized(weight, 7) + 8).to(torch.uint8)
    return (codes[:, ::2] * 16 + codes[:, 1::2]).view(torch.int32)


def nf4(weight):
    from bitsandbytes.nn import Params4bit

    return Params4bit(weight.bfloat16(), requires_grad=False, quant_type="nf4", quant_storage=torch.bfloat16).to("cpu")


def int8(weight):
    return quantized(weight, 127).to(torch.int8)


def float8(weight):
    return weight.to(torch.float8_e4m3fn)


FORMATS = [
    torch.Tensor.float,
    torch.Tensor.half,
    torch.Tensor.bfloat16,
    float8,
    int8,
    packed,
    pytest.param(nf4, marks=pytest.mark.full),
]


@pytest.mark.parametrize("store", FORMATS)
def test_an_adapter_that_is_merged_with_other_rounding_agrees_and_a_fine_tuned_tensor_is_named(store):
    torch.manual_seed(0)
    first, own = {}, {}
    for name in "abcdefghij":
        base, up, down = torch.randn(128, 128), torch.randn(128, 8) / 8, torch.randn(8, 128)
        first[name] = store(base + up @ down)
        own[name] = store(base + up.half().float() @ down.half().float())  # TF32 keeps as many bits.
    assert not torch.equal(own["a"].data.view(torch.uint8), first["a"].data.view(torch.uint8))
    assert differing(own, first) == []
    own["j"] = store(base + up @ down + 0.02 * torch.randn(128, 128))
    assert differing(own, first) == ["the frozen tensor j"]


def test_a_new_token_another_order_and_one_other_index_are_no_rounding():
    torch.manual_seed(0)
    first = {"tokens": torch.randn(150_000, 8).bfloat16(), "order": torch.randn(9, 9), "index": torch.arange(9999)}
    first |= {
        "mask": torch.tensor([-math.inf, math.nan, 0]),
        "zero": torch.zeros(()),
        "complex": torch.randn(3, dtype=torch.cfloat),
    }
    own = {name: tensor.clone() for name, tensor in first.items()}
    own["order"] = own["order"].T
    own["tokens"][-1].normal_()
    own["index"][5] += 1
    assert {name.split()[-1] for name in differing(own, first)} == {"tokens", "order", "index"}


def test_very_many_tensors_share_their_facts(monkeypatch):
    monkeypatch.setattr(frozen, "_MAX_FACTS", 2)
    first = {name: torch.randn(99) for name in "abcdef"}
    assert differing(first | {"e": first["f"], "f": first["e"]}, first) == [
        "the frozen tensor d (or one of the next 2 of its shape)"
    ]


def test_a_prepared_model_is_compared_unless_it_trains_or_is_an_average():
    def described():
        flat = FlatModel([adapter], frozen_models=session.components.frozen_models())
        return flat.names, [fact.name for fact in frozen.describe(flat.frozen.tensors())], flat.frozen.hash()

    base, adapter, average = (torch.nn.Linear(4, 4, bias=False) for _ in range(3))
    session = Session(Settings())
    session.add(adapter, torch.optim.SGD(adapter.parameters()))
    session.add_average(average)
    session.compare_frozen([adapter, average, base, "a loader"])
    names, facts, checksum = described()
    assert (names, facts) == (["weight"], ["the frozen tensor weight of the frozen model 1"])
    base.weight.data += 1
    assert described()[2] != checksum


def test_a_prepared_copy_of_the_trained_model_is_not_compared_but_a_teacher_of_its_shape_is():
    model, teacher = torch.nn.Linear(4, 4), torch.nn.Linear(4, 4)
    prepared = [copy.deepcopy(model), model, teacher]
    trainings = Trainings(lambda: prepared, print)
    trainings.add(prepared)
    prepared[0].weight.data += 1  # The script loads its checkpoint.
    assert trainings.without_copies([model]) == [teacher]
