"""A Trainer on the oldest Python, PyTorch and Transformers that Paceline supports. conda-forge has a small build of that PyTorch."""

import json
import os
import shutil
import subprocess

import pytest
import safetensors.torch
import torch
from conftest import BUILD, run_script
from paceline._base.versions import SUPPORTED

pytestmark = pytest.mark.full

SCRIPT = """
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


@pytest.fixture
def programs():
    """Returns the `bin` of an environment with these versions. It stays in the build folder."""
    pytorch, transformers = SUPPORTED["torch"][0], SUPPORTED["transformers"][0]
    folder = BUILD / f"oldest-{pytorch}-{transformers}"
    if not (folder / "installed").exists():
        conda = shutil.which("micromamba") or shutil.which("conda")
        assert conda, "the oldest versions need micromamba or conda"
        subprocess.run(
            [conda, "create", "-qy", "-p", folder, "-c", "conda-forge", "python=3.10", f"pytorch={pytorch}.*=cpu_*", "pip"], check=True
        )
        subprocess.run([folder / "bin/pip", "install", "-q", "--no-compile", f"transformers=={transformers}.*", "accelerate"], check=True)
        (folder / "installed").touch()
    return folder / "bin"


def test_an_unchanged_trainer_gives_the_weights_of_one_machine(programs, tmp_path):
    (tmp_path / "train.py").write_text(SCRIPT)
    subprocess.run([programs / "python", "train.py", "alone"], cwd=tmp_path, check=True)
    options = ["-np", 2, "--local-steps", 1, "--step-floor-ms", "150,250"]
    done = run_script("train.py", "shared", options=options, cwd=tmp_path, PATH=f"{programs}:{os.environ['PATH']}", PYTHONPATH="")
    assert done.returncode == 0, done.stderr
    summary = json.loads((tmp_path / "runs/latest/summary.json").read_text())
    assert summary["exact"] and all(summary["steps"]), done.stderr
    assert json.loads((tmp_path / "shared/config.json").read_text())["transformers_version"].startswith(SUPPORTED["transformers"][0])
    shared, alone = (safetensors.torch.load_file(tmp_path / folder / "model.safetensors") for folder in ("shared", "alone"))
    torch.testing.assert_close(shared, alone)
