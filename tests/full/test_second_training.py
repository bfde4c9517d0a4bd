"""A second train() or fit() is a phase of the run. The test runs this file as its script."""

import json
import os
import sys

import paceline
import pytest
import torch

pytestmark = pytest.mark.full


def with_transformers():
    """An early model is the best one, and the second training freezes a part of it."""
    from test_trainer import make_trainer

    options = dict(samples=48, num_train_epochs=2, save_strategy="epoch", eval_strategy="epoch")
    trainer = paceline.prepare(make_trainer("out", load_best_model_at_end=True, greater_is_better=True, **options))
    for number in range(2):
        loss = trainer.train().training_loss
        assert number or trainer.state.best_global_step == 4
        trainer.model.save_pretrained(f"saved-{paceline.rank()}")
        next(parameter for parameter in trainer.model.parameters() if parameter.requires_grad).requires_grad_(False)
        trainer.optimizer = None
    yield from (torch.tensor(loss), *trainer.model.parameters())


def with_lightning():
    import lightning
    from paceline.lightning import Strategy

    class Module(lightning.LightningModule):
        def on_train_epoch_start(self):
            self.net[0].requires_grad_(self.current_epoch > 0)

        def training_step(self, batch):
            return (self.net(batch) - batch).square().mean()

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), 0.1, momentum=0.5)

    torch.manual_seed(0)
    module, loader = Module(), torch.utils.data.DataLoader(torch.randn(96, 4), 12)
    module.net = torch.nn.Sequential(torch.nn.Linear(4, 4).requires_grad_(False), torch.nn.Linear(4, 4))
    for limits in ([2, 3], [1]):
        logger = lightning.pytorch.loggers.CSVLogger(".", version=paceline.rank())
        trainer = lightning.Trainer(
            strategy=Strategy(), max_epochs=1, logger=logger, enable_progress_bar=False, accelerator="cpu"
        )
        for trainer.fit_loop.max_epochs in limits:
            trainer.fit(module, loader)
        module.load_state_dict(torch.load(trainer.checkpoint_callback.best_model_path)["state_dict"])
    yield from module.parameters()


@pytest.mark.parametrize("train, steps", [(with_transformers, 16), (with_lightning, 32)])
def test_both_workers_train_each_time_and_one_saves(tmp_path, monkeypatch, train, steps):
    from conftest import FORCE_SHARING, run_script

    monkeypatch.chdir(tmp_path)
    options = ["-n", 2, "--split-batches", "on", *FORCE_SHARING, "--set", "sync.take_over=false"]
    done = run_script(__file__, train.__name__, options=options, cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    summary = json.loads((tmp_path / "runs/latest/summary.json").read_text())
    assert summary["batches"] == steps and min(summary["steps"]) >= steps / 2 and not summary["failures"]
    assert not os.path.exists("saved-1") and "refused" not in done.stderr
    torch.testing.assert_close(torch.load("weights.pt"), list(train()), rtol=1e-3, atol=1e-5)


if __name__ == "__main__":
    torch.save(list(globals()[sys.argv[1]]()), "weights.pt")
