"""A recommender with two sparse tables of 128 MB each learns synthetic ratings.

measure.py starts it on each host. Every tool trains the same model on the same global batches.
"""

import json
import os
import time

import torch
from device import PacedDevice
from job import keep_freed_memory, parse_arguments, part_of, wait_for_start, with_ddp
from rows import RECOMMENDER_BATCH
from torch import distributed, nn

TABLE_ROWS = 1_000_000
TRUE_RANK, NOISE = 4, 0.3  # Rank of the hidden matrix of ratings, and standard deviation of a rating's noise.
HELD_OUT = 50_000  # Ratings.


class Recommender(nn.Module):
    def __init__(self, width: int) -> None:
        super().__init__()
        self.users, self.items = (
            nn.Embedding.from_pretrained(torch.empty(TABLE_ROWS, width).normal_(std=0.05), freeze=False, sparse=True)
            for _ in range(2)
        )
        self.head = nn.Sequential(nn.Linear(2 * width, 64), nn.ReLU(), nn.Linear(64, 1))

    def forward(self, users: torch.Tensor, items: torch.Tensor) -> torch.Tensor:
        user, item = self.users(users), self.items(items)
        return 3 + (user * item).sum(1) + self.head(torch.cat([user, item], 1)).squeeze(1)


def loss_of(model: nn.Module, ratings: torch.Tensor) -> torch.Tensor:
    users, items, stars = ratings.unbind(1)
    return nn.functional.mse_loss(model(users, items), stars.float())


def make_ratings(steps: int) -> tuple[torch.Tensor, torch.Tensor]:
    """Returns the held-out ratings, and those of all training steps. A rating has a user, an item and 1 to 5 stars."""
    factors = torch.randn(2, TABLE_ROWS, TRUE_RANK)
    by_popularity = torch.randperm(TABLE_ROWS)  # The popular rows lie all over a table.

    def draw(count: int) -> torch.Tensor:
        # The ids follow Zipf's law: the 1,000 most popular ones occur in half of the ratings.
        users, items = by_popularity[(TABLE_ROWS ** torch.rand(2, count)).long() - 1]
        affinity = (factors[0, users] * factors[1, items]).sum(1) / TRUE_RANK**0.5
        stars = (3 + affinity + NOISE * torch.randn(count)).round().clamp(1, 5)
        return torch.stack([users, items, stars.long()], 1)

    # A shorter run gets the same held-out ratings, and the same first batches.
    return draw(HELD_OUT), torch.cat([draw(RECOMMENDER_BATCH) for _ in range(steps)])


def main() -> None:
    args = parse_arguments()
    cell = args.cell
    keep_freed_memory()
    torch.manual_seed(args.seed)
    model = network = Recommender(cell.width)
    optimizer = torch.optim.Adagrad(model.parameters(), cell.lr)
    held_out, training = make_ratings(cell.steps)

    rank, world_size = 0, 1
    if cell.tool == "ddp":
        distributed.init_process_group("gloo")
        rank, world_size = distributed.get_rank(), distributed.get_world_size()
    shares = args.shares or [RECOMMENDER_BATCH // world_size] * world_size
    loader = part_of(training, shares, rank)
    weight = shares[rank] * world_size / RECOMMENDER_BATCH  # DDP's mean gives each rank the same weight.
    if cell.tool == "paceline run":
        import paceline

    start = wait_for_start(args)
    device = PacedDevice(cell, args.host, start, RECOMMENDER_BATCH)
    if cell.batch_ms:
        device.attach(network.head[::2])
    if cell.tool == "ddp":
        model = with_ddp(model, args.power_sgd_rank, args.fp16)
    elif cell.tool == "paceline run":
        model, optimizer, loader = paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
    for iteration, (ratings,) in enumerate(loader):
        step = paceline.steps() if cell.tool == "paceline run" else iteration
        (args.folder / f"quarter-{4 * step // cell.steps}").touch()  # measure.py then reads the links' counters.
        optimizer.zero_grad()
        (loss_of(model, ratings) * weight).backward()
        optimizer.step()
    seconds = time.monotonic() - start
    device.detach()

    if args.host == 0:
        with torch.no_grad():
            result = {"seconds": seconds, "loss": loss_of(network, held_out).item()}
        (args.folder / "result.json").write_text(json.dumps(result))
    if cell.tool == "ddp":
        distributed.barrier()
        os._exit(0)  # Destroying Gloo's process group sometimes hangs.


if __name__ == "__main__":
    main()
