#!/usr/bin/env python3
"""How much CPU time does a gradient of a dense model cost, in the Eigen worker and in PyTorch?

Both sides use one thread, and compute the forward and the backward pass of the same model and batch size. They take
turns, so other load slows both alike. The table has the medians.

    cmake --build --preset release --target dense_gradient
    bench/system/dense_gradient.py                                    a few seconds
    bench/system/dense_gradient.py --hidden 128,64 --features 784
"""

import argparse
import itertools
import pathlib
import statistics
import subprocess
import sys
import time

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
import live
import torch

_TURNS = 20
_GRADIENTS_PER_TURN = 5


def pytorch_timer(args, batch):
    """Returns a function that computes a gradient and returns its CPU seconds."""
    widths = [args.features, *map(int, args.hidden.split(",")), args.classes]
    layers = []
    for inputs, outputs in itertools.pairwise(widths):
        layers += [torch.nn.Linear(inputs, outputs), torch.nn.ReLU(inplace=True)]
    model = torch.nn.Sequential(*layers[:-1])
    features, labels = torch.randn(batch, args.features), torch.randint(args.classes, [batch])

    def time_gradient():
        began = time.process_time()
        model.zero_grad()
        torch.nn.functional.cross_entropy(model(features), labels).backward()
        return time.process_time() - began

    return time_gradient


def measure(args, batch):
    """Returns the milliseconds of the Eigen worker and of PyTorch."""
    program = live.PACELINE.with_name("dense_gradient")
    command = [program, f"mlp:{args.hidden}", str(args.features), str(args.classes), str(batch)]
    time_pytorch = pytorch_timer(args, batch)
    ours, theirs = [], []
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as worker:
        for _ in range(_TURNS):
            print("\n" * _GRADIENTS_PER_TURN, end="", file=worker.stdin, flush=True)
            ours += [float(worker.stdout.readline()) for _ in range(_GRADIENTS_PER_TURN)]
            theirs += [time_pytorch() for _ in range(_GRADIENTS_PER_TURN)]
    return 1000 * statistics.median(ours), 1000 * statistics.median(theirs)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--hidden", default="1024,1024", help="widths of the hidden layers")
    parser.add_argument("--features", type=int, default=100)
    parser.add_argument("--classes", type=int, default=10)
    parser.add_argument("--batches", type=int, nargs="+", default=[32, 64, 256])
    args = parser.parse_args()
    torch.set_num_threads(1)
    rows = []
    for batch in args.batches:
        ours, theirs = measure(args, batch)
        rows.append([batch, ours, theirs, ours / theirs])
    print(live.table(["batch", "Eigen worker, ms", "PyTorch, ms", "ratio"], rows))


if __name__ == "__main__":
    main()
