"""Four small training tasks.

lora        a short fine-tuning of adapters, at its best learning rate
lora_timid  the same at a seventh of that rate, as people often leave it
gpt         a language model from scratch, with AdamW
cnn         a network with batch norm on Fashion-MNIST, with SGD

The learning rates were chosen for one process. The text is the language reference in
Python's standard library. The images come from Debian's package dataset-fashion-mnist.
"""

from __future__ import annotations

import gzip
import hashlib
import json
import math
import os
import pathlib
from collections.abc import Callable, Iterator
from pydoc_data.topics import topics

import torch
from torch import Tensor, nn
from torch.nn import functional
from torch.utils.data import TensorDataset

RATES = {"lora": 2e-2, "lora_timid": 3e-3, "gpt": 5e-3, "cnn": 0.025}
FASHION = pathlib.Path("/usr/share/datasets/fashion-mnist")
TEXT = " ".join(" ".join(topics[name] for name in sorted(topics)).split()).encode("ascii", "ignore")

# Results depend on this file, the text and PyTorch, so a change to any of them starts a new cache.
_VERSION = hashlib.sha256(pathlib.Path(__file__).read_bytes() + TEXT + torch.__version__.encode())
_HOME = pathlib.Path(os.environ.get("XDG_CACHE_HOME", pathlib.Path.home() / ".cache"))
CACHE = _HOME / "paceline" / "bench" / _VERSION.hexdigest()[:12]


def cached(key: str, compute: Callable[[], float]) -> float:
    """Returns the number stored on disk under `key`, and computes it if there is none."""
    path = CACHE / f"{key}.json"
    if not path.exists():
        value = json.dumps(compute())
        CACHE.mkdir(parents=True, exist_ok=True)
        path.with_suffix(f".{os.getpid()}").write_text(value)
        path.with_suffix(f".{os.getpid()}").replace(path)
    return float(json.loads(path.read_text()))


class Block(nn.Module):
    def __init__(self, width: int) -> None:
        super().__init__()
        self.norm1, self.norm2 = nn.LayerNorm(width), nn.LayerNorm(width)
        self.qkv, self.out = nn.Linear(width, 3 * width), nn.Linear(width, width)
        self.up, self.down = nn.Linear(width, 4 * width), nn.Linear(4 * width, width)

    def forward(self, x: Tensor) -> Tensor:
        batch, length, width = x.shape
        heads = self.qkv(self.norm1(x)).view(batch, length, 3, 4, width // 4)
        query, key, value = heads.permute(2, 0, 3, 1, 4)
        mixed = functional.scaled_dot_product_attention(query, key, value, is_causal=True)
        x = x + self.out(mixed.transpose(1, 2).reshape(batch, length, width))
        return x + self.down(functional.relu(self.up(self.norm2(x))))


class Gpt(nn.Module):
    def __init__(self, width: int = 48, length: int = 32) -> None:
        super().__init__()
        self.token = nn.Embedding(128, width)
        self.place = nn.Parameter(torch.zeros(length, width))
        nn.init.normal_(self.token.weight, std=0.1)
        self.blocks = nn.Sequential(Block(width), Block(width))
        self.norm, self.head = nn.LayerNorm(width), nn.Linear(width, 128)

    def forward(self, x: Tensor) -> Tensor:
        return self.head(self.norm(self.blocks(self.token(x) + self.place))).transpose(1, 2)


class Lora(nn.Module):
    def __init__(self, base: nn.Linear, rank: int = 4) -> None:
        super().__init__()
        self.base = base
        self.a = nn.Parameter(torch.randn(rank, base.in_features) / base.in_features**0.5)
        self.b = nn.Parameter(torch.zeros(base.out_features, rank))

    def forward(self, x: Tensor) -> Tensor:
        return self.base(x) + 2 * functional.linear(functional.linear(x, self.a), self.b)


def text(backwards: bool) -> tuple[TensorDataset, tuple[Tensor, ...]]:
    """Returns windows of 32 characters with their next characters: to train on, and held out."""
    data = torch.frombuffer(bytearray(TEXT), dtype=torch.uint8).long()
    rows = (data.flip(0) if backwards else data).unfold(0, 33, 11)
    cut = int(0.95 * len(rows))
    test = rows[cut + 3 :: 3]
    return TensorDataset(rows[:cut, :-1], rows[:cut, 1:]), (test[:, :-1], test[:, 1:])


def fashion() -> tuple[TensorDataset, tuple[Tensor, ...]]:
    """Returns the training images with their labels, and 5,000 test images with theirs."""

    def read(name: str, header: int) -> Tensor:
        data = gzip.decompress((FASHION / name).read_bytes())
        return torch.frombuffer(bytearray(data[header:]), dtype=torch.uint8)

    def part(name: str, count: int) -> tuple[Tensor, Tensor]:
        images = read(f"{name}-images-idx3-ubyte.gz", 16).view(-1, 1, 28, 28)[:count]
        labels = read(f"{name}-labels-idx1-ubyte.gz", 8)[:count]
        return images.float().div_(255).sub_(0.286).div_(0.353), labels.long()

    return TensorDataset(*part("train", 60000)), part("t10k", 5000)


def schedule(step: int, steps: int) -> float:
    """Returns the learning rate's factor: a warm-up over 5% of the run, then a cosine to zero."""
    warm = max(1.0, 0.05 * steps)
    if step < warm - 1:
        return (step + 1) / warm
    return 0.5 * (1 + math.cos(math.pi * min(1.0, (step - warm) / max(1.0, steps - warm))))


class Task:
    """A model, its optimizer and its data."""

    def __init__(self, name: str) -> None:
        self.name, self.rate = name, RATES[name]
        self.batch = 32 if name == "cnn" else 16
        self.train, self.test = fashion() if name == "cnn" else text(name.startswith("lora"))

    def model(self, seed: int) -> nn.Module:
        base = pretrained() if self.name.startswith("lora") else None
        torch.manual_seed(seed)
        if self.name == "cnn":
            return nn.Sequential(
                *(nn.Conv2d(1, 16, 3, 2, 1, bias=False), nn.BatchNorm2d(16), nn.ReLU()),
                *(nn.Conv2d(16, 32, 3, 2, 1, bias=False), nn.BatchNorm2d(32), nn.ReLU()),
                *(nn.Flatten(), nn.Linear(1568, 64), nn.ReLU(), nn.Linear(64, 10)),
            )
        model = Gpt()
        if base is not None:  # The base has learned the text forwards. The adapters learn it backwards.
            model.load_state_dict(base)
            model.requires_grad_(False)
            for block in model.blocks:
                for name in ("qkv", "out", "up", "down"):
                    setattr(block, name, Lora(getattr(block, name)))
        return model

    def optimizer(self, model: nn.Module) -> torch.optim.Optimizer:
        trained = [parameter for parameter in model.parameters() if parameter.requires_grad]
        if self.name == "cnn":
            return torch.optim.SGD(trained, self.rate, 0.9, weight_decay=5e-4, fused=True)
        return torch.optim.AdamW(trained, self.rate, (0.9, 0.99), weight_decay=0.01, fused=True)

    def order(self, seed: int, steps: int) -> list[int]:
        """Returns the samples of `steps` batches. A shorter run trains on the first of them."""
        generator, order = torch.Generator().manual_seed(seed), []
        while len(order) < steps * self.batch:
            order += torch.randperm(len(self.train), generator=generator).tolist()
        return order[: steps * self.batch]

    def batches(self, seed: int, steps: int) -> Iterator[tuple[Tensor, ...]]:
        return (self.train[indices] for indices in torch.tensor(self.order(seed, steps)).split(self.batch))

    def alone(self, seed: int, steps: int) -> nn.Module:
        """Trains in this process, with a complete schedule of `steps` steps."""
        model = self.model(seed)
        optimizer = self.optimizer(model)
        for step, (inputs, targets) in enumerate(self.batches(seed, steps)):
            optimizer.param_groups[0]["lr"] = self.rate * schedule(step, steps)
            optimizer.zero_grad()
            functional.cross_entropy(model(inputs), targets).backward()
            optimizer.step()
        return model

    def loss(self, model: nn.Module) -> float:
        """Returns the loss on the held-out data."""
        model.eval()
        with torch.no_grad():
            return functional.cross_entropy(model(self.test[0]), self.test[1]).item()

    def loss_alone(self, seed: int, steps: int) -> float:
        return cached(f"{self.name}-alone-{steps}-{seed}", lambda: self.loss(self.alone(seed, steps)))


def pretrained() -> dict[str, Tensor]:
    """Returns the weights of the LoRA tasks' base model. The first call trains it."""
    path = CACHE / "base.pt"
    if not path.exists():
        task = Task("gpt")
        task.rate = 0.01
        CACHE.mkdir(parents=True, exist_ok=True)
        torch.save(task.alone(1, 1500).state_dict(), path.with_suffix(f".{os.getpid()}"))
        path.with_suffix(f".{os.getpid()}").replace(path)
    return torch.load(path)
