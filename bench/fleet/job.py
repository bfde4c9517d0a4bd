"""The benchmark's PyTorch job: a small transformer learns to predict the bytes of Python's manual.

measure.py starts it on each host. Every tool trains the same model on the same global batches.
"""

import argparse
import ctypes
import datetime
import json
import os
import pathlib
import time
from pydoc_data.topics import topics

import rival_settings
import rivals
import torch
from device import PacedDevice
from rows import BATCH, Cell
from torch import distributed, nn
from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import fp16_compress_hook
from torch.distributed.algorithms.ddp_comm_hooks.powerSGD_hook import PowerSGDState, powerSGD_hook
from torch.utils.data import DataLoader, TensorDataset

VOCABULARY = 128
HELD_OUT, STRICT_HELD_OUT = 96, 1200  # Sequences.
CHECKPOINT_STEPS = 10  # Steps between two checkpoints under torchrun.
TORCHRUN_TIMEOUT = datetime.timedelta(seconds=10)  # Twice the stall. Gloo's default is 30 minutes.
M_TRIM_THRESHOLD, M_MMAP_MAX = -1, -4  # From malloc.h.


class Transformer(nn.Module):
    def __init__(self, width: int, context: int, layers: int) -> None:
        super().__init__()
        self.tokens = nn.Embedding(VOCABULARY, width)
        self.positions = nn.Parameter(torch.zeros(context, width))
        self.layers = nn.ModuleList(
            nn.TransformerEncoderLayer(width, 4, 4 * width, dropout=0, batch_first=True, norm_first=True)
            for _ in range(layers)
        )
        self.head = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, VOCABULARY))

    def forward(self, tokens: torch.Tensor) -> torch.Tensor:
        mask = nn.Transformer.generate_square_subsequent_mask(tokens.shape[1])
        hidden = self.tokens(tokens) + self.positions
        for layer in self.layers:
            hidden = layer(hidden, mask, is_causal=True)
        return self.head(hidden)


def loss_of(model: nn.Module, text: torch.Tensor) -> torch.Tensor:
    return nn.functional.cross_entropy(model(text[:, :-1]).flatten(0, 1), text[:, 1:].flatten())


def load_texts(cell: Cell) -> tuple[torch.Tensor, torch.Tensor]:
    """Returns random held-out sequences of the manual, and other sequences for all training steps.

    Both have the shape (sequences, context + 1). Repeated paragraphs are removed, so that held-out text is unseen.
    """
    paragraphs = (" ".join(paragraph.split()) for topic in topics.values() for paragraph in topic.split("\n\n"))
    manual = " ".join(dict.fromkeys(paragraphs)).encode("ascii", "replace")
    texts = torch.tensor(list(manual)).unfold(0, cell.context + 1, cell.context + 1)
    texts = texts[torch.randperm(len(texts))]
    count = STRICT_HELD_OUT if cell.has_strict_holdout else HELD_OUT
    held_out, training = texts[:count], texts[count:][: cell.steps * BATCH]
    if len(training) < cell.steps * BATCH:
        raise ValueError(f"Python's manual has text for {len(training) // BATCH} steps, not for {cell.steps}")
    if cell.has_strict_holdout:  # The manual also repeats sentences in different paragraphs.
        held_out = held_out[[manual.find(text) == manual.rfind(text) for text in map(bytes, held_out.tolist())]]
    return held_out, training


def keep_freed_memory() -> None:
    """The allocator of a GPU does that too. Fresh pages make timings noisy."""
    ctypes.CDLL(None).mallopt(M_TRIM_THRESHOLD, 2**31 - 1)
    ctypes.CDLL(None).mallopt(M_MMAP_MAX, 0)


def wait_for_start(args: argparse.Namespace) -> float:
    """Returns the time at which all hosts began. No host's imports compete with another host's steps."""
    (args.folder / f"ready-{args.host}").touch()
    while not (args.folder / "start").exists():
        time.sleep(0.01)  # Only the file signals the start. measure.py kills this process after its timeout.
    return float((args.folder / "start").read_text())


def part_of(texts: torch.Tensor, shares: list[int], rank: int) -> DataLoader:
    """Returns a loader of one rank's share of each global batch."""
    part = texts.unflatten(0, (-1, sum(shares))).split(shares, dim=1)[rank]
    return DataLoader(TensorDataset(part.flatten(0, 1)), shares[rank])


def with_ddp(model: nn.Module, power_sgd_rank: int | None, fp16: bool, **options: bool) -> nn.Module:
    if not power_sgd_rank:
        model = nn.parallel.DistributedDataParallel(model, **options)
        if fp16:
            model.register_comm_hook(None, fp16_compress_hook)
        return model
    # The hook starts collectives in Gloo's threads. With several buckets, their order could differ between the hosts.
    model = nn.parallel.DistributedDataParallel(model, bucket_cap_mb=1000, **options)
    model.register_comm_hook(PowerSGDState(None, power_sgd_rank, start_powerSGD_iter=2), powerSGD_hook)
    return model


def parse_arguments() -> argparse.Namespace:
    """The settings of a host come from the environment, because all hosts of Paceline run the same command."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--shares", type=int, nargs="+", help="each rank's samples of a batch (default: equal shares)")
    parser.add_argument("--power-sgd-rank", type=int, help="DDP compresses its gradients to this rank")
    parser.add_argument("--fp16", action="store_true", help="DDP sends 16-bit gradients")
    rivals.add_options(parser)
    host = argparse.Namespace(
        folder=pathlib.Path(os.environ["BENCH_FOLDER"]),
        host=int(os.environ["BENCH_HOST"]),
        seed=int(os.environ["BENCH_SEED"]),
        cell=Cell(**json.loads(os.environ["BENCH_CELL"])),
    )
    return parser.parse_args(namespace=host)


def main() -> None:
    args = parse_arguments()
    cell = args.cell
    keep_freed_memory()
    torch.manual_seed(args.seed)
    held_out, training = load_texts(cell)
    model = network = Transformer(cell.width, cell.context, cell.layers)
    optimizer = torch.optim.AdamW(model.parameters())
    scheduler = torch.optim.lr_scheduler.OneCycleLR(
        optimizer, args.lr or cell.lr, cell.steps, pct_start=0.1, cycle_momentum=False
    )

    saved = {"model": network, "optimizer": optimizer, "scheduler": scheduler}
    checkpoint = args.folder / "checkpoint.pt"
    uses_ddp = cell.tool in ("ddp", "torchrun")
    uses_local_steps = cell.tool in rival_settings.NAMES
    rank, world_size = 0, 1
    if uses_ddp or uses_local_steps:
        distributed.init_process_group("gloo", timeout=TORCHRUN_TIMEOUT if cell.tool == "torchrun" else None)
        rank, world_size = distributed.get_rank(), distributed.get_world_size()
    if checkpoint.exists():
        for name, state in torch.load(checkpoint).items():
            saved[name].load_state_dict(state)
    first_step = scheduler.last_epoch
    shares = args.shares or [BATCH // world_size] * world_size
    loader = part_of(training[first_step * BATCH :], shares, rank)
    weight = shares[rank] * world_size / BATCH  # DDP's mean gives each rank the same weight, whatever its share.
    if cell.tool == "paceline run":
        import paceline
    if uses_local_steps:
        _rival = rivals.attach(cell.tool, network, optimizer, args)

    start = wait_for_start(args)
    device = PacedDevice(cell, args.host, start)
    if cell.batch_ms:
        device.attach(network.layers)
    if uses_ddp:
        model = with_ddp(model, args.power_sgd_rank, args.fp16)
    elif cell.tool == "paceline run":
        model, optimizer, loader = paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
    for (text,) in loader:
        optimizer.zero_grad()
        (loss_of(model, text) * weight).backward()
        optimizer.step()
        scheduler.step()
        if cell.tool == "torchrun" and rank == 0 and scheduler.last_epoch % CHECKPOINT_STEPS == 0:
            torch.save({name: part.state_dict() for name, part in saved.items()}, checkpoint.with_suffix(".new"))
            checkpoint.with_suffix(".new").replace(checkpoint)
    seconds = time.monotonic() - start
    device.detach()

    if args.host == 0:
        with torch.no_grad():
            result = {"seconds": seconds, "loss": loss_of(network, held_out).item()}
        if cell.tool == "torchrun":
            result |= {"resumed_at_step": first_step, "hosts_at_end": world_size}
        (args.folder / "result.json").write_text(json.dumps(result))
    if uses_ddp or uses_local_steps:
        distributed.barrier()
        os._exit(0)  # Destroying Gloo's process group sometimes hangs.


if __name__ == "__main__":
    main()
