"""Trains a small character-level GPT. It samples its own random blocks of text, and has no DataLoader.

    python examples/small_gpt.py --steps 400
    paceline run -np 2 examples/small_gpt.py --steps 400

The text is the source of Python's standard library.
"""

import argparse
import math
import pathlib
import random

import torch
from torch import nn

import paceline

BLOCK, WIDTH = 64, 64
DEVICE = "cuda" if torch.cuda.is_available() else "cpu"


class GPT(nn.Module):
    def __init__(self, layers=2, heads=2):
        super().__init__()
        self.letters, self.places = nn.Embedding(128, WIDTH), nn.Embedding(BLOCK, WIDTH)
        layer = nn.TransformerEncoderLayer(WIDTH, heads, 4 * WIDTH, dropout=0.1, batch_first=True, norm_first=True)
        self.layers = nn.TransformerEncoder(layer, layers, enable_nested_tensor=False)
        self.head = nn.Linear(WIDTH, 128)

    def forward(self, x):
        mask = nn.Transformer.generate_square_subsequent_mask(x.shape[1], x.device)
        places = self.places(torch.arange(x.shape[1], device=x.device))
        return self.head(self.layers(self.letters(x) + places, mask, is_causal=True))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--steps", type=int, default=400)
    parser.add_argument("--lr", type=float, default=3e-3)
    args = parser.parse_args()

    torch.manual_seed(1)
    files = sorted(pathlib.Path(random.__file__).parent.glob("*.py"))
    text = torch.tensor([min(ord(letter), 127) for file in files[:60] for letter in file.read_text(errors="ignore")])
    model = GPT().to(DEVICE)
    optimizer = torch.optim.AdamW(model.parameters(), lr=args.lr)

    model, optimizer = paceline.prepare(model, optimizer, depends_on_iteration_count=False)

    while paceline.steps() < args.steps:
        at = torch.randint(len(text) - BLOCK - 1, (paceline.batch_size(16),))
        step = paceline.steps()
        for group in optimizer.param_groups:
            group["lr"] = args.lr * min(1, (step + 1) / 20) * 0.5 * (1 + math.cos(math.pi * step / args.steps))
        block = torch.stack([text[i : i + BLOCK + 1] for i in at]).to(DEVICE)
        loss = nn.functional.cross_entropy(model(block[:, :-1]).flatten(0, 1), block[:, 1:].flatten())
        optimizer.zero_grad()
        loss.backward()
        nn.utils.clip_grad_norm_(model.parameters(), 1.0)
        optimizer.step()
        paceline.log({"loss": loss})
        if step % 50 == 0:
            print(f"step {step}: loss {loss.item():.3f}", flush=True)
    paceline.save(model.state_dict(), "small_gpt.pt")


if __name__ == "__main__":
    main()
