"""How much do workers learn under ElasticBSP if each step has only one item?

This writes the table of docs/explanation/learning.md.

A small network learns to remove noise from images. Step floors emulate the workers' speeds: every second worker is
half as fast. If a row diverges, the script repeats it with the setting that the run advises.
The script fails if a diverging run gives no advice, or if the advice does not help.
"""

import gzip
import math
import pathlib
import re
import statistics
import sys
from typing import NamedTuple

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
import live
import tasks
import torch
from torch import nn

STEPS, SEEDS, HELD_OUT = 600, (1, 2), 500
SETTINGS = [("AdamW", 0.001), ("SGD", 0.02), ("SGD", 0.1)]  # SGD has a momentum of 0.9.
FLOORS_MS = [(20, 40), (60, 120) * 4]
DIVERGED_LOSS = 0.9  # A model that predicts no noise at all has a loss of 1.
KEY = "optimizer.clip_spikes"
ABOUT_DIVERGENCE = re.compile(rf"^.*(?:diverg|{KEY}).*$", re.MULTILINE)
ADVICE = re.compile(rf"{KEY}\D{{1,20}}(\d+(?:\.\d+)?)")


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


class Outcome(NamedTuple):
    loss: float  # NaN if the run stopped because it diverged.
    messages: list[str]  # The run's lines about divergence.

    @property
    def has_diverged(self) -> bool:
        return not self.loss < DIVERGED_LOSS


def run(name: str, rate: float, floors: tuple[int, ...], seed: int, *settings: str) -> Outcome:
    options = ["--sync", "elastic_bsp", "--step-floor-ms", ",".join(map(str, floors)), *settings]
    machine = live.Machine(options=options, workers=len(floors))
    try:
        (report,) = live.train([live.Run([__file__, name, rate, seed], [machine])])
    except live.RunFailed as failure:
        if messages := ABOUT_DIVERGENCE.findall(failure.output):
            return Outcome(math.nan, messages)
        raise
    return Outcome(report["loss"], ABOUT_DIVERGENCE.findall(report["output"]))


def loss_text(outcomes: list[Outcome]) -> str:
    if diverged := sum(outcome.has_diverged for outcome in outcomes):
        return f"diverges on {diverged} of {len(outcomes)} seeds"
    return f"{statistics.mean(outcome.loss for outcome in outcomes):.3f}"


def follow_advice(name: str, rate: float, floors: tuple[int, ...], diverged: list[Outcome]) -> tuple[str, list[str]]:
    """Repeats a row with the advised setting. Returns the table's entry, and what went wrong."""
    advice = [ADVICE.search("\n".join(outcome.messages)) for outcome in diverged]
    problems = [] if all(advice) else [f"a run diverged, and did not recommend {KEY}"]
    factor = next((match[1] for match in advice if match), None)
    if not factor:
        return "no advice", problems
    outcomes = [run(name, rate, floors, seed, "--set", f"{KEY}={factor}") for seed in SEEDS]
    if any(outcome.has_diverged for outcome in outcomes):
        problems.append(f"a run also diverged with {KEY}={factor}")
    return f"{loss_text(outcomes)} (factor {factor})", problems


def loss_alone(name: str, rate: float, steps: int) -> str:
    return f"{statistics.mean(train(name, rate, seed, steps) for seed in SEEDS):.3f}"


def main() -> None:
    rows, problems = [], []
    for name, rate in SETTINGS:
        alone = loss_alone(name, rate, STEPS)
        for floors in FLOORS_MS:
            label = f"{name}, {rate}, {len(floors)} workers"
            outcomes = [run(name, rate, floors, seed) for seed in SEEDS]
            for seed, outcome in zip(SEEDS, outcomes):
                print(f"{label}, seed {seed}: loss {outcome.loss:.3f}", *outcome.messages, sep="\n  ", flush=True)
            with_advice = ""
            if diverged := [outcome for outcome in outcomes if outcome.has_diverged]:
                with_advice, found = follow_advice(name, rate, floors, diverged)
                problems += [f"{label}: {problem}." for problem in found]
            meanwhile = loss_alone(name, rate, round(STEPS / sum(floors[0] / floor for floor in floors)))
            rows.append([f"{name}, {rate}", len(floors), alone, meanwhile, loss_text(outcomes), with_advice])
            print(*rows[-1], sep=" | ", flush=True)
    head = [
        "optimizer and learning rate",
        "workers",
        "alone, all steps",
        "alone, the first worker's share of the steps",
        "`elastic_bsp`",
        f"again with the advised `{KEY}`",
    ]
    live.publish("docs/explanation/learning.md", "whole batches", live.table(head, rows))
    if problems:
        sys.exit("\n".join(problems))


if __name__ == "__main__":
    work(*sys.argv[1:]) if sys.argv[1:] else main()
