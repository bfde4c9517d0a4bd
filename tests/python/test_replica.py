"""What travels between a script and the run. State from another machine is checked before it is loaded."""

import collections
import functools
import io
import json
import random
import types

import conftest  # noqa: F401, it finds the package
import numpy
import pytest
import torch
from fake_pull import FakePull
from paceline._engines import pull
from paceline._state import chunks, state
from paceline._data.generators import Generators
from paceline._data.order import Order
from paceline._state.replica import Progress, Replica
from paceline._state.schedules import Schedule
from paceline._state.tensors import FlatModel
from paceline.errors import InvalidArgument
from torch import nn
from torch.optim import lr_scheduler


def travelled(tree):
    return state.load(state.unpack(state.pack(tree)))


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_a_model_travels_and_comes_back(monkeypatch, dtype):
    monkeypatch.setattr(chunks, "_CHUNK", 7)
    module = nn.Sequential(nn.Conv2d(2, 3, 3), nn.BatchNorm2d(3), nn.Linear(12, 5)).to(
        dtype, memory_format=torch.channels_last
    )
    model = FlatModel([module])
    flat = model.view(torch.zeros(model.size))

    def values():
        return torch.cat([module.state_dict()[name].float().cpu().reshape(-1) for name in model.names])

    model.read(flat)
    assert flat.vector.equal(values())
    merged = flat.vector.add_(0.001).clone()
    assert pull.store(FakePull(*merged.split(31)), model) == pull.checksums(model)
    assert values().equal(merged.to(dtype).float())


def test_a_frozen_parameter_is_hashed_and_noticed_when_it_trains():
    module = nn.Sequential(nn.Linear(3, 2), nn.Linear(2, 1).requires_grad_(False))
    model = FlatModel([module])
    before = model.frozen.hash()
    module[1].bias += 1
    assert model.frozen.hash() != before and model.names == ["0.weight", "0.bias"]
    assert not model.has_grown()
    module.requires_grad_(True)
    assert model.has_grown() and model.added == set(module[1].parameters())


def stepped_replica(steps):
    module = nn.Linear(3, 2)
    optimizer = torch.optim.Adam(module.parameters())
    for _ in range(steps):
        module(torch.ones(3)).sum().backward()
        optimizer.step()
    return Replica(FlatModel([module]), [optimizer], [], [], None, Progress())


def test_only_equal_optimizers_have_one_checksum():
    new, one, same, other = map(stepped_replica, (0, 1, 1, 1))
    next(iter(other.optimizers[0].state.values()))["exp_avg"][1, 2] += 1e-6
    assert new.optimizer_hash() != one.optimizer_hash() == same.optimizer_hash() != other.optimizer_hash()


def test_a_snapshot_does_not_look_like_a_change_of_the_weights():
    replica = stepped_replica(1)
    replica.mark_trained()
    replica.weights()
    assert replica.is_as_trained()


class NeedsAClosure(torch.optim.AdamW):
    """No trial step can find out what this optimizer keeps."""

    def step(self, closure):
        return super().step(closure)


def make(kind, steps=0, dtype=torch.float32, **options):
    weight = nn.Parameter(torch.ones(3, 2, 2, 2, dtype=dtype).to(memory_format=torch.channels_last))
    optimizer = kind([weight], **{"lr": 0.1} | options)
    for _ in range(steps):
        weight.grad = torch.empty_like(weight).copy_(torch.arange(24.0).view(3, 2, 2, 2))
        optimizer.step(lambda: 0.0)
    return optimizer


@pytest.mark.parametrize(
    "name", ["AdamW", "Adafactor", "Adagrad", "ASGD", "NAdam", "RMSprop", "Rprop", "NeedsAClosure"]
)
def test_state_that_fits_is_loaded(name):
    kind, dtype = getattr(torch.optim, name, NeedsAClosure), torch.bfloat16 if name == "NAdam" else torch.float32
    first, second = make(kind, 2, dtype), make(kind, 0, dtype)
    state.load_optimizer(second, travelled(first.state_dict()))
    torch.testing.assert_close(
        second.state_dict()["state"], first.state_dict()["state"], rtol=0, atol=0, check_stride=name == "AdamW"
    )


class KeepsFirstWeights(torch.optim.SGD):
    """Like Prodigy, it keeps only a scalar for a parameter that begins as zeros."""

    def step(self):
        for parameter in self.param_groups[0]["params"]:
            self.state[parameter].setdefault(
                "first", parameter.detach().clone() if parameter.any() else torch.zeros(())
            )


def test_state_may_be_smaller_for_a_parameter_that_began_as_zeros():
    first, second = (
        KeepsFirstWeights([nn.Parameter(torch.full([3], value)) for value in (0.0, 1.0)]) for _ in range(2)
    )
    first.step()
    state.load_optimizer(second, travelled(first.state_dict()))
    torch.testing.assert_close(second.state_dict()["state"], first.state_dict()["state"])


FORGERIES = {
    "short": lambda own: own[0].update(exp_avg=torch.zeros(1)),
    "scalar": lambda own: own[0].update(exp_avg=torch.zeros(())),
    "integers": lambda own: own[0].update(exp_avg=own[0]["exp_avg"].long()),
    "number for a tensor": lambda own: own[0].update(exp_avg=1),
    "object": lambda own: own[0].update(extra=object()),
    "empty step": lambda own: own[0].update(step=torch.zeros(0)),
    "negative step": lambda own: own[0].update(step=torch.tensor(-1.0)),
    "other parameter": lambda own: own.update({1: own[0]}),
    "missing key": lambda own: own[0].pop("exp_avg_sq"),
}


@pytest.mark.parametrize(
    ("kind", "forgery"), [*((torch.optim.AdamW, forgery) for forgery in FORGERIES), (NeedsAClosure, "short")]
)
def test_state_that_does_not_fit_is_refused(kind, forgery):
    optimizer, forged = make(kind, fused=True), make(kind, steps=1).state_dict()
    FORGERIES[forgery](forged["state"])
    with pytest.raises(ValueError):
        state.load_optimizer(optimizer, travelled(forged))
    assert not optimizer.state


def test_a_learning_rate_of_another_shape_is_refused():
    """A fused optimizer reads such a tensor without looking at its size."""
    optimizer, forged = (
        make(torch.optim.AdamW, fused=True, lr=torch.tensor(0.1)),
        make(torch.optim.AdamW, steps=1).state_dict(),
    )
    forged["param_groups"][0]["lr"] = torch.zeros(0)
    with pytest.raises(ValueError, match="lr is a floating-point tensor of shape .0."):
        state.load_optimizer(optimizer, travelled(forged))


def test_state_travels_in_pieces_into_the_tensors_that_it_replaces(monkeypatch):
    monkeypatch.setattr(state, "_PIECE", 16)
    sent = {
        "a": torch.randn(5, 7).t(),
        "b": torch.randn(7, 5),
        "c": torch.randn(9).bfloat16(),
        "d": torch.eye(3).to_sparse(),
    }
    sent |= {"e": torch.tensor(True), "f": torch.zeros(0, 2), "g": torch.arange(8)[::8]}
    shared = torch.zeros(7, 5)
    received = state.load(state.unpack(state.pack(sent)), {"a": shared, "b": shared, "c": torch.zeros(9)})
    torch.testing.assert_close(received, sent, rtol=0, atol=0)
    assert received["a"] is shared


@pytest.mark.parametrize(
    "forge", [lambda data: data[:-1], lambda data: data.replace(b"[3]", b"[9]"), lambda data: b"\xff" * 8 + data[8:]]
)
def test_state_with_wrong_sizes_is_refused_before_a_tensor_is_made(forge):
    with pytest.raises(ValueError):
        state.unpack(io.BytesIO(forge(state.pack([torch.zeros(3)]).getvalue())))


ATOMS = [
    None,
    True,
    -1,
    0,
    3,
    2**63,
    1e308,
    "",
    "torch.int8",
    "torch.float64",
    [],
    [0],
    [24],
    {"list": []},
    {"dict": []},
]


def mutated(tree, chance):
    """Replaces, repeats or removes one node of a JSON tree."""
    if not isinstance(tree, (list, dict)) or not tree or chance.random() < 0.05:
        return chance.choice(ATOMS)
    key = chance.choice(list(tree) if isinstance(tree, dict) else range(len(tree)))
    if isinstance(tree, dict):
        return tree | {key: mutated(tree[key], chance)}
    middle = chance.choices([[mutated(tree[key], chance)], [tree[key]] * 2, []], weights=[18, 1, 1])[0]
    return [*tree[:key], *middle, *tree[key + 1 :]]


@pytest.mark.full
def test_fuzzed_state_is_refused_or_has_tensors_that_fit():
    """A fused optimizer would write past the end of a short tensor."""
    packed = state.pack(make(torch.optim.AdamW, steps=1).state_dict()).getvalue()
    tree = json.loads(packed[8 : 8 + int.from_bytes(packed[:8], "little")])
    chance, loaded = random.Random(1), 0
    for _ in range(3000):
        text = json.dumps(mutated(tree, chance)).encode()
        optimizer, forged = make(torch.optim.AdamW, fused=True), len(text).to_bytes(8, "little") + text
        try:
            try:
                received = state.unpack(io.BytesIO(forged))
            except ValueError as short:  # The error says how many bytes the tensors need.
                received = state.unpack(io.BytesIO(forged.ljust(min(int(str(short).split()[-1]), 10_000), b"\0")))
            state.load_optimizer(optimizer, state.load(received))
        except Exception:
            continue
        loaded += 1
        for parameter, values in optimizer.state.items():
            for key in ("exp_avg", "exp_avg_sq") if values else ():
                assert (values[key].shape, values[key].dtype) == (parameter.shape, parameter.dtype), text
    assert 100 < loaded < 2000


class Counting:
    """A scheduler of another package, without `state_dict`."""

    def __init__(self, optimizer):
        self.optimizer, self.count = optimizer, 0

    def step(self):
        self.count += 1
        self.optimizer.param_groups[0]["lr"] = 1 / self.count


SCHEDULERS = {
    "one cycle": lambda optimizer: lr_scheduler.OneCycleLR(optimizer, 1.0, total_steps=100),
    "milestones": lambda optimizer: lr_scheduler.MultiStepLR(optimizer, [20, 55]),
    "lambda": lambda optimizer: lr_scheduler.LambdaLR(optimizer, lambda step: 1 / (1 + step)),
    "built-in function": lambda optimizer: lr_scheduler.LambdaLR(optimizer, range(1, 100).__getitem__),
    "warm-up": lambda optimizer: lr_scheduler.SequentialLR(
        optimizer, [lr_scheduler.LinearLR(optimizer), lr_scheduler.ExponentialLR(optimizer, 0.9)], [10]
    ),
    "other package": Counting,
}


class Scheduled:
    def __init__(self, kind):
        self.optimizer = make(torch.optim.Adam)
        self.schedule = Schedule(SCHEDULERS[kind](self.optimizer), lambda: False, lambda: True)

    def train(self, steps):
        """Returns the learning rate and the momentum after each step."""
        seen = []
        for _ in range(steps):
            self.optimizer.step()
            self.schedule.note_update(True)
            self.schedule.scheduler.step()
            seen.append([self.optimizer.param_groups[0][key] for key in ("lr", "betas")])
        return seen


@pytest.mark.parametrize("kind", SCHEDULERS)
def test_a_schedule_goes_on_from_a_snapshot_or_after_steps_of_others(kind):
    first, restored, skipping = Scheduled(kind), Scheduled(kind), Scheduled(kind)
    first.train(50)
    restored.schedule.load_state_dict(travelled(first.schedule.state_dict()))
    state.load_optimizer(restored.optimizer, travelled(first.optimizer.state_dict()))
    skipping.schedule.skip_steps(30)
    skipping.train(1)
    skipping.schedule.skip_steps(19)
    assert restored.train(10) == first.train(10) == skipping.train(10)


@pytest.mark.parametrize("value", ["5", torch.zeros(0)], ids=["text", "empty tensor"])
def test_a_scheduler_refuses_values_of_another_type(value):
    schedule = Scheduled("milestones").schedule
    forged = schedule.state_dict()
    forged["state"]["last_epoch"] = value
    with pytest.raises(ValueError, match="last_epoch"):
        schedule.load_state_dict(travelled(forged))


class Remembering:
    """A scheduler that follows a loss, so that no worker can repeat its calls."""

    def __init__(self, memory):
        self.memory, self.options = memory, types.SimpleNamespace(folder=str(id(self)), shape=lambda: 0, factor=0.5)

    def step(self, loss):
        pass


class Saving(Remembering):
    def state_dict(self):
        return vars(self)

    def load_state_dict(self, values):
        vars(self).update(values)


@pytest.mark.parametrize(
    "kind, remember, kept",
    [
        (Saving, lambda loss: collections.deque([loss, torch.tensor(loss)], 3), ""),
        (Saving, lambda loss: numpy.array([[loss, 1], [2, 3]], "float32").T[::-1], ""),
        (Saving, lambda loss: collections.defaultdict(set, seen={loss}), ""),
        (Saving, lambda loss: types.SimpleNamespace(losses=numpy.array([loss])), "Saving/state/memory"),
        (Saving, random.Random, "Saving/state/memory"),
        (Remembering, float, "Remembering/state"),
    ],
)
def test_the_state_of_a_scheduler_travels_or_is_named(kind, remember, kept):
    sender, equal, other = replicas = [stepped_replica(0) for _ in range(3)]
    for replica, loss in zip(replicas, (0.5, 0.5, 9.0)):
        replica.schedules.append(Schedule(kind(remember(loss)), bool, bool))
        replica.optimizers[0].norms = collections.deque([loss])
        replica.optimizers[0].mean = torch.tensor(loss) if replica is sender else None
        replica.restore(sender.weights(), sender.snapshot(0))
    assert (equal.kept_state, other.kept_state, *other.optimizers[0].norms) == ("", kept, 0.5)
    assert other.optimizers[0].mean == 0.5
    assert kept or repr(other.schedules[0].scheduler.memory) == repr(remember(0.5))


class Shuffled(torch.utils.data.Sampler):
    """Draws its order from a generator of its own."""

    def __init__(self, generator):
        self.generator = generator

    def __len__(self):
        return 50

    def __iter__(self):
        self.generator.shuffle(order := list(range(50)))
        return iter(order)


@pytest.mark.parametrize("kind", [random.Random, numpy.random.default_rng, numpy.random.RandomState])
def test_an_order_travels_with_the_generators_of_its_sampler(kind):
    alone, *loaders = (torch.utils.data.DataLoader(range(50), 5, sampler=Shuffled(kind(seed))) for seed in (1, 1, 2))
    first, second = map(Order, loaders)
    first.begin(0)
    assert first.batches(0) == list(alone.batch_sampler)
    first.advance(0)
    second.load_state_dict(travelled(first.state_dict(1)), 1)
    assert second.batches(1) == list(alone.batch_sampler)
    first.run_seed = second.run_seed = 7
    assert first.batches(5) == second.batches(5) != second.batches(4)


@pytest.mark.parametrize("name, value", [("path", 0), ("__len__", 0), ("indices", [0, "/etc/passwd"])])
def test_a_peer_changes_only_numbers_of_a_sampler(name, value):
    sampler = Shuffled(random.Random(1))
    sampler.path, sampler.indices = "data", [0, 1]
    order = Order(torch.utils.data.DataLoader(range(50), 5, sampler=sampler))
    order.begin(0)
    with pytest.raises(ValueError, match=name):
        order.load_state_dict(order.state_dict(0) | {"attributes": {(0, name): value}}, 0)


@pytest.mark.parametrize(
    "generator, forge",
    [
        (numpy.random.RandomState(), lambda own: own | {"state": own["state"] | {"pos": 2 * 10**9}}),
        (numpy.random.RandomState(), lambda own: ("MT19937", own["state"]["key"], 2 * 10**9)),
        (numpy.random.Generator(numpy.random.Philox()), lambda own: own | {"buffer_pos": -(10**9)}),
        (
            torch.Generator(),
            lambda own: own.view(torch.int32).index_fill(0, torch.tensor([2, 4]), 624).view(torch.uint8),
        ),
    ],
    ids=["twister", "tuple", "philox", "torch"],
)
def test_a_generator_refuses_a_position_outside_its_state(generator, forge):
    generators = Generators(Shuffled(generator))
    for _ in range(700):  # This passes each valid position.
        torch.rand(()), numpy.random.bytes(4)
        generators.load(states := generators.states())
    with pytest.raises(ValueError, match="damaged"):
        generators.load([*states[:-1], forge(states[-1])])


def test_a_peer_replaces_no_text_of_a_schedule_or_an_optimizer():
    optimizer, seen = make(torch.optim.SGD), set()
    optimizer.param_groups[0]["formula"] = "own"
    scheduler = lr_scheduler.LambdaLR(
        optimizer, functools.partial(lambda _, formulas: seen.update(formulas) or 1, formulas=["own"])
    )
    scheduler.formula = "own"

    def forged(tree):
        return json.loads(json.dumps(tree).replace('"own"', '"evil"'))

    schedule = Schedule(scheduler, lambda: False, lambda: True)
    schedule.load_state_dict(received := forged(schedule.state_dict()))
    state.load_optimizer(optimizer, forged(optimizer.state_dict()))
    assert {*seen, scheduler.formula, optimizer.param_groups[0]["formula"]} == {"own"}
    assert list(state.kept_values(received, schedule.state_dict(), "")) == ["/state/formula"]
    with pytest.raises(ValueError, match="should be a list"):
        state.fill_in({"evil": 0}, ["own"], "formulas")
    received["state"]["_of_the_class"] = "evil"
    with pytest.raises(ValueError, match="_of_the_class"):
        schedule.load_state_dict(received)


def test_a_text_of_a_peer_cannot_control_the_terminal():
    assert travelled("a\x1b\x9b\n") == str(InvalidArgument("a\x1b\x9b\n")) == "a  \n"


@pytest.mark.parametrize("has_evaluated", [False, True])
def test_a_scheduler_gets_each_metric_once_although_its_new_worker_evaluates_too(has_evaluated):
    def make():
        optimizer = torch.optim.SGD(torch.nn.Linear(1, 1).parameters())
        return Schedule(torch.optim.lr_scheduler.ReduceLROnPlateau(optimizer), lambda: False, lambda: False)

    source, receiver = make(), make()
    source.scheduler.step(1.0)
    source.note_update(True)
    if has_evaluated:
        source.scheduler.step(2.0)
    receiver.load_state_dict(source.state_dict())
    receiver.scheduler.step(2.0)
    receiver.note_update(True)
    receiver.scheduler.step(3.0)
    assert receiver.scheduler.num_bad_epochs == 2
