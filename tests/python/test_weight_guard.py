"""Under a policy, a script may not train on weights that it has changed by itself."""

import random

import conftest  # noqa: F401, it finds the package
import pytest
import torch
from fake_pull import FakePull
from paceline._engines import pull
from paceline._engines.tables import Table
from paceline._engines.weight_guard import WeightGuard
from paceline._state.tensors import FlatModel
from paceline.errors import InvalidArgument


def guarded(dtype=torch.float32, report=None):
    """Returns a weight that the servers have just sent, and its guard."""
    torch.manual_seed(0)
    model = torch.nn.Sequential(torch.nn.BatchNorm1d(300), torch.nn.Linear(300, 300).to(dtype))
    flat = FlatModel([model])
    flat.read(flat.view(sent := torch.empty(flat.size)))

    def read(offset, out):
        out.view(-1).copy_(sent[offset : offset + out.numel()])
        return True

    guard = WeightGuard(flat, [], read, report)
    guard.note_pull(pull.store(FakePull(sent), flat))
    model[0].running_mean += 1  # The changes of buffers reach the servers.
    return model[1].weight, guard


@pytest.mark.parametrize(
    "change",
    [
        pytest.param(lambda weight: weight.data[7, 9].add_(1e-5), id="one value"),
        pytest.param(lambda weight: setattr(weight, "data", weight.data.clamp(max=0.05)), id="new memory"),
    ],
)
def test_a_change_is_named_also_after_a_skipped_step(change):
    weight, guard = guarded()
    change(weight)
    guard.compare()
    guard.note_pull(pull.checksums(guard._model))
    with pytest.raises(InvalidArgument, match="parameter 1.weight"):
        guard.check()


@pytest.mark.parametrize(
    "dtype, change",
    [
        (torch.float32, lambda weight: weight + 0.5 - 0.5),
        (torch.bfloat16, lambda weight: weight + 0.01 - 0.01),
        (torch.float32, lambda weight: weight.half().float()),
    ],
)
def test_the_rounding_of_an_undone_change_is_only_reported(dtype, change):
    kinds = []
    weight, guard = guarded(dtype, lambda kind, _: kinds.append(kind))
    weight.data = change(weight.data)
    guard.check()
    assert kinds == ["changed_weights"]


class TableScript:
    """A script with one table, and its worker. Each step touches row 0."""

    def __init__(self):
        self.served, self.changed = torch.randn(50, 3, generator=torch.Generator().manual_seed(0)), None
        model = torch.nn.Embedding(50, 3, sparse=True)
        self.weight = model.weight
        self.table = Table(self, 0, "weight", self.weight)
        self.guard = WeightGuard(FlatModel([model], tables={self.weight}), [self.table], None, lambda *_: None)
        self.table.pull()
        self.guard.note_pull(torch.zeros(0))

    def changed_rows(self, _):
        return None if self.changed is None else bytearray(torch.tensor(self.changed, dtype=torch.int32).numpy())

    def read_rows(self, _, rows, out):
        torch.from_dlpack(out).copy_(self.served[torch.from_dlpack(rows)])
        return True

    def add_rows(self, *_):
        pass

    def step(self, rows_of_others=()):
        self.table.push(torch.ones(1, 3).to_sparse(1), 1, None)
        self.guard.check()
        self.changed = [0, *rows_of_others]
        self.served[self.changed] += 1
        self.table.pull()


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("is_edited", [False, True])
def test_an_edit_of_any_row_shows_by_the_end_of_the_loop_even_if_a_pull_has_overwritten_it(seed, is_edited):
    script, draw = TableScript(), random.Random(seed)
    edited_step, row = draw.randrange(6), draw.randrange(1, 50)
    for step in range(6):
        if is_edited and step == edited_step:
            script.weight.data[row] = 0
        script.step(draw.choices(range(50), k=10))
    if not is_edited:
        return script.guard.check_tables()
    with pytest.raises(InvalidArgument, match="parameter weight"):
        script.guard.check_tables()
    assert "parameter weight" in str(script.guard.last_error(None))


@pytest.mark.parametrize(
    "edited", [lambda weight: weight.detach(), lambda weight: weight.data], ids=["counted", "data"]
)
def test_an_edit_after_a_loop_is_refused_only_if_the_script_trains_on(edited):
    script = TableScript()
    script.step()
    script.guard.check_tables()
    edited(script.weight)[[7, 9]] = script.weight.data[[9, 7]]
    assert script.guard.last_error(None) is None
    with pytest.raises(InvalidArgument, match="parameter weight"):
        script.step()


def test_the_rounding_of_a_whole_table_is_undone():
    script = TableScript()
    script.step()
    script.weight.detach().copy_(script.weight.half())
    script.step()
    script.guard.check_tables()
    assert script.weight.equal(script.served)


def test_a_script_without_the_end_of_a_loop_hears_of_its_edit():
    script, warnings = TableScript(), []
    script.step()
    script.weight.data[7] = 0
    script.step()
    assert script.guard.last_error(warnings.append) is None and "the table weight" in warnings[0]
