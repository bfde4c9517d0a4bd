"""A plain training loop with one call of Paceline. A small CNN learns Fashion-MNIST for one epoch.

paceline run -np 2 examples/plain_loop.py
"""

import gzip

import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import paceline


def read(name, header_bytes):
    with gzip.open(f"/usr/share/datasets/fashion-mnist/{name}-ubyte.gz") as file:
        return torch.frombuffer(bytearray(file.read()), dtype=torch.uint8, offset=header_bytes)


device = "cuda" if torch.cuda.is_available() else "cpu"
torch.manual_seed(0)
data = TensorDataset(read("train-images-idx3", 16).view(-1, 1, 28, 28), read("train-labels-idx1", 8).long())
loader = DataLoader(data, batch_size=400, shuffle=True)
model = nn.Sequential(
    nn.Conv2d(1, 32, 5, stride=2),
    nn.ReLU(),
    nn.Conv2d(32, 64, 5),
    nn.ReLU(),
    nn.Flatten(),
    nn.Linear(64 * 8 * 8, 10),
).to(device)
optimizer = torch.optim.Adam(model.parameters(), lr=0.003)

model, optimizer, loader = paceline.prepare(model, optimizer, loader)

for images, labels in loader:
    optimizer.zero_grad()
    loss = nn.functional.cross_entropy(model(images.to(device) / 255), labels.to(device))
    loss.backward()
    optimizer.step()
