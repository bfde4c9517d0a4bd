"""Networks and losses for audits on the rounding device.

A job has a model, its samples, a function that collates them, and its loss.
"""

import gzip
from typing import Any, NamedTuple

import numpy
import torch
from conftest import FASHION, ROOT
from torch import nn
from torch.nn import functional as F

SAMPLES = 1024
PRECISIONS = {"tf32": None, "float16": torch.float16, "bfloat16": torch.bfloat16}


class Job(NamedTuple):
    model: nn.Module
    samples: list
    batch: int
    loss_of: Any
    collate: Any = None


def own_mean(outputs, labels):
    counts = (labels >= 0) & (labels % 10 < 4)
    return (F.cross_entropy(outputs, labels, reduction="none") * counts).sum() / counts.sum().clamp(min=1)


def contrastive(outputs, _):
    outputs = F.normalize(outputs)
    return F.cross_entropy(outputs @ outputs.T / 0.1, torch.arange(len(outputs)))


LOSSES = {
    "mean": F.cross_entropy,
    "sum": lambda outputs, labels: F.cross_entropy(outputs, labels, reduction="sum"),
    "own_mean": own_mean,
    "contrastive": contrastive,
}


def convolution(inputs, outputs, size, stride=1):
    return nn.Sequential(nn.Conv2d(inputs, outputs, size, stride, size // 2, bias=False), nn.BatchNorm2d(outputs))


class Block(nn.Module):
    def __init__(self, inputs, width, outputs, stride):
        super().__init__()
        if outputs == width:
            self.body = nn.Sequential(convolution(inputs, width, 3, stride), nn.ReLU(), convolution(width, width, 3))
        else:
            middle = convolution(width, width, 3, stride)
            self.body = nn.Sequential(
                convolution(inputs, width, 1), nn.ReLU(), middle, nn.ReLU(), convolution(width, outputs, 1)
            )
        self.skip = nn.Identity() if (inputs, stride) == (outputs, 1) else convolution(inputs, outputs, 1, stride)

    def forward(self, x):
        return torch.relu(self.body(x) + self.skip(x))


def fashion(size):
    with (
        gzip.open(FASHION / "train-images-idx3-ubyte.gz") as images,
        gzip.open(FASHION / "train-labels-idx1-ubyte.gz") as labels,
    ):
        pixels = torch.tensor(numpy.frombuffer(images.read(16 + 784 * SAMPLES), numpy.uint8, offset=16)).view(
            -1, 1, 28, 28
        )
        pixels = F.interpolate(pixels / 80 - 1, size, mode="bilinear") + 0.1 * torch.randn(SAMPLES, 3, size, size)
        return list(zip(pixels, labels.read(8 + SAMPLES)[8:]))


def resnet(depth, precision, loss="mean", width=64, size=48):
    """ResNet-18 or ResNet-50 (He et al. 2016) on Fashion-MNIST, under autocast."""
    torch.manual_seed(0)
    layers, inputs = [convolution(3, width, 7, 2), nn.ReLU(), nn.MaxPool2d(3, 2, 1)], width
    for stage, blocks in enumerate({18: [2, 2, 2, 2], 50: [3, 4, 6, 3]}[depth]):
        for block in range(blocks):
            outputs = (width << stage) * (4 if depth == 50 else 1)
            layers.append(Block(inputs, width << stage, outputs, 2 if stage and not block else 1))
            inputs = outputs
    model = nn.Sequential(*layers, nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(inputs, 10))

    def loss_of(images, labels):
        with torch.autocast("cpu", PRECISIONS[precision], enabled=precision != "tf32"):
            outputs = model(images)
        return LOSSES[loss](outputs.float(), labels)

    return Job(model, fashion(size), 32, loss_of)


def language_model(loss="mean", name="HuggingFaceTB/SmolLM2-135M-Instruct"):
    """LoRA on bfloat16 weights. The texts have unequal lengths, and each batch is padded to its longest one."""
    import peft
    import transformers

    torch.manual_seed(0)
    model = transformers.AutoModelForCausalLM.from_pretrained(name, dtype=torch.bfloat16)
    model = peft.get_peft_model(model, peft.LoraConfig(target_modules=["q_proj", "v_proj"])).train()
    tokens = torch.tensor(
        transformers.AutoTokenizer.from_pretrained(name)((ROOT / "LICENSE").read_text())["input_ids"]
    )
    spans = zip(torch.randint(len(tokens) - 20, [SAMPLES]), torch.randint(4, 14, [SAMPLES]))

    def loss_of(texts):
        outputs = model(input_ids=texts[:, :-1].clamp(min=0), use_cache=False).logits.flatten(0, 1).float()
        labels = texts[:, 1:].flatten()
        if loss == "own_mean":
            return F.cross_entropy(outputs, labels, reduction="none").sum() / (labels >= 0).sum()
        return LOSSES[loss](outputs, labels)

    texts = [tokens[begin : begin + length] for begin, length in spans]
    return Job(model, texts, 8, loss_of, lambda batch: [nn.utils.rnn.pad_sequence(batch, True, -100)])
