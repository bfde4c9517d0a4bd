"""`make demo` trains this script four times: a small network learns Fashion-MNIST.

    python examples/demo.py
    paceline run -np 4 --step-floor-ms 100,100,100,300 examples/demo.py

The script copies its model now and then. After the training it measures the accuracy of each copy, and
writes the seconds and the accuracies to a JSON file. So the measurements do not slow the training.
"""

import argparse
import copy
import json
import os
import pathlib
import signal
import time

import torch
from fashion_mnist import accuracy, load
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import paceline

parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("--data", type=pathlib.Path, default="/usr/share/datasets/fashion-mnist")
parser.add_argument("--epochs", type=int, default=1)
parser.add_argument("--images", type=int, default=60_000, help="the number of training images")
parser.add_argument("--seed", type=int, default=1)
parser.add_argument("--curve", type=pathlib.Path, default="curve.json")
parser.add_argument("--faults", action="store_true", help="workers 1 and 3 stall now and then, and worker 2 is killed")
args = parser.parse_args()

torch.manual_seed(args.seed)
loader = DataLoader(TensorDataset(*load(args.data, "train")[:args.images]), batch_size=128, shuffle=True)
model = nn.Sequential(nn.Linear(784, 64), nn.ReLU(), nn.Linear(64, 10))
probe = copy.deepcopy(model)
optimizer = torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.9)
scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, args.epochs * len(loader))

model, optimizer, loader, scheduler = paceline.prepare(model, optimizer, loader, scheduler, depends_on_iteration_count=False)


def imitate_faults(seconds):
    """Workers 1 and 3 stall for 2 of every 6 seconds. Worker 2 is killed after two thirds of the training."""
    if paceline.rank() in (1, 3) and 0 < seconds % 6 - paceline.rank() < 2:
        time.sleep(2)
    if paceline.rank() == 2 and paceline.steps() > args.epochs * len(loader) * 2 / 3:
        os.kill(os.getpid(), signal.SIGKILL)


copies = []
for _ in paceline.epochs(args.epochs):
    for inputs, labels in loader:
        if not copies or time.perf_counter() > copies[-1][0] + 0.2 * args.epochs:
            copies.append((time.perf_counter(), copy.deepcopy(model.state_dict())))
        if args.faults:
            imitate_faults(time.perf_counter() - copies[0][0])
        optimizer.zero_grad()
        loss = nn.functional.cross_entropy(model(inputs), labels)
        loss.backward()
        optimizer.step()
        scheduler.step()
        paceline.log({"loss": loss})
copies.append((time.perf_counter(), copy.deepcopy(model.state_dict())))

if paceline.is_main():
    test, curve = load(args.data, "t10k"), []
    for seconds, weights in copies:
        probe.load_state_dict(weights)
        curve.append((seconds - copies[0][0], accuracy(probe, test)))
    args.curve.write_text(json.dumps(curve))
    print(f"{100 * curve[-1][1]:.1f} % right after {curve[-1][0]:.0f} s")
