"""A loop that keeps its variables in `paceline.state()` ends with the values of plain Python."""

import collections
import copy
import dataclasses
import math
import pickle
import random
import types

import numpy
import pytest
import torch
from fake_run import FakeRun, sparse_session
from paceline import script as api
from paceline._adapters import loops
from paceline._base.backend import Effect
from paceline._base.environment import Settings
from paceline._base.loop_kind import LoopKind
from paceline._state import state as states
from paceline._state import variable_copies, variables
from paceline._state.variable_copies import Copy, Place, Position, copy_of
from paceline._step.session import Session
from paceline.errors import InvalidArgument
from test_loop_counters import each_thread_is_a_process  # noqa: F401

import paceline

STEPS = 12


@dataclasses.dataclass
class Script:
    """Sets its rate by its count, and validates after each third step."""

    loop: str = "while"
    validates_on_main: bool = False

    def __call__(self, session):
        vars(api._script).update(session=session, loop=None)
        torch.manual_seed(0)
        self.rows, model = torch.randn(STEPS * 8, 4), torch.nn.Linear(4, 1)
        optimizer = torch.optim.SGD(model.parameters(), 0.05, momentum=0.5)
        batches = self.rows.split(8)
        source = list(batches[:4]) if self.loop == "epochs" else iter(batches)
        *_, batches = paceline.prepare(model, optimizer, source)
        state = paceline.state(step=0, best=math.inf, history=[], epochs=0, sums=collections.Counter())
        history = state.history  # Another name for the list must stay right too.

        def train(batch, step):
            optimizer.param_groups[0]["lr"] = 0.05 * (1 - step / STEPS)
            state.sums["batches"] += 1
            optimizer.zero_grad()
            model(batch).square().mean().backward()
            optimizer.step()
            state.step = step + 1
            assert 1 / state.step
            if state.step % 3 == 0 and (paceline.is_main() or not self.validates_on_main):
                with torch.no_grad():
                    history.append((state.step, model(self.rows).square().mean().item()))
                state.best = min(state.best, history[-1][1])

        if self.loop == "while":
            while (step := state.step) < STEPS:
                train(next(batches), step)
        elif self.loop == "range":
            for step in range(state.step, STEPS):
                train(next(batches), step)
        else:
            for _ in paceline.epochs(3):
                state.epochs += 1
                for batch in batches:
                    train(batch, state.step)
        return vars(state) | {"weight": model.weight.detach().clone()}


def assert_same(result, expected):
    torch.testing.assert_close(result | {"sums": dict(result["sums"])}, expected | {"sums": dict(expected["sums"])})


@pytest.mark.parametrize("seed", range(8))
@pytest.mark.parametrize("loop", ["while", "epochs"])
def test_repeated_steps_audits_and_a_joiner_leave_each_worker_with_the_values_of_plain_python(loop, seed):
    draw = random.Random(seed)
    joins_at, script = draw.randrange(STEPS - 1), Script(loop)
    aborts = {step: 0 for step in [STEPS - 1, *draw.sample(range(STEPS), 3)] if step >= joins_at}
    run = FakeRun(
        lambda step: [8] if step < joins_at else [5, 3],
        aborts=aborts,
        background_audit=bool(seed % 2),
        calibrations=seed % 3,
    )
    expected = script(None)
    for result in run.train(script, 2):
        assert_same(result, expected)
    assert run.repeated and not [key for key in run.findings if key[0] in (Effect.UNCHECKED, Effect.DIFFERENCE)]


def test_a_joiner_gets_what_only_the_main_script_has_changed():
    main, joiner = FakeRun(lambda step: [8] if step < 7 else [5, 3]).train(Script(validates_on_main=True), 2)
    assert len(main["history"]) == 4 and joiner["history"] == main["history"][:2] and joiner["step"] == STEPS


def test_a_count_from_before_the_update_does_not_end_the_loop_in_a_failed_step():
    def script(session):
        vars(api._script).update(session=session, loop=None)
        torch.manual_seed(0)
        model = torch.nn.Linear(4, 1)
        optimizer = torch.optim.SGD(model.parameters(), 0.05)
        *_, batches = paceline.prepare(model, optimizer, iter(torch.randn(STEPS, 8, 4)))
        state = paceline.state(step=0)
        while state.step < 4:
            batch = next(batches)
            state.step += 1
            optimizer.zero_grad()
            model(batch).square().mean().backward()
            optimizer.step()
        return model.state_dict()

    torch.testing.assert_close(FakeRun(lambda _: [5, 3], aborts={3: 0}).train(script, 2), [script(None)] * 2)


def test_a_count_that_follows_a_range_is_named():
    run = FakeRun(lambda _: [5, 3], aborts={4: 0})
    run.train(Script("range"), 2)
    assert "while state.step < N" in run.findings[Effect.DIFFERENCE, "outer_counter"]


def test_a_script_that_has_missed_a_step_runs_its_body_for_it():
    session = sparse_session([step for step in range(STEPS) if step != 5])
    result = Script()(session)
    assert [step for step, _ in result["history"]] == [3, 6, 9, 12] and result["sums"] == {"batches": STEPS}
    assert (Effect.UNCHECKED, "variables") not in session.backend.findings


def test_a_longer_gap_is_named():
    session = sparse_session([step for step in range(STEPS) if step not in (5, 6)])
    assert Script()(session)["step"] == STEPS and (Effect.UNCHECKED, "variables") in session.backend.findings


@pytest.mark.parametrize("place, first", [(Place.OUTSIDE_LOOP, 2), (Place.AT_BATCH, 1)])
def test_a_replica_from_the_next_epochs_start_ends_an_epoch_unless_the_values_lack_its_end(place, first):
    session = Session(Settings())
    session.variables.load_state_dict(Copy(Position(0, 8, 1), place, lambda: [{"step": 8}]).state_dict())
    session.variables.register({"step": 0})
    session.phase, session.progress.epoch, session.cursor.epoch, session.cursor.run_epoch = object(), 2, 1, 1
    assert loops._skip_finished_epochs(session, 0, lambda epoch: setattr(session.cursor, "epoch", epoch)) == first


def random_value(draw, depth=0):
    leaves = [None, True, 2**70, -0.5, math.inf, "a\x1b\r\nb é", numpy.float64(0.25), {1, 2}]
    leaves += [torch.tensor([1.5, 2]), torch.tensor(3), numpy.arange(3), collections.deque([1.0], 4)]
    if depth == 3 or draw.random() < 0.4:
        return draw.choice(leaves)
    children = [random_value(draw, depth + 1) for _ in range(draw.randrange(4))]
    return draw.choice([list, tuple, lambda items: dict(enumerate(items))])(children)


@pytest.mark.parametrize("seed", range(20))
def test_each_accepted_value_reaches_another_worker_unchanged(seed):
    value = random_value(random.Random(seed))
    sent = Copy(Position(0, 1, 2), Place.AT_BATCH, copy_of([vars(paceline.state(value=value))]))
    received = Copy.from_state_dict(states.load(states.unpack(states.pack(sent.state_dict()))))
    plain = repr([{"value": value}]).replace(repr(numpy.float64(0.25)), "0.25")
    assert repr(received.read()) == plain and (received.position, received.place) == ((0, 1, 2), Place.AT_BATCH)


class Window(collections.deque):
    pass


def test_a_window_of_numpys_flags_reaches_another_worker():
    value = collections.deque([numpy.float64(1) > 0], 3)
    sent = Copy(Position(0, 1, 2), Place.AT_BATCH, copy_of([vars(paceline.state(value=value))]))
    received = Copy.from_state_dict(states.load(states.unpack(states.pack(sent.state_dict()))))
    assert received.read() == [{"value": value}]


@pytest.mark.parametrize(
    "value", [numpy.ones(1, numpy.longdouble), numpy.ones(1, ">f4"), numpy.longdouble(1), Window()]
)
def test_a_value_that_would_not_reach_another_worker_is_refused(value):
    with pytest.raises(paceline.errors.InvalidArgument, match="cannot keep value"):
        paceline.state(value=value)


def test_a_copy_does_not_follow_a_later_change_of_a_tensor():
    values = [{"total": torch.zeros(2)}]
    first = copy_of(values)
    values[0]["total"].data.add_(1)  # PyTorch counts no such write.
    second = copy_of(values)
    second()[0]["total"] += 5
    assert [read()[0]["total"].tolist() for read in (first, second)] == [[0, 0], [1, 1]]


def test_restored_values_keep_the_classes_of_the_script():
    state = paceline.state(curves=collections.defaultdict(lambda: [0]))
    state.curves["loss"].append(1)
    variables.assign(state, copy_of([vars(state)])()[0])
    assert (state.curves["loss"], state.curves["new"]) == ([0, 1], [0])
    resumed = paceline.state(curves=collections.defaultdict(lambda: collections.defaultdict(list)))
    variables.assign(resumed, {"curves": {"train": {"loss": [1]}}})
    assert (resumed.curves["train"]["loss"], resumed.curves["train"]["new"]) == ([1], [])


@pytest.mark.parametrize(
    "value, name",
    [
        (open, "value, which is a builtin"),
        ([1, {"path": b""}], r"value\[1\]\['path'\], which is a bytes"),
        (torch.nn.Linear(1, 1), "value, which is a Linear"),
        ({"a"}, "value, which is a set"),
        ({len: 1}, "a key of value"),
    ],
)
def test_another_value_is_refused_at_once_by_its_name(value, name):
    with pytest.raises(InvalidArgument, match=name):
        paceline.state(value=value)
    state = paceline.state(value=0)
    with pytest.raises(InvalidArgument, match=name):
        state.value = value
    assert state.value == 0


def test_a_list_is_refused_once_it_holds_another_value_or_is_too_large(monkeypatch):
    def send(value):
        return Copy(Position(0, 0, 0), Place.AT_BATCH, copy_of([{"history": [value]}])).state_dict()

    for value in (lambda: 0, b""):
        with pytest.raises(InvalidArgument, match=r"history\[0\]"):
            send(value)
    monkeypatch.setattr(variable_copies, "MAX_BYTES", 100)
    with pytest.raises(InvalidArgument, match="in a file"):
        send(torch.zeros(100))


def test_a_copy_of_the_state_is_a_plain_namespace():
    state = paceline.state(step=3, history=[1])
    assert b"paceline" not in pickle.dumps(state)
    assert copy.deepcopy(state) == pickle.loads(pickle.dumps(state)) == types.SimpleNamespace(step=3, history=[1])


@pytest.mark.parametrize(
    "accepted, is_declared, has_variables, may_count, needs_each_step",
    [
        ("", False, False, True, True),
        ("", False, True, False, True),
        ("data,counter", False, True, True, False),
        ("counter", True, True, False, False),
    ],
)
def test_the_kind_of_a_loop(accepted, is_declared, has_variables, may_count, needs_each_step):
    kind = LoopKind.of(Settings(accept_difference=accepted), is_declared, has_variables)
    assert (kind.may_count, kind.needs_each_step) == (may_count, needs_each_step)
