"""A second train() or fit() is a phase of the run. The test runs this file as its script."""

import json
import os
import sys

import paceline
import pytest
import torch

pytestmark = pytest.mark.full


def with_transformers():
    from test_trainer import make_trainer

    for repeats in (2, 1):
        trainer = paceline.prepare(make_trainer("out", samples=48, num_train_epochs=2, save_strategy="no", eval_strategy="no"))
        for _ in range(repeats):
            trainer.train()
            trainer.model.save_pretrained(f"saved-{paceline.rank()}")
        yield from trainer.model.parameters()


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
        trainer = lightning.Trainer(strategy=Strategy(), max_epochs=1, barebones=True, accelerator="cpu")
        for trainer.fit_loop.max_epochs in limits:
            trainer.fit(module, loader)
    yield from module.parameters()


@pytest.mark.parametrize("train, steps", [(with_transformers, 24), (with_lightning, 32)])
def test_both_workers_train_three_times_and_one_saves(tmp_path, monkeypatch, train, steps):
    from conftest import run_script

    monkeypatch.chdir(tmp_path)
    options = ["-n", 2, "--split-batches", "on", "--local-steps", 1, "--set", "sync.take_over=false"]
    done = run_script(__file__, train.__name__, options=options, cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    summary = json.loads((tmp_path / "runs/latest/summary.json").read_text())
    assert summary["batches"] == steps and min(summary["steps"]) >= steps / 2 and not summary["failures"]
    assert not os.path.exists("saved-1") and "stays out" not in done.stderr
    torch.testing.assert_close(torch.load("weights.pt"), list(train()), rtol=1e-3, atol=1e-5)


if __name__ == "__main__":
    torch.save(list(globals()[sys.argv[1]]()), "weights.pt")
