"""An autoencoder in Lightning.

python examples/with_lightning.py
paceline run -np 2 examples/with_lightning.py
"""

import argparse

import torch
from lightning.pytorch import LightningModule, Trainer, seed_everything
from torch import nn
from torch.utils.data import DataLoader


class Autoencoder(LightningModule):
    def __init__(self):
        super().__init__()
        self.encoder = nn.Sequential(nn.Linear(32, 16), nn.ReLU(), nn.Linear(16, 3))
        self.decoder = nn.Sequential(nn.Linear(3, 16), nn.ReLU(), nn.Linear(16, 32))

    def loss(self, batch):
        return nn.functional.mse_loss(self.decoder(self.encoder(batch)), batch)

    def training_step(self, batch, number):
        return self.loss(batch)

    def validation_step(self, batch, number):
        self.log("loss", self.loss(batch))

    def on_validation_epoch_end(self):
        if self.trainer.is_global_zero and not self.trainer.sanity_checking:
            print(f"epoch {self.current_epoch + 1}: loss {self.trainer.callback_metrics['loss']:.4f}", flush=True)

    def configure_optimizers(self):
        return torch.optim.Adam(self.parameters(), lr=3e-3)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--epochs", type=int, default=5)
    args = parser.parse_args()

    seed_everything(1, verbose=False)
    points = torch.randn(10_000, 3) @ torch.randn(3, 32)
    train = DataLoader(points[:9000], batch_size=32, shuffle=True)
    test = DataLoader(points[9000:], batch_size=1000)
    trainer = Trainer(max_epochs=args.epochs, enable_progress_bar=False, enable_model_summary=False)
    trainer.fit(Autoencoder(), train, test)
    trainer.save_checkpoint("with_lightning.ckpt")  # Only the main worker writes.


if __name__ == "__main__":
    main()
