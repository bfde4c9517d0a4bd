"""The catalogue's models against PyTorch's layers, put together here from the papers.

Protects: names, shapes and parameter counts; logits, gradients and running statistics on the same weights;
the saved model, which PyTorch loads.
"""

import os
import subprocess
from collections import OrderedDict
from pathlib import Path

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from safetensors.torch import load_file, save_file
from torch import nn

pytestmark = pytest.mark.full  # `make test` builds nothing that links LibTorch.

IMAGES = 4
PROGRAM = Path(os.environ.get("BUILD_BIN", "build/release/bin")) / "train_dump"


def net(**layers):
    """Layers under the catalogue's names."""
    return nn.Sequential(OrderedDict(layers))


def dense(sizes):
    """Dense layers with ReLU between."""
    layers = {"flatten": nn.Flatten()}
    for i, (inputs, outputs) in enumerate(zip(sizes, sizes[1:]), 1):
        layers[f"dense{i}" if len(sizes) > 2 else "dense"] = nn.Linear(inputs, outputs)
        layers[f"relu_dense{i}"] = nn.ReLU()
    layers.popitem()
    return layers


def softmax(shape, classes):
    return net(**dense([int(np.prod(shape)), classes]))


def mlp_small(shape, classes):
    return net(**dense([int(np.prod(shape)), 32, classes]))


def mlp(shape, classes):
    return net(**dense([int(np.prod(shape)), 128, 64, classes]))


def lenet(shape, classes):
    """LeCun et al. 1998, with ReLU and maxima; 28 x 28 images are padded to the paper's 32."""
    side = ((shape[1] // 2) - 4) // 2
    return net(
        conv1=nn.Conv2d(shape[0], 6, 5, padding=2), relu1=nn.ReLU(), pool1=nn.MaxPool2d(2),
        conv2=nn.Conv2d(6, 16, 5), relu2=nn.ReLU(), pool2=nn.MaxPool2d(2),
        **dense([16 * side * side, 120, 84, classes]),
    )  # fmt: skip


def cnn(shape, classes):
    side = shape[1] // 4
    return net(
        conv1=nn.Conv2d(shape[0], 16, 3, padding=1), relu1=nn.ReLU(), pool1=nn.MaxPool2d(2),
        conv2=nn.Conv2d(16, 32, 3, padding=1), relu2=nn.ReLU(), pool2=nn.MaxPool2d(2),
        **dense([32 * side * side, 64, classes]),
    )  # fmt: skip


def alexnet_small(shape, classes):
    layers, channels = {}, shape[0]
    for i, out in enumerate((32, 32, 64), 1):
        layers[f"conv{i}"] = nn.Conv2d(channels, out, 5, padding=2)
        layers[f"relu{i}"] = nn.ReLU()
        layers[f"pool{i}"] = nn.MaxPool2d(3, 2, padding=1)
        channels = out
    return net(**layers, **dense([64 * 4 * 4, 64, classes]))


class Block(nn.Module):
    """He et al. 2016, figure 2 left; the shortcut is option A of section 3.3."""

    def __init__(self, channels, out, stride):
        super().__init__()
        self.conv1 = nn.Conv2d(channels, out, 3, stride, 1, bias=False)
        self.norm1 = nn.BatchNorm2d(out)
        self.conv2 = nn.Conv2d(out, out, 3, 1, 1, bias=False)
        self.norm2 = nn.BatchNorm2d(out)

    def forward(self, x):
        y = F.relu(self.norm1(self.conv1(x)))
        y = self.norm2(self.conv2(y))
        if x.shape != y.shape:
            half = (y.shape[1] - x.shape[1]) // 2
            x = F.pad(x[:, :, ::2, ::2], (0, 0, 0, 0, half, half))
        return F.relu(x + y)


def resnet(depth):
    def make(shape, classes):
        per_stage = (depth - 2) // 6
        assert depth == 6 * per_stage + 2
        layers = {"conv1": nn.Conv2d(shape[0], 16, 3, 1, 1, bias=False)}
        layers |= {"norm1": nn.BatchNorm2d(16), "relu": nn.ReLU()}
        channels = 16
        for stage, out in enumerate((16, 32, 64), 1):
            blocks = []
            for i in range(per_stage):
                blocks.append(Block(channels, out, 2 if out > 16 and i == 0 else 1))
                channels = out
            layers[f"stage{stage}"] = nn.Sequential(*blocks)
        return net(**layers, pool=nn.AdaptiveAvgPool2d(1), **dense([64, classes]))

    return make


def vgg16(shape, classes):
    """Simonyan and Zisserman 2015, column D of table 1, batch norm behind each convolution."""
    layers, channels, number = {}, shape[0], 0
    column = [64, 64, "M", 128, 128, "M", 256, 256, 256, "M", 512, 512, 512, "M", 512, 512, 512, "M"]
    for i, entry in enumerate(column):
        if entry == "M":
            layers[f"pool{i}"] = nn.MaxPool2d(2)
            continue
        number += 1
        layers[f"conv{number}"] = nn.Conv2d(channels, entry, 3, padding=1, bias=False)
        layers[f"norm{number}"] = nn.BatchNorm2d(entry)
        layers[f"relu{number}"] = nn.ReLU()
        channels = entry
    return net(**layers, **dense([512, 512, 512, classes]))


class Own(nn.Module):
    """The module of train_dump.cc."""

    def __init__(self, shape, classes):
        super().__init__()
        self.conv = nn.Conv2d(shape[0], 8, 3)
        self.norm = nn.BatchNorm1d(8)
        self.first = self.second = nn.Linear(8, 8)
        self.out = nn.Linear(8, classes)
        self.scale = nn.Parameter(torch.zeros(8), requires_grad=False)
        self.register_buffer("seen", torch.zeros((), dtype=torch.long))

    def forward(self, images):
        x = self.norm(self.conv(images).relu().amax((2, 3))) * self.scale
        return self.out(self.second(self.first(x).relu()).relu())


MODELS = {
    "softmax": (softmax, (1, 8, 8), 10, 650),
    "mlp_small": (mlp_small, (1, 8, 8), 10, 2410),
    "mlp": (mlp, (1, 28, 28), 10, 109386),
    "lenet": (lenet, (1, 28, 28), 10, 61706),
    "cnn": (cnn, (1, 28, 28), 10, 105866),
    "alexnet_small": (alexnet_small, (3, 32, 32), 10, 145578),
    "resnet20": (resnet(20), (3, 32, 32), 10, 269722),
    "resnet50": (resnet(50), (3, 32, 32), 100, 761652),
    "resnet110": (resnet(110), (3, 32, 32), 100, 1733812),
    "vgg16": (vgg16, (3, 32, 32), 10, 15249354),
}


def scattered(twin):
    """Random weights that keep the signal's size, and biases and norms that are not 0 and 1."""
    generator = torch.Generator().manual_seed(7)
    for parameter in twin.parameters():
        noise = torch.randn(parameter.shape, generator=generator)
        if parameter.dim() > 1:
            parameter.data = noise * (2 / parameter[0].numel()) ** 0.5
        else:
            parameter.data = 0.2 * noise + (1 if is_scale(twin, parameter) else 0)


def is_scale(twin, parameter):
    norms = (m for m in twin.modules() if isinstance(m, nn.BatchNorm2d))
    return any(parameter is norm.weight for norm in norms)


def run(folder, name, shape, classes, images, steps=1, lr=1):
    """What train_dump makes of these images: its output, the logits in either mode, the model."""
    images.numpy().tofile(folder / "images.f32")
    words = [str(word) for word in (PROGRAM, folder, steps, lr, *shape, classes, name)]
    done = subprocess.run(words, capture_output=True, text=True, timeout=300)
    if done.returncode != 0:
        return done.stderr, None, None, None
    logits = [
        torch.from_numpy(np.fromfile(folder / file, np.float32)).view(len(images), classes)
        for file in ("training.f32", "evaluation.f32")
    ]  # fmt: skip
    return done.stdout, *logits, load_file(folder / "final.safetensors")


def assert_near(have, want, tolerance, what=""):
    """Within the tolerance, measured by the largest value where that is above 1."""
    assert have.shape == want.shape and have.dtype == want.dtype, what
    largest = max(1.0, want.abs().max().item())
    assert (have - want).abs().max().item() <= tolerance * largest, what


@pytest.mark.parametrize("name", MODELS)
def test_equals_pytorch(name, tmp_path):
    """One step of training, from weights that PyTorch saved to a model that it loads."""
    make, shape, classes, count = MODELS[name]
    torch.manual_seed(3)
    torch.set_num_threads(1)
    twin = make(shape, classes)
    scattered(twin)
    save_file(twin.state_dict(), tmp_path / "given.safetensors")
    images = torch.randn(IMAGES, *shape)
    _, training, evaluation, saved = run(tmp_path, name, shape, classes, images)

    assert sum(parameter.numel() for parameter in twin.parameters()) == count
    twin.to(memory_format=torch.channels_last)
    images = images.to(memory_format=torch.channels_last)
    logits = twin.train()(images)
    F.cross_entropy(logits, torch.arange(IMAGES) % classes).backward()
    torch.optim.SGD(twin.parameters(), lr=1).step()
    assert_near(training, logits.detach(), 1e-5)
    state = twin.state_dict()
    assert saved.keys() == state.keys()
    for key, tensor in saved.items():
        assert_near(tensor, state[key], 1e-5, key)
    twin.load_state_dict(saved)
    with torch.no_grad():
        assert_near(evaluation, twin.eval()(images), 1e-5)


def test_a_model_of_ones_own_is_loaded_as_it_was_measured(tmp_path):
    """Frozen, tied and integer tensors, dropout and batch norm, after 200 steps."""
    torch.manual_seed(3)
    images = torch.randn(40, 2, 6, 6)
    accuracy, _, evaluation, saved = run(tmp_path, "own", (2, 6, 6), 4, images, 200, 0.1)
    twin = Own((2, 6, 6), 4)
    twin.load_state_dict(saved)
    assert torch.equal(twin.scale, torch.full((8,), 1.1))
    assert twin.seen == 40 * 200 and twin.norm.num_batches_tracked == 200
    assert torch.equal(saved["first.weight"], saved["second.weight"])
    with torch.no_grad():
        logits = twin.eval()(images)
    assert_near(evaluation, logits, 1e-5)
    right = (logits.argmax(1) == torch.arange(40) % 4).double().mean().item()
    assert float(accuracy) == pytest.approx(right, abs=1e-4) and right > 0.6


def test_a_batch_that_libtorch_refuses_is_an_error_with_its_reason(tmp_path):
    """Batch norm has no variance of one sample."""
    error = run(tmp_path, "own", (2, 6, 6), 4, torch.randn(1, 2, 6, 6))[0]
    assert "computing a gradient: Expected more than 1 value per channel" in error


if __name__ == "__main__":
    raise SystemExit(pytest.main([__file__, "-q"]))
