"""How much do workers learn under ElasticBSP if each step has only one item?

This writes the table of docs/explanation/learning.md.

A small network learns to remove noise from images. Step floors emulate the workers' speeds: every second worker is
half as fast. The script fails if a run diverges.
"""

import gzip
import pathlib
import statistics
import sys

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
import live
import tasks
import torch
from torch import nn

STEPS, SEEDS, HELD_OUT = 600, (1, 2), 500
SETTINGS = [("AdamW", 0.001), ("SGD", 0.02), ("SGD", 0.1)]  # SGD has a momentum of 0.9.
FLOORS_MS = [(20, 40), (60, 120) * 4]
DIVERGED_LOSS = 0.9  # A model that predicts no noise at all has a loss of 1.


def load_images(count: int) -> torch.Tensor:
    with gzip.open(tasks.FASHION / "train-images-idx3-ubyte.gz") as file:
        file.seek(16)  # The size of the header.
        pixels = torch.frombuffer(bytearray(file.read(count * 28 * 28)), dtype=torch.uint8)
    return pixels.view(count, 1, 28, 28) / 128 - 1


def train(name: str, rate: float, seed: int, steps: int = STEPS, prepare=lambda *_, **__: None) -> float:
    """Returns the held-out loss."""
    torch.manual_seed(seed)
    images = nn.functional.avg_pool2d(load_images(HELD_OUT + steps), 2)
    model = nn.Sequential(
        nn.Conv2d(1, 16, 3, padding=1),
        nn.SiLU(),
        nn.Conv2d(16, 16, 3, padding=1),
        nn.SiLU(),
        nn.Conv2d(16, 1, 3, padding=1),
    )
    optimizer = getattr(torch.optim, name)(model.parameters(), rate, **({"momentum": 0.9} if name == "SGD" else {}))
    scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, steps)
    loader = torch.utils.data.DataLoader(images[HELD_OUT:], shuffle=True)

    def loss_of(clean: torch.Tensor) -> torch.Tensor:
        noise = torch.randn_like(clean)
        return nn.functional.mse_loss(model(0.8 * clean + 0.6 * noise), noise)

    prepare(model, optimizer, loader, scheduler, depends_on_iteration_count=False)
    live.wait_for_all()
    for image in loader:
        optimizer.zero_grad()
        loss_of(image).backward()
        optimizer.step()
        scheduler.step()
    torch.manual_seed(0)
    return loss_of(images[:HELD_OUT]).item()


def work(name: str, rate: str, seed: str) -> None:
    import paceline

    loss = train(name, float(rate), int(seed), prepare=paceline.prepare)
    if paceline.is_main():
        live.report(loss=loss)


def run(name: str, rate: float, floors: tuple[int, ...], seed: int) -> float:
    """Returns the held-out loss."""
    options = ["--sync", "elastic_bsp", "--step-floor-ms", ",".join(map(str, floors))]
    machine = live.Machine(options=options, workers=len(floors))
    (report,) = live.train([live.Run([__file__, name, rate, seed], [machine])])
    return report["loss"]


def loss_alone(name: str, rate: float, steps: int) -> str:
    return f"{statistics.mean(train(name, rate, seed, steps) for seed in SEEDS):.3f}"


def main() -> None:
    rows, problems = [], []
    for name, rate in SETTINGS:
        alone = loss_alone(name, rate, STEPS)
        for floors in FLOORS_MS:
            losses = [run(name, rate, floors, seed) for seed in SEEDS]
            if not all(loss < DIVERGED_LOSS for loss in losses):
                problems.append(f"{name}, {rate}, {len(floors)} workers: a run has diverged.")
            meanwhile = loss_alone(name, rate, round(STEPS / sum(floors[0] / floor for floor in floors)))
            rows.append([f"{name}, {rate}", len(floors), alone, meanwhile, f"{statistics.mean(losses):.3f}"])
            print(*rows[-1], sep=" | ", flush=True)
    head = [
        "optimizer and learning rate",
        "workers",
        "alone, all steps",
        "alone, the first worker's share of the steps",
        "`elastic_bsp`",
    ]
    live.publish("docs/explanation/learning.md", "whole batches", live.table(head, rows))
    if problems:
        sys.exit("\n".join(problems))


if __name__ == "__main__":
    work(*sys.argv[1:]) if sys.argv[1:] else main()
