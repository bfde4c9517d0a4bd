import json

import lightning
import paceline
import torch


class Module(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(3, 1)

    def training_step(self, batch, _):
        return torch.nn.functional.mse_loss(self.layer(batch), batch.sum(1, keepdim=True))

    def validation_step(self, batch, number):
        self.log("loss", self.training_step(batch, number))

    def configure_optimizers(self):
        return torch.optim.Adam(self.parameters(), lr=0.03)


torch.manual_seed(0)
x = (torch.arange(192.0) * 37 % 17).reshape(64, 3) / 8 - 1
module = Module()
stopping = lightning.pytorch.callbacks.EarlyStopping("loss", min_delta=100, patience=9)
trainer = lightning.Trainer(
    accelerator="cpu", max_epochs=4, callbacks=[stopping], logger=False, enable_checkpointing=False
)
trainer.fit(module, torch.utils.data.DataLoader(x, 8, shuffle=True), torch.utils.data.DataLoader(x[:8], 8))
if paceline.is_main():
    states = trainer.optimizers[0].state_dict()["state"].values()
    seen = {
        "step": trainer.global_step,
        "early_stopping": [stopping.wait_count, float(stopping.best_score)],
        "optimizer": [{key: value.flatten().tolist() for key, value in state.items()} for state in states],
        "prediction": module.layer(x[:3]).flatten().tolist(),
    }
    with open("seen.json", "w") as file:
        json.dump(seen, file)
