"""The loop of a tutorial: plain_loop.py loop STEPS. One line is for Paceline.

It has random flips, batch norm and dropout. Each epoch ends with a validation and a checkpoint.
"""

import sys

import paceline
import samples
import torch
from stopwatch import HOST, Stopwatch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

EPOCHS, BATCH, HELD_OUT = 4, 128, 1000


class Flipped(TensorDataset):
    def __getitem__(self, index: int) -> tuple[torch.Tensor, torch.Tensor]:
        image, label = super().__getitem__(index)
        return image.flip(2) if torch.rand(()) < 0.5 else image, label


def make_network() -> nn.Module:
    layers = []
    for inputs, outputs, stride in ((1, 32, 1), (32, 64, 2), (64, 64, 1), (64, 64, 1), (64, 64, 2)):
        layers += [nn.Conv2d(inputs, outputs, 3, stride, 1), nn.BatchNorm2d(outputs), nn.ReLU()]
    return nn.Sequential(*layers, nn.Flatten(), nn.Dropout(0.2), nn.Linear(3136, 10))


def shard(tensors: tuple[torch.Tensor, ...]) -> list[torch.Tensor]:
    """Without DDP, each host has all samples."""
    return [tensor[HOST.number % HOST.ddp_size :: HOST.ddp_size] for tensor in tensors]


def main(steps: int) -> None:
    if steps % EPOCHS:
        sys.exit(f"The loop has {EPOCHS} epochs. Give it a multiple of {EPOCHS} steps.")
    stopwatch = Stopwatch()
    torch.manual_seed(1)
    count = steps // EPOCHS * BATCH
    sizes = [count, count // 6, HELD_OUT]  # MNIST also has one sample to validate for six to train.
    training, validation, held_out = zip(*(tensor.split(sizes) for tensor in samples.images(sum(sizes))))
    loader = DataLoader(Flipped(*shard(training)), HOST.part_of(BATCH), shuffle=True)
    validation_loader = DataLoader(TensorDataset(*shard(validation)), BATCH)
    model = make_network()
    optimizer = torch.optim.AdamW(model.parameters())
    scheduler = torch.optim.lr_scheduler.OneCycleLR(optimizer, 3e-3, steps)
    if HOST.ddp_size > 1:
        torch.distributed.init_process_group("gloo")
        model = nn.parallel.DistributedDataParallel(model, forward_sync_buffers=False)

    with stopwatch.running():
        model, optimizer, loader = paceline.prepare(model, optimizer, loader)
        for epoch in range(EPOCHS):
            model.train()
            for images, labels in loader:
                optimizer.zero_grad()
                nn.functional.cross_entropy(model(images), labels).backward()
                optimizer.step()
                scheduler.step()
                stopwatch.lap()
            model.eval()
            with torch.no_grad():
                right = sum((model(images).argmax(1) == labels).sum().item() for images, labels in validation_loader)
            print(f"epoch {epoch}: {right} right")
            torch.save(model.state_dict(), "model.pt")
    images, labels = held_out
    stopwatch.report(lambda: nn.functional.cross_entropy(model(images), labels).item())


if __name__ == "__main__":
    main(int(sys.argv[2]))
