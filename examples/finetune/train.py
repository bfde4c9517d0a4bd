"""Fine-tunes DistilGPT-2 with LoRA on a text file. docs/tutorial/fine-tune.md runs it on two machines."""

import argparse
import pathlib

import peft
import torch
import transformers

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--model", default="distilbert/distilgpt2", help="a name on Hugging Face, or a folder")
parser.add_argument("--text", type=pathlib.Path, default="text.txt")
parser.add_argument("--epochs", type=int, default=8)
args = parser.parse_args()

transformers.set_seed(1)
tokenizer = transformers.AutoTokenizer.from_pretrained(args.model)
tokenizer.pad_token = tokenizer.eos_token
tokens = tokenizer(" ".join(args.text.read_text().split()), verbose=False).input_ids
samples = [{"input_ids": row, "labels": row} for row in torch.tensor(tokens).unfold(0, 32, 32)]

model = transformers.AutoModelForCausalLM.from_pretrained(args.model)
model = peft.get_peft_model(
    model, peft.LoraConfig(r=8, target_modules="all-linear", fan_in_fan_out=True, task_type="CAUSAL_LM")
)
settings = transformers.TrainingArguments(
    "tuned",
    num_train_epochs=args.epochs,
    per_device_train_batch_size=16,
    learning_rate=4e-3,
    logging_steps=5,
    save_strategy="no",
    dataloader_pin_memory=False,
)
trainer = transformers.Trainer(model, settings, train_dataset=samples, processing_class=tokenizer)
trainer.train()
trainer.save_model("tuned")
