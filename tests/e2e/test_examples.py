"""The scripts in examples/, on two workers, with little data.

The models are so small that by default one worker would train alone.
"""

import json

import pytest
from conftest import FORCE_SHARING, ROOT, run_script

pytestmark = pytest.mark.full


def run(folder, name, *words, options):
    done = run_script(ROOT / "examples" / name, *words, options=["-np", 2, *options], cwd=folder)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.count("epoch 1:") < 2, "one worker prints"
    return done


# The adapters' own tests split batches, so here they get policies.
@pytest.mark.parametrize(
    "name, words, options, steps, saved",
    [
        ("gan.py", ["--epochs", 2], FORCE_SHARING, 200, "gan.pt"),
        ("small_gpt.py", ["--steps", 20], FORCE_SHARING, 20, "small_gpt.pt"),
        (
            "from_accelerate.py",
            ["--epochs", 1, "--samples", 640],
            FORCE_SHARING,
            20,
            "from_accelerate/model.safetensors",
        ),
        ("recommender.py", ["--epochs", 2], ["--sync", "elastic_bsp"], 360, "recommender.pt"),
        ("with_lightning.py", ["--epochs", 2], ["--sync", "elastic_bsp"], 564, "with_lightning.ckpt"),
        ("lora.py", ["--epochs", 2, "--samples", 160], ["--sync", "bsp"], 20, "lora/adapter_model.safetensors"),
    ],
    ids=lambda value: value if str(value).endswith(".py") else "",
)
def test_an_example_makes_each_step_once_and_saves(tmp_path, name, words, options, steps, saved):
    run(tmp_path, name, *words, options=options)
    assert (tmp_path / saved).exists()
    assert json.loads((tmp_path / "runs/latest/summary.json").read_text())["batches"] == steps


def test_the_example_with_private_data_learns_the_classes_of_both_sites(tmp_path):
    done = run(tmp_path, "private_data.py", "clothes", "accessories", options=["--sync", "bsp"])
    assert "test accuracy 8" in done.stdout


@pytest.mark.nightly
def test_a_script_goes_on_from_its_own_checkpoint(tmp_path):
    run(tmp_path, "fashion_mnist.py", "--epochs", "1", options=[])
    done = run(
        tmp_path,
        "fashion_mnist.py",
        "--epochs",
        "2",
        "--resume",
        "fashion_mnist.pt",
        options=["--sync", "elastic_bsp"],
    )
    assert "epoch 2: test accuracy 8" in done.stdout and "epoch 1:" not in done.stdout
