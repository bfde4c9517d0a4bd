#!/usr/bin/env python3
"""Fine-tunes a small GPT-2 with LoRA adapters, Hugging Face's Trainer and peft. It has no Paceline code.

    python examples/lora.py                          alone
    paceline run -np 2 examples/lora.py              with two workers on this machine
    paceline run --open examples/lora.py             and on other machines that join

The text is the source of Python's standard library, with one token per character, so nothing is downloaded. To use
your own model, replace `GPT2LMHeadModel(config)` with `AutoModelForCausalLM.from_pretrained(...)`.
"""

import argparse
import pathlib
import random

import peft
import torch
import transformers

LENGTH = 64  # characters per sample


def letters(count):
    """Returns `count` samples from the standard library."""
    text = "".join(
        path.read_text(errors="ignore") for path in sorted(pathlib.Path(random.__file__).parent.glob("*.py"))
    )
    codes = torch.tensor([min(ord(letter), 127) for letter in text[: count * LENGTH]])
    return [{"input_ids": piece, "labels": piece} for piece in codes.split(LENGTH)]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--epochs", type=int, default=3)
    parser.add_argument("--samples", type=int, default=4000)
    parser.add_argument(
        "--accumulation", type=int, default=4, help="micro-batches in a step, which the workers divide"
    )
    parser.add_argument("--width", type=int, default=64, help="of the model")
    parser.add_argument("--resume", action="store_true", help="go on from the newest checkpoint")
    args = parser.parse_args()

    transformers.set_seed(1)
    config = transformers.GPT2Config(
        vocab_size=128, n_positions=LENGTH, n_embd=args.width, n_layer=2, n_head=2, bos_token_id=0, eos_token_id=0
    )
    model = transformers.GPT2LMHeadModel(config)
    adapters = peft.LoraConfig(r=8, target_modules=["c_attn", "c_fc"], fan_in_fan_out=True, task_type="CAUSAL_LM")
    model = peft.get_peft_model(model, adapters)
    settings = transformers.TrainingArguments(
        "lora",
        num_train_epochs=args.epochs,
        per_device_train_batch_size=4,
        learning_rate=1e-2,
        gradient_accumulation_steps=args.accumulation,
        logging_steps=10,
        save_strategy="epoch",
        report_to=[],
        disable_tqdm=True,
    )
    trainer = transformers.Trainer(model, settings, train_dataset=letters(args.samples))
    trainer.train(resume_from_checkpoint=args.resume)
    model.save_pretrained("lora")  # Only the main worker writes.
    print("the adapters are in lora/")


if __name__ == "__main__":
    main()
