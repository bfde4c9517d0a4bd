"""What the tests of the oldest and the newest supported versions share."""

import json
import os
import shutil
import subprocess

import safetensors.torch
import torch
from conftest import FORCE_SHARING, run_script

TRANSFORMERS = """
import sys, torch, transformers

def collate(rows):
    labels = torch.nn.utils.rnn.pad_sequence([row["input_ids"] for row in rows], batch_first=True, padding_value=-100)
    return {"input_ids": labels.clamp(min=0), "attention_mask": labels >= 0, "labels": labels}

transformers.set_seed(1)
config = transformers.LlamaConfig(
    vocab_size=16, hidden_size=8, intermediate_size=8, num_hidden_layers=1, num_attention_heads=1
)
# The last window is short.
rows = [{"input_ids": torch.randint(16, [length])} for length in torch.randint(2, 16, [245]).tolist()]
args = transformers.TrainingArguments(
    sys.argv[1], gradient_accumulation_steps=3, learning_rate=2e-3, adam_epsilon=1e-3, report_to="none", use_cpu=True
)
trainer = transformers.Trainer(transformers.LlamaForCausalLM(config), args, collate, rows)
trainer.train()
trainer.save_model()
"""

LIGHTNING = """
import os, sys, lightning, safetensors.torch, torch

class Module(lightning.LightningModule):
    def training_step(self, batch, _):
        self.log("loss", loss := (self.layer(batch) - batch).square().mean())
        return loss

    validation_step = training_step

    def configure_optimizers(self):
        optimizer = torch.optim.SGD(self.parameters(), 0.05, momentum=0.5)
        return [optimizer], [torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5)]

torch.manual_seed(1)
module, data = Module(), torch.randn(245, 4)
module.layer = torch.nn.Linear(4, 4)
trainer = lightning.Trainer(
    accelerator="cpu", max_epochs=3, accumulate_grad_batches=3, logger=False, default_root_dir=sys.argv[1]
)
trainer.fit(module, torch.utils.data.DataLoader(data, 8), torch.utils.data.DataLoader(data, 99))
safetensors.torch.save_file(module.state_dict(), os.path.join(sys.argv[1], "model.safetensors"))
"""


def create_environment(folder, *packages):
    conda = shutil.which("micromamba") or shutil.which("conda")
    assert conda, "another version of Python needs micromamba or conda"
    subprocess.run([conda, "create", "-qy", "-p", folder, "-c", "conda-forge", *packages], check=True)


def check_weights(script, programs, pytorch, folder, exchange="auto"):
    """Checks that two workers share the script's steps, and save the weights of one machine.

    `programs` is an environment's `bin`.
    """
    (folder / "train.py").write_text(f"{script}assert torch.__version__.startswith('{pytorch}.')")
    subprocess.run([programs / "python", "train.py", "alone"], cwd=folder, check=True)
    options = ["-np", 2, *FORCE_SHARING, "--step-floor-ms", "150,250", "--exchange", exchange]
    done = run_script(
        "train.py", "shared", options=options, cwd=folder, PATH=f"{programs}:{os.environ['PATH']}", PYTHONPATH=""
    )
    assert done.returncode == 0, done.stderr
    summary = json.loads((folder / "runs/latest/summary.json").read_text())
    assert summary["exact"] and all(summary["steps"]) and "not tested" not in done.stderr, done.stderr
    assert (summary["collective_exchanges"] > 0) == (exchange == "collective"), done.stderr
    shared, alone = (safetensors.torch.load_file(folder / side / "model.safetensors") for side in ("shared", "alone"))
    torch.testing.assert_close(shared, alone)
