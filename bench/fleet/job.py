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

import torch
from torch import distributed, nn
from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import fp16_compress_hook
from torch.utils.data import DataLoader, TensorDataset

BATCH = 24  # DDP can divide it among 2, 3 or 4 hosts.
CONTEXT, WIDTH, LAYERS, VOCABULARY = 64, 128, 4, 128
HELD_OUT = 96
CHECKPOINT_STEPS = 10  # Steps between two checkpoints under torchrun.
TORCHRUN_TIMEOUT = datetime.timedelta(seconds=10)  # Twice the stall. Gloo's default is 30 minutes.
M_TRIM_THRESHOLD, M_MMAP_MAX = -1, -4  # From malloc.h.


class Transformer(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.tokens = nn.Embedding(VOCABULARY, WIDTH)
        self.positions = nn.Parameter(torch.zeros(CONTEXT, WIDTH))
        self.layers = nn.ModuleList(
            nn.TransformerEncoderLayer(WIDTH, 4, 4 * WIDTH, dropout=0, batch_first=True, norm_first=True)
            for _ in range(LAYERS)
        )
        self.head = nn.Sequential(nn.LayerNorm(WIDTH), nn.Linear(WIDTH, VOCABULARY))

    def forward(self, tokens: torch.Tensor) -> torch.Tensor:
        mask = nn.Transformer.generate_square_subsequent_mask(CONTEXT)
        hidden = self.tokens(tokens) + self.positions
        for layer in self.layers:
            hidden = layer(hidden, mask, is_causal=True)
        return self.head(hidden)


def loss_of(model: nn.Module, text: torch.Tensor) -> torch.Tensor:
    return nn.functional.cross_entropy(model(text[:, :-1]).flatten(0, 1), text[:, 1:].flatten())


def load_texts() -> torch.Tensor:
    """Returns shuffled pieces of the manual. Repeated paragraphs are removed, so that held-out text is unseen."""
    paragraphs = (" ".join(paragraph.split()) for topic in topics.values() for paragraph in topic.split("\n\n"))
    manual = " ".join(dict.fromkeys(paragraphs)).encode("ascii", "replace")
    texts = torch.tensor(list(manual)).unfold(0, CONTEXT + 1, CONTEXT + 1)
    return texts[torch.randperm(len(texts))]


def wait_for_start(args: argparse.Namespace) -> float:
    """Returns the time at which all hosts began. No host's imports compete with another host's steps."""
    (args.folder / f"ready-{args.host}").touch()
    while not (args.folder / "start").exists():
        time.sleep(0.01)  # Only the file signals the start. measure.py kills this process after its timeout.
    return float((args.folder / "start").read_text())


def slow_down(folder: pathlib.Path, slowdown: float) -> None:
    if error := ctypes.CDLL(str(folder / "throttle.so")).throttle(ctypes.c_double(slowdown)):
        raise OSError(error, "cannot slow down the host")


def parse_arguments() -> argparse.Namespace:
    """The settings of a host come from the environment, because all hosts of Paceline run the same command."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tool")
    parser.add_argument("steps", type=int)
    parser.add_argument("--fp16", action="store_true", help="DDP sends 16-bit gradients")
    host = argparse.Namespace(
        folder=pathlib.Path(os.environ["BENCH_FOLDER"]),
        host=int(os.environ["BENCH_HOST"]),
        slowdown=float(os.environ["BENCH_SLOWDOWN"]),
    )
    return parser.parse_args(namespace=host)


def main() -> None:
    args = parse_arguments()
    # The allocator keeps freed memory, as that of a GPU does. Fresh pages make timings noisy.
    ctypes.CDLL(None).mallopt(M_TRIM_THRESHOLD, 2**31 - 1)
    ctypes.CDLL(None).mallopt(M_MMAP_MAX, 0)
    torch.manual_seed(1)
    texts = load_texts()
    held_out, training = texts[:HELD_OUT], texts[HELD_OUT:][: args.steps * BATCH]
    model = network = Transformer()
    optimizer = torch.optim.AdamW(model.parameters())
    scheduler = torch.optim.lr_scheduler.OneCycleLR(optimizer, 3e-3, args.steps, pct_start=0.1, cycle_momentum=False)

    saved = {"model": network, "optimizer": optimizer, "scheduler": scheduler}
    checkpoint = args.folder / "checkpoint.pt"
    uses_ddp = args.tool in ("ddp", "torchrun")
    rank, world_size = 0, 1
    if uses_ddp:
        distributed.init_process_group("gloo", timeout=TORCHRUN_TIMEOUT if args.tool == "torchrun" else None)
        rank, world_size = distributed.get_rank(), distributed.get_world_size()
    if checkpoint.exists():
        for name, state in torch.load(checkpoint).items():
            saved[name].load_state_dict(state)
    first_step = scheduler.last_epoch
    loader = DataLoader(TensorDataset(training[first_step * BATCH :][rank::world_size]), BATCH // world_size)
    if args.tool == "paceline run":
        import paceline

    start = wait_for_start(args)
    slow_down(args.folder, args.slowdown)
    if uses_ddp:
        model = nn.parallel.DistributedDataParallel(model)
        if args.fp16:
            model.register_comm_hook(None, fp16_compress_hook)
    elif args.tool == "paceline run":
        model, optimizer, loader = paceline.prepare(model, optimizer, loader)
    for (text,) in loader:
        optimizer.zero_grad()
        loss_of(model, text).backward()
        optimizer.step()
        scheduler.step()
        if args.tool == "torchrun" and rank == 0 and scheduler.last_epoch % CHECKPOINT_STEPS == 0:
            torch.save({name: part.state_dict() for name, part in saved.items()}, checkpoint.with_suffix(".new"))
            checkpoint.with_suffix(".new").replace(checkpoint)
    seconds = time.monotonic() - start
    slow_down(args.folder, 1)

    if args.host == 0:
        with torch.no_grad():
            result = {"seconds": seconds, "loss": loss_of(network, held_out).item()}
        if args.tool == "torchrun":
            result |= {"resumed_at_step": first_step, "hosts_at_end": world_size}
        (args.folder / "result.json").write_text(json.dumps(result))
    if uses_ddp:
        distributed.barrier()
        os._exit(0)  # Destroying Gloo's process group sometimes hangs.


if __name__ == "__main__":
    main()
