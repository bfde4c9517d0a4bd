"""Lightning's strategy against the imitated run of test_worker.py."""

import itertools

import pytest
import torch
from lightning.pytorch import LightningModule, Trainer
from paceline import connection, script
from paceline.errors import InvalidArgument
from paceline.lightning import Strategy
from test_worker import OWN, Leases, join
from torch.optim import lr_scheduler
from torch.utils.data import DataLoader, IterableDataset

pytestmark = pytest.mark.full


class Module(LightningModule):
    """Notes the epoch and the position of its scheduler in each batch."""

    def __init__(self, **schedule):
        super().__init__()
        self.first, self.second = torch.nn.Linear(1, 1), torch.nn.Linear(1, 1)
        self.schedule, self.seen = schedule, []

    def on_train_batch_start(self, *_):
        self.seen.append((self.current_epoch, self.lr_schedulers().last_epoch))

    def training_step(self, batch, _):
        return self.first(batch).sum()

    def configure_optimizers(self):
        optimizer = torch.optim.SGD(self.parameters(), lr=0.01)
        return [optimizer], [{"scheduler": lr_scheduler.StepLR(optimizer, 1000), **self.schedule}]


class Gan(Module):
    """Its last optimizer steps first, while the graph of the other one is still needed."""

    def training_step(self, batch, number):
        generator, discriminator = self.optimizers()
        fake = self.first(self.first(batch))
        self.manual_backward(self.second(fake.detach()).sum())
        discriminator.step()
        self.manual_backward(self.second(fake).sum())
        generator.step()
        if {"each": True, "first": number == 0, "last": self.trainer.is_last_batch}[self.schedule["batch"]]:
            self.lr_schedulers().step()

    def configure_optimizers(self):
        optimizers = [torch.optim.SGD(each.parameters(), lr=1e-6) for each in (self.first, self.second)]
        return optimizers, [lr_scheduler.StepLR(optimizers[0], 1000)]


class Stream(IterableDataset):
    def __iter__(self):
        return itertools.repeat(torch.ones(1))


def fit(monkeypatch, module, epoch, loader=None, checkpoint=None, **options):
    """Joins in that epoch. A merge after each batch writes the model. Returns the confirmed batches."""
    join(monkeypatch, epoch, Leases)
    monkeypatch.setattr(script, "rank", lambda: 0)  # the others exit
    connection.library().merge = lambda: [each.detach().add_(0) for each in module.parameters()]
    if checkpoint:
        connection.library().start.update(epoch=2, step=64)
    trainer = Trainer(strategy=Strategy(), accelerator="cpu", logger=False, enable_progress_bar=False,
                      enable_checkpointing="default_root_dir" in options, **options)
    trainer.fit(module, DataLoader(torch.ones(32, 1)) if loader is None else loader, ckpt_path=checkpoint)
    return connection.library().confirmed


@pytest.mark.parametrize("frequency", [1, 2])
def test_a_late_lightning_worker_finds_the_epoch_of_the_run(monkeypatch, frequency):
    module = Module(frequency=frequency)
    assert fit(monkeypatch, module, 3, max_epochs=5) == 2 * OWN
    assert module.seen == 8 * [(3, 3 // frequency)] + 8 * [(4, 4 // frequency)]


def test_a_late_lightning_worker_counts_the_epochs_of_its_checkpoint(monkeypatch, tmp_path):
    fit(monkeypatch, Module(), 0, max_epochs=2, default_root_dir=tmp_path)
    module = Module()
    fit(monkeypatch, module, 1, checkpoint=next(tmp_path.glob("checkpoints/*")), max_steps=128)
    assert [position for _, position in module.seen] == 8 * [3]


def test_lightning_collects_gradients_and_its_schedule_follows_all_workers(monkeypatch):
    module = Module(interval="step")
    loader = DataLoader(torch.ones(32, 1), num_workers=1)
    assert fit(monkeypatch, module, 0, loader, max_epochs=1, accumulate_grad_batches=2) == OWN
    assert module.lr_schedulers().last_epoch == 16


@pytest.mark.parametrize("batch, steps", [("each", 160), ("first", 5), ("last", 5)])
def test_no_merge_comes_between_the_optimizers_of_a_lightning_batch(monkeypatch, batch, steps):
    module = Gan(batch=batch)
    module.automatic_optimization = False
    assert fit(monkeypatch, module, 3, max_epochs=5) == 2 * OWN
    assert module.lr_schedulers().last_epoch == steps


@pytest.mark.parametrize("loader", [DataLoader(Stream()), iter(Stream())], ids=["a stream", "no DataLoader"])
def test_lightning_reads_its_own_data_if_it_cannot_be_shared(monkeypatch, loader):
    assert len(fit(monkeypatch, Module(), 0, loader, max_steps=10, accumulate_grad_batches=2)) == 20 // 4


def test_lightning_cannot_reload_a_shared_loader(monkeypatch):
    with pytest.raises(InvalidArgument, match="reload_dataloaders_every_n_epochs"):
        fit(monkeypatch, Module(), 0, max_epochs=2, reload_dataloaders_every_n_epochs=1)
