"""A training whose gradients have the same bits in each run. It ends early if the test creates the file `enough`."""

import argparse
import os
import pathlib

import torch
from common import BATCH, DEVICE, cross_entropy, save_result, weights_of
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import paceline

STEPS_PER_EPOCH = 6
FEATURES, CLASSES = 101, 7  # With such sizes, the tensors end inside the blocks of the kernels.

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--epochs", type=int, default=4)
parser.add_argument("--width", type=int, default=1001)
parser.add_argument("--optimizer", choices=["adamw", "sgd"], default="adamw")
arguments = parser.parse_args()

os.environ["CUBLAS_WORKSPACE_CONFIG"] = ":4096:8"
torch.use_deterministic_algorithms(True)
torch.manual_seed(0)
features = torch.randn(STEPS_PER_EPOCH * BATCH, FEATURES)
loader = DataLoader(TensorDataset(features, features[:, :CLASSES].argmax(1)), BATCH)
width = arguments.width
layers = [nn.Linear(FEATURES, width), nn.Tanh(), nn.Linear(width, width), nn.Tanh(), nn.Linear(width, CLASSES)]
model = nn.Sequential(*layers).to(DEVICE)
first_weights = weights_of(model)
if arguments.optimizer == "adamw":
    optimizer = torch.optim.AdamW(model.parameters(), lr=3e-4)
else:
    optimizer = torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.9, weight_decay=1e-4)
paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)

epochs = 0
for _ in paceline.epochs(arguments.epochs):
    for inputs, labels in loader:
        optimizer.zero_grad()
        cross_entropy(model(inputs.to(DEVICE)), labels.to(DEVICE)).backward()
        nn.utils.clip_grad_norm_(model.parameters(), 1.0)
        optimizer.step()
    epochs += 1
    if paceline.is_main() and pathlib.Path("enough").exists():
        break
save_result(weights_of(model) - first_weights, epochs=epochs)
