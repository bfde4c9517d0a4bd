"""Classifies images, with validation, a learning-rate schedule and checkpoints.

python examples/fashion_mnist.py --epochs 5
paceline run -np 4 examples/fashion_mnist.py --epochs 5
paceline run -np 2 examples/fashion_mnist.py --epochs 8 --resume fashion_mnist.pt
"""

import argparse
import gzip
import pathlib

import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import paceline

DEVICE = "cuda" if torch.cuda.is_available() else "cpu"


def read(folder, name, header):
    """Returns the bytes of one dataset file, without its header."""
    with gzip.open(folder / name) as file:
        return torch.frombuffer(bytearray(file.read()[header:]), dtype=torch.uint8)


def load(folder, part):
    images = read(folder, f"{part}-images-idx3-ubyte.gz", 16).view(-1, 784).float()
    images.div_(255).sub_(0.286).div_(0.353)  # in place, because a copy is slower than the arithmetic
    return TensorDataset(images, read(folder, f"{part}-labels-idx1-ubyte.gz", 8).long())


def accuracy(model, data):
    model.eval()
    with torch.no_grad():
        inputs, labels = data.tensors
        return (model(inputs.to(DEVICE)).argmax(1).cpu() == labels).float().mean().item()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--data", type=pathlib.Path, default="/usr/share/datasets/fashion-mnist")
    parser.add_argument("--epochs", type=int, default=5)
    parser.add_argument("--batch-size", type=int, default=32)
    parser.add_argument("--lr", type=float, default=0.05)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--resume", type=pathlib.Path, help="a checkpoint")
    args = parser.parse_args()

    torch.manual_seed(args.seed)
    torch.set_num_threads(1)
    train, test = load(args.data, "train"), load(args.data, "t10k")
    loader = DataLoader(train, batch_size=args.batch_size, shuffle=True)
    model = nn.Sequential(nn.Linear(784, 256), nn.ReLU(), nn.Linear(256, 10)).to(DEVICE)
    optimizer = torch.optim.SGD(model.parameters(), lr=args.lr, momentum=0.9)
    scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, args.epochs * len(loader))
    begin = 0
    if args.resume:
        checkpoint = torch.load(args.resume, map_location=DEVICE)
        begin = checkpoint["epoch"]
        model.load_state_dict(checkpoint["model"])
        optimizer.load_state_dict(checkpoint["optimizer"])
        for _ in range(begin * len(loader)):
            scheduler.step()

    model, optimizer, loader, scheduler = paceline.prepare(
        model, optimizer, loader, scheduler, depends_on_iteration_count=False
    )

    for epoch in paceline.epochs(begin, args.epochs):
        model.train()
        for inputs, labels in loader:
            optimizer.zero_grad()
            loss = nn.functional.cross_entropy(model(inputs.to(DEVICE)), labels.to(DEVICE))
            loss.backward()
            optimizer.step()
            scheduler.step()
            paceline.log({"loss": loss})
        if paceline.is_main():
            test_accuracy = accuracy(model, test)
            paceline.log({"test_accuracy": test_accuracy})
            print(f"epoch {epoch + 1}: test accuracy {test_accuracy:.2%}", flush=True)
        state = {"epoch": epoch + 1, "model": model.state_dict(), "optimizer": optimizer.state_dict()}
        paceline.save(state, "fashion_mnist.pt")


if __name__ == "__main__":
    main()
