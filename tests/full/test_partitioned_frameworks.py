"""Two workers with their own data end at the weights of one worker with both partitions.

Only one worker's validation loss stalls. The main worker's scheduler and its early stop must decide for both.
Each script continues after its training, and loads the main worker's best model.
"""

import json

import pytest
import safetensors.torch
import torch
from conftest import run_script

pytestmark = pytest.mark.full

COMMON = """
import itertools, os, torch, paceline

def site(number):
    generator = torch.Generator().manual_seed(number)
    tokens = torch.randint(10 * number, 10 * number + 10, ([14, 37][number], 8), generator=generator)
    lengths = torch.randint(2, 4 + 5 * number, (len(tokens), 1), generator=generator)
    labels = tokens.masked_fill(torch.arange(8) >= lengths, -100)
    return [{"input_ids": one, "labels": own, "unused": "text"} for one, own in zip(tokens, labels)]

numbers = [paceline.rank()] if os.environ["WORKERS"] == "2" else [0, 1]
train_set = paceline.partitioned({str(number): site(number) for number in numbers})
validation_losses = itertools.count(0, -1.0) if paceline.rank() else itertools.repeat(1.0)
torch.manual_seed(0)
net = torch.nn.Sequential(torch.nn.Embedding(20, 4), torch.nn.Linear(4, 20))

def loss_of(batch):
    return torch.nn.functional.cross_entropy(net(batch["input_ids"]).transpose(1, 2), batch["labels"])

def keep(model, *values):
    torch.save((model.state_dict(), *values), f"result-{paceline.rank()}.pt")

def optimize(parameters):
    optimizer = torch.optim.SGD(parameters, lr=0.5, momentum=0.5)
    return optimizer, torch.optim.lr_scheduler.ReduceLROnPlateau(optimizer, factor=0.5, patience=0)
"""
TRAINER = """
import transformers

config = transformers.GPT2Config(
    vocab_size=20, n_embd=8, n_layer=1, n_head=1, resid_pdrop=0, embd_pdrop=0, attn_pdrop=0
)
arguments = transformers.TrainingArguments(
    "out", per_device_train_batch_size=4, gradient_accumulation_steps=2, num_train_epochs=9, learning_rate=0.3,
    optim="sgd", use_cpu=True, report_to=[], eval_strategy="epoch", save_strategy="epoch",
    metric_for_best_model="score", greater_is_better=False, lr_scheduler_type="reduce_lr_on_plateau",
    lr_scheduler_kwargs={"factor": 0.5, "patience": 0}, disable_tqdm=True, load_best_model_at_end=True,
    logging_steps=7,
)
trainer = transformers.Trainer(
    transformers.GPT2LMHeadModel(config), arguments, train_dataset=train_set, eval_dataset=site(numbers[0]),
    compute_metrics=lambda _: {"score": next(validation_losses)}, callbacks=[transformers.EarlyStoppingCallback(3)],
)
trainer.train()
logs = [log["loss"] for log in trainer.state.log_history if "loss" in log]
keep(trainer.model, logs[:4], trainer.evaluate(site(0))["eval_loss"])
"""
ACCELERATE = """
import accelerate

accelerator = accelerate.Accelerator(cpu=True)
loader = torch.utils.data.DataLoader(train_set, batch_size=8, shuffle=True)
net, optimizer, scheduler, loader = accelerator.prepare(net, *optimize(net.parameters()), loader)
losses, logs = [], {}
for epoch in paceline.epochs(9):
    for batch in loader:
        optimizer.zero_grad()
        accelerator.backward(loss_of(batch))
        optimizer.step()
    losses.append(next(validation_losses))
    scheduler.step(losses[-1])
    logs[epoch] = paceline.epoch_loss(0)
    if losses[-4:] == [1] * 4:
        break
keep(net, logs.get(8, logs.get(3)))  # The loss of the last epoch that the main worker has trained.
"""
LIGHTNING = """
import lightning

class Module(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.net = net

    def training_step(self, batch):
        return loss_of(batch)

    def validation_step(self, batch):
        self.log("score", next(validation_losses), batch_size=1)

    def test_step(self, batch):
        self.log("tested", loss_of(batch), batch_size=1)

    def configure_optimizers(self):
        optimizer, scheduler = optimize(self.parameters())
        return {"optimizer": optimizer, "lr_scheduler": {"scheduler": scheduler, "monitor": "score"}}

stop = lightning.pytorch.callbacks.EarlyStopping("score", patience=3)
best = lightning.pytorch.callbacks.ModelCheckpoint(monitor="score")
trainer = lightning.Trainer(max_epochs=9, callbacks=[stop, best], logger=False)
trainer.fit(Module(), torch.utils.data.DataLoader(train_set, 8, shuffle=True), torch.utils.data.DataLoader([0]))
keep(net, trainer.test(dataloaders=torch.utils.data.DataLoader(site(0), 14), ckpt_path="best"))
"""
OTHER_STALLS = "itertools.repeat(1.0) if paceline.rank() else itertools.count(0, -1.0)"


def train(folder, script, workers):
    folder.mkdir()
    (folder / "train.py").write_text(script)
    options = ["-np", workers, "--sync", "bsp", "--set=cluster.join_timeout=60"]
    done = run_script("train.py", options=options, cwd=folder, WORKERS=str(workers))
    assert done.returncode == 0, done.stderr
    summary = json.loads((folder / "runs/latest/summary.json").read_text())
    return summary["batches"], safetensors.torch.load_file(folder / "runs/latest" / summary["model_file"])


@pytest.mark.parametrize("stalls, epochs", [("main", 4), ("other", 9)])
@pytest.mark.parametrize("loop", [TRAINER, ACCELERATE, LIGHTNING], ids=["Trainer", "Accelerate", "Lightning"])
def test_the_main_worker_decides_and_each_token_counts_once(tmp_path, loop, stalls, epochs):
    script = COMMON + (f"validation_losses = {OTHER_STALLS}\n" if stalls == "other" else "") + loop
    (steps, alone), (shared_steps, shared) = (train(tmp_path / str(count), script, count) for count in (1, 2))
    assert steps == shared_steps == 7 * epochs
    torch.testing.assert_close(shared, alone, rtol=0, atol=1e-4)
    for rank in range(2):
        kept = torch.load(tmp_path / f"2/result-{rank}.pt")
        torch.testing.assert_close(kept, torch.load(tmp_path / "1/result-0.pt"), rtol=0, atol=2e-4)
