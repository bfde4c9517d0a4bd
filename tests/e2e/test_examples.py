"""The scripts in examples/, on two workers, with little data. The models are so small that by default one worker would train alone."""

import pytest
from conftest import ROOT, run_script

pytestmark = pytest.mark.full


def run(folder, name, *words, options=("--local-steps", 1)):
    done = run_script(ROOT / "examples" / name, *words, options=["-np", 2, *options], cwd=folder)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.count("epoch 1:") < 2, "one worker prints"
    return done


@pytest.mark.parametrize("name, words, batches, saved", [
    ("gan.py", ["--epochs", "2"], 200, "gan.pt"),
    ("small_gpt.py", ["--steps", "60"], 60, "small_gpt.pt"),
    ("from_accelerate.py", ["--epochs", "1", "--samples", "640"], 20, "from_accelerate/model.safetensors"),
    ("with_lightning.py", ["--epochs", "2"], 564, "with_lightning.ckpt"),
], ids=lambda value: value if str(value).endswith(".py") else "")
def test_an_example_trains_each_batch_once_and_saves(tmp_path, name, words, batches, saved):
    done = run(tmp_path, name, *words)
    assert (tmp_path / saved).exists()
    assert f"trained {batches} batches" in done.stderr


def test_a_script_goes_on_from_its_own_checkpoint(tmp_path):
    run(tmp_path, "fashion_mnist.py", "--epochs", "1", options=[])
    done = run(tmp_path, "fashion_mnist.py", "--epochs", "2", "--resume", "fashion_mnist.pt", options=["--sync", "elastic_bsp"])
    assert "epoch 2: 8" in done.stdout and "epoch 1:" not in done.stdout
