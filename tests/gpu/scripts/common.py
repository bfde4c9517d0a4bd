"""What the scripts of the GPU tests share. Each script runs both under plain Python and under `paceline run`."""

import os

import torch
from torch import nn
from torch.nn import functional as F

import paceline

DEVICE = os.environ.get("TEST_DEVICE", "cuda")
STEPS, BATCH, WORDS = 24, 32, 128
# On a GPU, the gradient has more than one bucket. A CPU may emulate 16-bit arithmetic, which is very slow.
WIDTH, LENGTH = (256, 32) if DEVICE == "cuda" else (32, 8)


def sentences(length=LENGTH + 1):
    """Returns the tokens of all steps. Each row counts upwards with its own stride, which a model can learn."""
    starts, strides = torch.randint(WORDS, (STEPS * BATCH, 1)), torch.randint(1, 4, (STEPS * BATCH, 1))
    return (starts + strides * torch.arange(length)) % WORDS


def transformer(dropout=0.0):
    options = {"activation": "gelu", "batch_first": True, "norm_first": True}
    return nn.Sequential(*(nn.TransformerEncoderLayer(WIDTH, 4, 4 * WIDTH, dropout, **options) for _ in range(2)))


class LanguageModel(nn.Module):
    def __init__(self, body, has_sparse_embedding=False):
        super().__init__()
        self.embedding = nn.Embedding(WORDS, WIDTH, sparse=has_sparse_embedding)
        self.body = body
        self.head = nn.Linear(WIDTH, WORDS)

    def forward(self, tokens):
        hidden = self.embedding(tokens.to(self.embedding.weight.device))
        return self.head(self.body(hidden.to(self.head.weight.device)))


def cross_entropy(logits, labels):
    return F.cross_entropy(logits.flatten(0, -2).float(), labels.flatten())


def weights_of(model):
    """Returns a copy of the trainable weights, as one vector on the CPU."""
    return torch.cat(
        [weight.detach().cpu().float().flatten() for weight in model.parameters() if weight.requires_grad]
    )


def save_result(change, **facts):
    """`change` is the last weights minus the first ones."""
    if paceline.is_main():
        torch.save({"change": change, **facts}, "result.pt")


def exhaust_memory():
    if DEVICE == "cpu":
        raise torch.OutOfMemoryError("CUDA out of memory (emulated)")
    torch.empty(2**40, dtype=torch.uint8, device=DEVICE)  # CUDA refuses this at once, so other cases lose no memory.
