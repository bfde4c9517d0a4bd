"""The passes of a script under a gradient code, without processes."""

import random

import pytest
import torch
from fake_run import Partitions
from paceline.errors import InvalidArgument
from paceline._adapters.loops import LoaderLoop, OwnDataLoop
from torch.utils.data import DataLoader


def prepared(run, *objects, rank=0, **options):
    session = run.session(rank)
    session.configure(**options)
    session.add(*objects)
    return session


@pytest.mark.parametrize("reduction", ["mean", "sum"])
def test_partitions_of_uneven_windows_give_the_steps_of_one_process(reduction):
    def train(run):
        torch.manual_seed(0)
        loader = DataLoader(torch.randn(37, 4), batch_size=7, shuffle=True)  # The second window has 7 + 2 samples.
        model = torch.nn.Linear(4, 1)
        optimizer = torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.9)
        scheduler = torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.8)
        scaler = torch.amp.GradScaler("cpu", growth_interval=2)
        if run:
            LoaderLoop(prepared(run, model, optimizer, scheduler, scaler, loss_reduction=reduction), loader, 4)
        for _ in range(3):
            for number, batch in enumerate(loader, 1):
                scaler.scale(getattr(model(batch).square(), reduction)()).backward()
                if number % 4 == 0 or (number == 6 and not run):
                    scaler.unscale_(optimizer)
                    torch.nn.utils.clip_grad_norm_(model.parameters(), 2)
                    scaler.step(optimizer)
                    scaler.update()
                    scheduler.step()
                    optimizer.zero_grad()
        return model.weight, scheduler.last_epoch, scaler.get_scale()

    torch.testing.assert_close(train(Partitions([(0, 2), (2, 2), (2, 7)], aborts=[0, 3, 4])), train(None))


class Augmented(torch.utils.data.Dataset):
    def __init__(self):
        self.generator = random.Random()

    def __len__(self):
        return 96

    def __getitem__(self, index):
        return torch.randn(4) + self.generator.random() + index


@pytest.mark.parametrize("data", ["loader", "own"])
def test_two_workers_send_the_same_vector_for_a_partition(data):
    def train(run, rank):
        torch.manual_seed(0)
        model = torch.nn.Sequential(torch.nn.BatchNorm1d(4), torch.nn.Dropout(), torch.nn.Linear(4, 1))
        model.register_buffer("mask", torch.tensor([0, -torch.inf]))
        optimizer = torch.optim.SGD(model.parameters(), lr=0)
        scheduler = torch.optim.lr_scheduler.StepLR(optimizer, 1)
        session = prepared(run, model, optimizer, scheduler, rank=rank)
        if data == "loader":
            LoaderLoop(session, batches := DataLoader(Augmented(), batch_size=24, shuffle=True, num_workers=rank), 1)
        else:
            loop = OwnDataLoop(session, 1)
            batches = (torch.randn(loop.batch_size(24), 4) for _ in iter(lambda: session.progress.updates, 4))
        for batch in batches:
            model(batch).square().mean().backward()  # It never zeroes its gradients.
            optimizer.step()
            scheduler.step()
            torch.rand(rank)
        assert scheduler.last_epoch == model[0].num_batches_tracked == 4 and model.mask.tolist() == [0, -torch.inf]
        return run.sent

    first = train(Partitions([(0, 8), (8, 16)]), 0)
    second = train(Partitions([(8, 16), (16, 24), (0, 8)], overtaken=[2]), 1)
    torch.testing.assert_close(first[0], [second[0][2], second[0][0]])
    gradients = [[sent[step][number][1][-13:] for step in range(4)] for sent, number in ((first, 1), (second, 0))]
    torch.testing.assert_close(*gradients)
    assert not torch.equal(gradients[0][0], gradients[0][1])
    assert [weight for weight, _ in second[2]] == [8 / 24, 0], "a late worker makes one dummy pass instead of two partitions"


def test_the_processes_of_a_loader_augment_a_partition_alike():
    def train(rank):
        torch.manual_seed(0)
        run, model, loader = Partitions([(0, 8), (8, 48)]), torch.nn.Linear(4, 1), DataLoader(Augmented(), 48, num_workers=1)
        optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
        LoaderLoop(prepared(run, model, optimizer, rank=rank), loader, 1)
        for batch in loader:
            model(batch).mean().backward()
            optimizer.step()
        return run.sent

    torch.testing.assert_close(train(0), train(1))


def test_a_scaler_skips_one_step_of_a_script_with_its_own_data():
    model = torch.nn.Linear(4, 1)
    optimizer, scaler = torch.optim.SGD(model.parameters(), lr=0.1), torch.amp.GradScaler("cpu", init_scale=8, growth_interval=3)
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, 1)
    session = prepared(Partitions([(0, 2), (2, 4)]), model, optimizer, scheduler, scaler)
    loop = OwnDataLoop(session, 1)
    for number in range(8):
        scaler.scale(model(torch.randn(loop.batch_size(4), 4)).mean() * (torch.inf if number == 2 else 1)).backward()
        scaler.step(optimizer)
        scaler.update()
        scheduler.step()
    assert (session.progress.updates, scheduler.last_epoch, scaler.get_scale()) == (3, 4, 4) and model.weight.isfinite().all()


@pytest.mark.parametrize("backward_passes,period,advice", [(2, 1, r"call backward\(\) once"), (1, 2, "gradient_accumulation_steps")])
def test_a_script_that_a_code_would_get_wrong_is_refused(backward_passes, period, advice):
    model, loader = torch.nn.Linear(4, 1), DataLoader(torch.randn(16, 4), batch_size=4)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    LoaderLoop(prepared(Partitions([(0, 2), (2, 4)]), model, optimizer), loader, 1)
    with pytest.raises(InvalidArgument, match=advice):
        for number, batch in enumerate(loader, 1):
            for _ in range(backward_passes):
                model(batch).sum().backward()
            if number % period == 0:
                optimizer.step()
