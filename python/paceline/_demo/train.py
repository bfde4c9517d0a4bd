"""`paceline demo --pytorch` trains this script four times: a small network learns Fashion-MNIST, or generated data.

The script copies its model now and then. After the training it measures the accuracy of each copy, and
writes the seconds and the accuracies to a JSON file. So the measurements do not slow the training.
"""

import argparse
import copy
import gzip
import json
import os
import pathlib
import signal
import time

import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import paceline

parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("--data", type=pathlib.Path, help="the folder of Fashion-MNIST (default: generated data)")
parser.add_argument("--epochs", type=int, default=1)
parser.add_argument("--images", type=int, default=60_000, help="the number of training images")
parser.add_argument("--curve", type=pathlib.Path, default="curve.json")
parser.add_argument("--faults", action="store_true", help="workers 1 and 3 stall now and then, and worker 2 is killed")
args = parser.parse_args()


def read(name: str, header_bytes: int) -> torch.Tensor:
    with gzip.open(args.data / name) as file:
        return torch.frombuffer(bytearray(file.read()[header_bytes:]), dtype=torch.uint8)


def load(part: str, count: int) -> tuple[torch.Tensor, torch.Tensor]:
    """Returns normalised images of Fashion-MNIST, and their labels."""
    images = read(f"{part}-images-idx3-ubyte.gz", 16).view(-1, 784)[:count].float()
    return images.div_(255).sub_(0.286).div_(0.353), read(f"{part}-labels-idx1-ubyte.gz", 8)[:count].long()


def generate(count: int, seed: int) -> tuple[torch.Tensor, torch.Tensor]:
    """Returns images and labels. Each image is the faint pattern of its class, plus noise."""
    patterns = 0.11 * torch.randn(10, 784, generator=torch.Generator().manual_seed(0))
    generator = torch.Generator().manual_seed(seed)
    labels = torch.randint(10, (count,), generator=generator)
    return torch.randn(count, 784, generator=generator).add_(patterns[labels]), labels


torch.manual_seed(1)
training_data = load("train", args.images) if args.data else generate(args.images, seed=2)
loader = DataLoader(TensorDataset(*training_data), batch_size=128, shuffle=True)
model = nn.Sequential(nn.Linear(784, 64), nn.ReLU(), nn.Linear(64, 10))
probe = copy.deepcopy(model)
optimizer = torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.9)
scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, args.epochs * len(loader))

model, optimizer, loader, scheduler = paceline.prepare(
    model, optimizer, loader, scheduler, depends_on_iteration_count=False
)


def emulate_faults(seconds: float) -> None:
    """Workers 1 and 3 stall for 2 of every 6 seconds. Worker 2 is killed after two thirds of the training."""
    if paceline.rank() in (1, 3) and 0 < seconds % 6 - paceline.rank() < 2:
        time.sleep(2)
    if paceline.rank() == 2 and paceline.steps() > args.epochs * len(loader) * 2 / 3:
        os.kill(os.getpid(), signal.SIGKILL)


copies: list[tuple[float, dict[str, torch.Tensor]]] = []
for _ in paceline.epochs(args.epochs):
    for inputs, labels in loader:
        if not copies or time.perf_counter() > copies[-1][0] + 0.2 * args.epochs:
            copies.append((time.perf_counter(), copy.deepcopy(model.state_dict())))
        if args.faults:
            emulate_faults(time.perf_counter() - copies[0][0])
        optimizer.zero_grad()
        loss = nn.functional.cross_entropy(model(inputs), labels)
        loss.backward()
        optimizer.step()
        scheduler.step()
        paceline.log({"loss": loss})
copies.append((time.perf_counter(), copy.deepcopy(model.state_dict())))

if paceline.is_main():
    inputs, labels = load("t10k", 10_000) if args.data else generate(10_000, seed=3)
    curve = []
    for seconds, weights in copies:
        probe.load_state_dict(weights)
        with torch.no_grad():
            accuracy = (probe(inputs).argmax(1) == labels).float().mean().item()
        curve.append((seconds - copies[0][0], accuracy))
    args.curve.write_text(json.dumps(curve))
    print(f"test accuracy {curve[-1][1]:.1%} after {curve[-1][0]:.0f}s")
