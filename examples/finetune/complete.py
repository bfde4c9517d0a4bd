"""Completes a prompt with a language model. It does not need Paceline."""

import argparse

import torch
import transformers

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("model", help="a name on Hugging Face, or a folder")
parser.add_argument("text")
args = parser.parse_args()

device = "cuda" if torch.cuda.is_available() else "cpu"
tokenizer = transformers.AutoTokenizer.from_pretrained(args.model)
model = transformers.AutoModelForCausalLM.from_pretrained(args.model).to(device)
prompt = tokenizer(args.text, return_tensors="pt").to(device)
tokens = model.generate(**prompt, max_new_tokens=30, no_repeat_ngram_size=3, pad_token_id=tokenizer.eos_token_id)
print(tokenizer.decode(tokens[0], skip_special_tokens=True))
