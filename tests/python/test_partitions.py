"""The data set of `paceline.partitioned`, and what it refuses. tests/e2e/test_private_data.py trains on it."""

import collections
import pickle
import random

import numpy
import paceline
import pytest
import torch
from paceline._agreement import data_set, derived, facts
from paceline._base.environment import Settings
from paceline._data.classes import classes_of
from paceline._data.partitions import PartitionedDataset, PartitionedOrder
from paceline._data.sources import of_loader
from paceline._step.setup import Setup
from paceline.errors import InvalidArgument
from torch.utils import data

SIZES = {"a": 7, "b": 40, "c": 3}


def holding(*names, shift=0):
    """Each sample is its index in the whole set."""
    starts = {"a": 0, "b": 7, "c": 47}
    return PartitionedDataset({name: torch.arange(SIZES[name]) + starts[name] + shift for name in names}, SIZES)


class Stream(data.IterableDataset):
    def __iter__(self):
        return iter(range(3))

    def __len__(self):
        return 3


def test_without_a_run_it_is_the_concatenation():
    own = torch.arange(3)
    assert paceline.partitioned(own) is own
    whole = pickle.loads(pickle.dumps(paceline.partitioned({"z": [5, 6], "a": [7]})))
    assert (list(whole), len(whole), whole[-1], whole.__getitems__([2, 0, 1])) == ([5, 6, 7], 3, 7, [7, 5, 6])


@pytest.mark.parametrize(
    "given, words",
    [
        (type("DatasetDict", (dict,), {})(train=[0], test=[1]), "all splits"),
        (Stream(), "map-style"),
        ({"a": []}, "no samples"),
        ({}, "no partition"),
        ({1: [0]}, "name 1"),
        ("/a", "str"),
    ],
)
def test_it_refuses_what_is_no_partition(given, words):
    with pytest.raises(InvalidArgument, match=words):
        paceline.partitioned(given)


def test_a_host_reads_only_its_own_samples():
    dataset = holding("b")
    assert (len(dataset), dataset[7], next(iter(dataset))) == (50, 7, 7)
    for read in (lambda: dataset[6], lambda: dataset.__getitems__([7, 47]), lambda: collections.Counter(dataset)):
        with pytest.raises(InvalidArgument, match="on another host"):
            read()


def test_the_hosts_divide_each_batch_and_an_epoch_has_each_sample_once():
    orders = [PartitionedOrder(data.DataLoader(holding(name), 8), None, seed=1) for name in SIZES]
    epochs = [list(orders[0].batches(epoch)) for epoch in range(2)]
    assert [len(batch) for batch in epochs[0]] == [8] * 6 + [2] and epochs[0] != epochs[1]
    for epoch, batches in enumerate(epochs):
        assert sorted(sum(batches, [])) == list(range(50))
        for number, batch in enumerate(batches):
            parts = [order.select(order.batches(epoch)[number], [place]) for place, order in enumerate(orders)]
            read = [int(sample) for order, part in zip(orders, parts) for sample in order.dataset.__getitems__(part)]
            assert read == sorted(batch)
    assert set(orders[2].any_batch(0)) == {47, 48, 49}, "a dummy batch has only own samples"


@pytest.mark.parametrize(
    "make_loader, words",
    [
        (lambda whole: data.DataLoader(data.random_split(whole, [40, 10])[0], 8), "Subset"),
        (lambda whole: data.DataLoader(Stream(), 8), "Stream"),
        (lambda whole: data.DataLoader(whole, None), "batch_size"),
        (lambda whole: data.DataLoader(whole, 8, sampler=data.WeightedRandomSampler([1] * 50, 50)), "Weighted"),
        (lambda whole: data.DataLoader(whole, 8, sampler=data.RandomSampler(whole, num_samples=9)), "RandomSampler"),
        (lambda whole: data.DataLoader(whole, batch_sampler=[[0, 1]]), "list"),
    ],
)
def test_the_stream_replaces_no_sampler_that_chooses_samples(make_loader, words):
    whole = holding("a")
    with pytest.raises(InvalidArgument, match=words):
        Setup(Settings(policy="bsp"), partitioned=whole).with_source(of_loader(make_loader(whole)), 1, True, None)


@pytest.mark.parametrize("policy, code", [("", ""), ("elastic_bsp", ""), ("bsp", "crc:s=1"), ("bsp", "lowrank(frc)")])
def test_other_methods_get_the_way_out(policy, code):
    with pytest.raises(InvalidArgument, match="run with --sync bsp"):
        data_set.agree(Settings(policy=policy, code=code), {"a": [0]}, False, None)


def differing(one, other):
    """Returns the names of the facts that both hosts state with different values."""
    first, second = ({fact.name: fact for fact in facts._data_facts(data.DataLoader(it, 8), 0)} for it in (one, other))
    return [name for name in first.keys() & second.keys() if first[name] != second[name]]


def test_only_copies_are_compared():
    assert not differing(holding("a", "b"), holding("b", "c"))
    assert not differing(holding("a"), holding("b", shift=1))
    found = differing(holding("a", "b"), holding("b", shift=1))
    assert found and all("of partition 'b'" in name for name in found)


class Folder(list):
    def __init__(self, *classes):
        super().__init__([0])
        self.class_to_idx = {name: number for number, name in enumerate(classes)}


class Wrapper(list):
    def __init__(self, **attributes):
        super().__init__([0])
        vars(self).update(attributes, itself=self)


@pytest.mark.parametrize(
    "dataset, classes",
    [
        (data.ConcatDataset([Folder("b", "a"), Folder("b", "a")]), "b, a"),
        (data.ConcatDataset([Folder("c"), data.Subset(Folder("a"), [0])]), "a; c"),
        (Wrapper(names=["x"], pixels=torch.zeros(3), inner=Wrapper(base=Folder("b", "a"))), "b, a"),
        (Wrapper(classes=numpy.array(["x", "y"]), inner=Folder("a")), "x, y"),
        (Wrapper(classes=[0, 1, 1]), ""),
    ],
)
def test_class_names_show_through_wrappers_unless_those_have_their_own(dataset, classes):
    assert classes_of(dataset) == classes


def test_a_buffer_is_compared_even_if_it_is_never_sent():
    def facts_of(mean):
        model = torch.nn.Linear(1, 1)
        model.register_buffer("mean", torch.tensor(mean), persistent=False)
        return derived.of_buffers([model])

    (one,), (other,) = facts_of([9.0, 0.0]), facts_of([55.0, 0.0])
    assert (one.topic, one.name) == ("data", "the buffer mean") and one.numbers != other.numbers


@pytest.mark.parametrize("seed", range(5))
def test_totals_are_those_of_all_samples_however_they_are_partitioned(seed):
    def measure(values):
        counts, tensor = collections.Counter(values, n=len(values)), torch.tensor(values)
        return {
            **counts,
            "small": sum(values) / 1024,
            "bins": tensor.bincount(minlength=12),
            "sum": tensor.float().sum(),
        }

    generator = random.Random(seed)
    parts = {str(number): generator.choices(range(12), k=generator.randint(1, 6)) for number in range(4)}
    found, whole = paceline.partitioned(parts, totals=measure).totals, measure(sum(parts.values(), []))
    torch.testing.assert_close(found, whole, rtol=0, atol=0)
    assert list(found)[:-4] == sorted(key for key in whole if isinstance(key, int))


@pytest.mark.parametrize(
    "function, words",
    [
        (len, "returned a int"),
        (lambda own: {(1, 2): 1}, "has the key"),
        (lambda own: {"a": "text"}, "is a str"),
        (lambda own: {"a": torch.tensor([float("nan")])}, "not finite"),
        (lambda own: {"a": torch.zeros(20000)}, "limit is 16384"),
        (lambda own: {"a": numpy.bincount(own)}, r"int64 \[3\] in one partition, but int64 \[1\]"),
    ],
)
def test_it_refuses_totals_that_cannot_be_added(function, words):
    with pytest.raises(InvalidArgument, match=words):
        paceline.partitioned({"a": [0], "b": [2]}, totals=function)


def test_hosts_must_number_their_classes_alike():
    pets, ships = {"a": data.Subset(Folder("cat", "dog"), [0])}, {"b": Folder("dog", "ship")}
    hosts = (PartitionedDataset(own, {"a": 1, "b": 1}) for own in (pets, ships))
    assert differing(*hosts) == ["the list of classes"]
    with pytest.raises(InvalidArgument, match="number their classes differently"):
        data_set.agree(Settings(policy="bsp"), pets | ships, False, None)
