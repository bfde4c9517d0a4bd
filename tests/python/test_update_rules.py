"""Which optimizers the servers take, and when a script hears that they do not."""

import functools

import pytest
import torch
from paceline._adapters.trainings import Trainings
from paceline._base.environment import Settings
from paceline._engines.server_optimizer import ServerOptimizer
from paceline._engines.tables import find_tables
from paceline._engines.update_rules import RULES, rule_of
from paceline._state.tensors import FlatModel
from paceline._step.session import Session
from paceline.errors import InvalidArgument
from test_policy_backend import join


def servers_of(kind, steps=0, **options):
    model = torch.nn.Linear(2, 2)
    optimizer = kind(model.parameters(), **options)
    for _ in range(steps):
        model(torch.ones(2)).square().sum().backward()
        optimizer.step()
    return ServerOptimizer(FlatModel([model]), [optimizer]), optimizer


@pytest.mark.parametrize("has_options", [False, True])
@pytest.mark.parametrize("name", sorted(RULES.keys() - {"sparse_adam"}))
def test_the_servers_keep_the_state_of_pytorch(name, has_options):
    options = {"momentum": 0.9, "amsgrad": True, "centered": True} if has_options else {}
    options = {key: value for key, value in options.items() if key in RULES[name].defaults}
    servers, optimizer = servers_of(getattr(torch.optim, RULES[name].torch_class), 2, **options)
    vectors, scalars = servers.export_state()
    state = servers.import_state(optimizer, vectors, torch.tensor(scalars).view(2, RULES[name].scalars))
    torch.testing.assert_close(state, optimizer.state_dict()["state"], rtol=0, atol=0)


def test_a_subclass_that_keeps_the_step_has_the_rule_of_its_base(monkeypatch):
    """PyTorch wraps the step of each class, unless it has already wrapped that of the base."""
    monkeypatch.setattr(
        torch.optim.RAdam, "step", getattr(torch.optim.RAdam.step, "__wrapped__", torch.optim.RAdam.step)
    )

    class Tuned(torch.optim.RAdam):
        def __init__(self, parameters):
            super().__init__(parameters, betas=(0.5, 0.75))

    [config] = servers_of(Tuned)[0].configs
    assert "step" in vars(Tuned) and (config["name"], config["beta2"]) == ("radam", 0.75)


@pytest.mark.parametrize("method", ["step", "_init_group"])
def test_a_subclass_with_its_own_update_is_refused(method):
    own = functools.wraps(getattr(torch.optim.AdamW, method))(lambda *_: None)
    with pytest.raises(InvalidArgument, match="not Cautious, which changes the step of AdamW"):
        servers_of(type("Cautious", (torch.optim.AdamW,), {method: own}))


class Quantized(torch.Tensor):
    def dequantize(self):
        return self.as_subclass(torch.Tensor) / 4


class AdamW8bit(torch.optim.Optimizer):
    """Has the attributes of the class in torchao 0.18."""

    __module__ = "torchao.optim.adam"

    def __init__(self, parameters, is_adamw):
        defaults = {"lr": torch.tensor(0.5), "betas": (0.9, 0.99), "eps": 1e-8, "weight_decay": 0.1, "amsgrad": False}
        super().__init__(parameters, defaults)
        self.is_adamw = is_adamw

    def step(self):
        for weight in self.param_groups[0]["params"]:
            codes = torch.ones_like(weight).as_subclass(Quantized)
            self.state[weight] = {"step": torch.tensor(1.0), "exp_avg": codes, "exp_avg_sq": codes}


@pytest.mark.parametrize("is_adamw, name", [(True, "adamw"), (False, "adam")])
def test_the_servers_stand_in_for_torchao_and_go_on_from_its_state(is_adamw, name):
    servers, optimizer = servers_of(AdamW8bit, 1, is_adamw=is_adamw)
    assert rule_of(optimizer).name == name and servers.hyperparameters()[0]["lr"] == 0.5
    assert "AdamW8bit of torchao" in servers.substitution
    assert servers.export_state()[0].unique().tolist() == [0.25]


@pytest.mark.parametrize("kind, key", [(torch.optim.AdamW, "amsgrad"), (torch.optim.RMSprop, "centered")])
def test_an_option_with_state_cannot_be_turned_on_later(kind, key):
    servers, optimizer = servers_of(kind)
    optimizer.param_groups[0][key] = True
    with pytest.raises(InvalidArgument, match=f"has turned on the optimizer's {key}"):
        servers.hyperparameters()


@pytest.mark.parametrize("kind", [torch.optim.Adagrad, torch.optim.RMSprop, torch.optim.Adadelta, torch.optim.RAdam])
def test_an_embedding_is_a_table_only_under_a_rule_that_leaves_rows_alone(kind):
    model = torch.nn.Embedding(3, 2, sparse=True)
    assert bool(find_tables([model], [kind(model.parameters())])) == (kind is torch.optim.Adagrad)


@pytest.mark.parametrize("caller", ["prepare", "framework"])
def test_an_unknown_optimizer_is_refused_before_any_batch_with_both_ways_out(monkeypatch, caller):
    session = Session(Settings(policy="dssp"))
    monkeypatch.setattr("paceline._adapters.trainings.current", lambda: session)
    optimizer = torch.optim.Rprop(torch.nn.Linear(1, 1).parameters())
    with pytest.raises(InvalidArgument, match="and not Rprop.*by default.*--merge"):
        session.add(optimizer) if caller == "prepare" else Trainings(list, print).add([optimizer])


def test_a_second_training_is_refused_once_it_has_an_optimizer(monkeypatch):
    session, model, optimizer, _ = join(monkeypatch, [0, 10])
    session.next_window()
    session.begin_training()
    session.add(model)  # The script may only evaluate it.
    with pytest.raises(InvalidArgument, match="trains a second time"):
        session.add(optimizer)
