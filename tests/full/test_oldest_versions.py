"""Trainers on the oldest Python, PyTorch and frameworks that Paceline supports. conda-forge has a small build of that PyTorch."""

import json
import os
import shutil
import subprocess

import pytest
import safetensors.torch
import torch
from conftest import BUILD, FORCE_SHARING, run_script
from paceline._base.versions import SUPPORTED

pytestmark = pytest.mark.full

TRANSFORMERS = """
import sys, torch, transformers

def collate(rows):
    labels = torch.nn.utils.rnn.pad_sequence([row["input_ids"] for row in rows], batch_first=True, padding_value=-100)
    return {"input_ids": labels.clamp(min=0), "attention_mask": labels >= 0, "labels": labels}

transformers.set_seed(1)
config = transformers.LlamaConfig(vocab_size=16, hidden_size=8, intermediate_size=8, num_hidden_layers=1, num_attention_heads=1)
rows = [{"input_ids": torch.randint(16, [length])} for length in torch.randint(2, 16, [245]).tolist()]  # The last window is short.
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
trainer = lightning.Trainer(accelerator="cpu", max_epochs=3, accumulate_grad_batches=3, logger=False, default_root_dir=sys.argv[1])
trainer.fit(module, torch.utils.data.DataLoader(data, 8), torch.utils.data.DataLoader(data, 99))
safetensors.torch.save_file(module.state_dict(), os.path.join(sys.argv[1], "model.safetensors"))
"""


@pytest.fixture
def programs():
    """Returns the `bin` of an environment with these versions. It stays in the build folder."""
    pytorch = SUPPORTED["torch"][0]
    frameworks = {name: SUPPORTED[name][0] for name in ("transformers", "accelerate", "lightning")}
    folder = BUILD / "-".join(["oldest", pytorch, *frameworks.values()])
    if not (folder / "installed").exists():
        conda = shutil.which("micromamba") or shutil.which("conda")
        assert conda, "the oldest versions need micromamba or conda"
        subprocess.run(
            [conda, "create", "-qy", "-p", folder, "-c", "conda-forge", "python=3.10", f"pytorch={pytorch}.*=cpu_*", "pip"], check=True
        )
        pins = [f"{name}=={version}.*" for name, version in frameworks.items()]
        subprocess.run([folder / "bin/pip", "install", "-q", "--no-compile", *pins], check=True)
        (folder / "installed").touch()
    return folder / "bin"


@pytest.mark.parametrize("script", [TRANSFORMERS, LIGHTNING], ids=["transformers", "lightning"])
def test_an_unchanged_trainer_gives_the_weights_of_one_machine(programs, tmp_path, script):
    (tmp_path / "train.py").write_text(f"{script}assert torch.__version__.startswith('{SUPPORTED['torch'][0]}.')")
    subprocess.run([programs / "python", "train.py", "alone"], cwd=tmp_path, check=True)
    options = ["-np", 2, *FORCE_SHARING, "--step-floor-ms", "150,250"]
    done = run_script("train.py", "shared", options=options, cwd=tmp_path, PATH=f"{programs}:{os.environ['PATH']}", PYTHONPATH="")
    assert done.returncode == 0, done.stderr
    summary = json.loads((tmp_path / "runs/latest/summary.json").read_text())
    assert summary["exact"] and all(summary["steps"]), done.stderr
    shared, alone = (safetensors.torch.load_file(tmp_path / folder / "model.safetensors") for folder in ("shared", "alone"))
    torch.testing.assert_close(shared, alone)
