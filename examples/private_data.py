"""Two sites train one model on Fashion-MNIST. One site has only clothes, and the other one only shoes and bags.

paceline run -np 1 --sync bsp examples/private_data.py clothes accessories

Each argument names a partition that this host holds. docs/how-to/private-data.md gives each host one of them.
"""

import gzip
import sys

import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import paceline

CLASSES = {"clothes": [0, 1, 2, 3, 4, 6], "accessories": [5, 7, 8, 9]}


def read(name, header_bytes):
    with gzip.open(f"/usr/share/datasets/fashion-mnist/{name}-ubyte.gz") as file:
        return torch.frombuffer(bytearray(file.read()), dtype=torch.uint8, offset=header_bytes)


def load(split):
    return read(f"{split}-images-idx3", 16).view(-1, 784) / 255, read(f"{split}-labels-idx1", 8).long()


def load_site(name):
    """A real site would read its own folder here."""
    images, labels = load("train")
    is_own = torch.isin(labels, torch.tensor(CLASSES[name]))
    return TensorDataset(images[is_own], labels[is_own])


device = "cuda" if torch.cuda.is_available() else "cpu"
torch.manual_seed(0)
train_set = paceline.partitioned({name: load_site(name) for name in sys.argv[1:]})
loader = DataLoader(train_set, batch_size=200, shuffle=True)
model = nn.Sequential(nn.Linear(784, 128), nn.ReLU(), nn.Linear(128, 10)).to(device)
optimizer = torch.optim.Adam(model.parameters(), lr=0.003)
model, optimizer, loader = paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)

for images, labels in loader:
    optimizer.zero_grad()
    nn.functional.cross_entropy(model(images.to(device)), labels.to(device)).backward()
    optimizer.step()

if paceline.is_main():
    images, labels = load("t10k")
    print(f"test accuracy {(model(images.to(device)).argmax(1).cpu() == labels).float().mean():.1%}")
