"""TRL's SFTTrainer trains LoRA on the texts of two hosts, as docs/how-to/private-data.md shows."""

import json
import re

import pytest
import safetensors.torch
import torch
from conftest import PACELINE, run_script, wait_for

pytestmark = pytest.mark.full

SCRIPT = """
import json, os, pathlib, sys
import datasets, paceline, peft, tokenizers, transformers, trl

words = ["end", "north", "south", "is", "fine"]
inner = tokenizers.Tokenizer(tokenizers.models.WordLevel({word: number for number, word in enumerate(words)}, "end"))
inner.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
tokenizer = transformers.PreTrainedTokenizerFast(tokenizer_object=inner, eos_token="end", pad_token="end")

def texts(site):
    count = {"north": 9, "south": 15}[site]
    return datasets.Dataset.from_dict({"text": [f"{site} is " + "fine " * (row % count // 3) for row in range(count)]})

transformers.set_seed(0)
config = transformers.LlamaConfig(
    vocab_size=5, hidden_size=8, intermediate_size=8, num_hidden_layers=1, num_attention_heads=1
)
arguments = trl.SFTConfig(
    "adapter", num_train_epochs=2, per_device_train_batch_size=4, gradient_accumulation_steps=2, optim="sgd",
    learning_rate=5.0, logging_steps=1, use_cpu=True, bf16=False, report_to=[], disable_tqdm=True,
)
trainer = trl.SFTTrainer(
    transformers.LlamaForCausalLM(config), arguments, processing_class=tokenizer, eval_dataset=texts("north"),
    train_dataset=paceline.partitioned({site: texts(site) for site in sys.argv[1:]}),
    peft_config=peft.LoraConfig(r=2, task_type="CAUSAL_LM"),
)
trainer.train()
losses = [log["loss"] for log in trainer.state.log_history if "loss" in log]
pathlib.Path("losses.json").write_text(json.dumps([*losses, trainer.evaluate()["eval_loss"]]))
trainer.save_model()
"""


def result_in(folder):
    losses = json.loads((folder / "losses.json").read_text())
    return losses, safetensors.torch.load_file(folder / "adapter/adapter_model.safetensors")


def test_each_host_gets_the_adapter_and_the_losses_of_one_machine(hosts, tmp_path):
    script = tmp_path / "train.py"
    script.write_text(SCRIPT)
    done = run_script(script, "north", "south", options=["-np", 1, "--sync", "bsp"], cwd=tmp_path)
    assert done.returncode == 0, done.stderr

    def start(number, *words, site):
        return hosts.start(number, tmp_path / site, PACELINE, *words, script, site, PACELINE_NAME=site)

    def errors(site):
        return (tmp_path / site / "err").read_text()

    first = start(0, "run", "--sync", "bsp", "--open", "--min-machines", 2, site="north")
    key = wait_for("an invitation", lambda: re.search(r"paceline join (\S+)", errors("north")))[1]
    for site, process in {"south": start(1, "join", key, site="south"), "north": first}.items():
        assert process.wait(600) == 0, errors(site)
        torch.testing.assert_close(result_in(tmp_path / site), result_in(tmp_path), rtol=0, atol=2e-4)
    summary = json.loads((tmp_path / "north/runs/latest/summary.json").read_text())
    assert (summary["batches"], summary["speedup"]) == (6, None), "no machine could train alone"


def test_without_a_run_the_partitions_stay_a_data_set_that_trl_takes():
    import datasets
    import paceline

    parts = {name: datasets.Dataset.from_dict({"text": [name]}) for name in "ba"}
    whole = paceline.partitioned(parts, totals=lambda own: {"rows": len(own)})
    assert isinstance(whole, datasets.Dataset) and (list(whole["text"]), whole.totals) == (["b", "a"], {"rows": 2})
