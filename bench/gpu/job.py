"""One timed training on a GPU: under plain Python, under `paceline run`, or as one rank of DDP.

    python3 bench/gpu/job.py gpt2 --steps 60
    paceline run --sync dssp bench/gpu/job.py gpt2 --steps 60 --accumulate 4

The main process writes the mean time of the last steps, and the loss on held-out data, to result.json.
The weights are random, so the job downloads nothing. Its text is the source of Python's standard library.
"""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import json
import os
import pathlib
import sysconfig
import time
from collections.abc import Callable

import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import paceline

HELD_OUT = 16  # The samples with the lowest numbers are not trained.


@dataclasses.dataclass
class Job:
    model: nn.Module
    optimizer: torch.optim.Optimizer
    micro_batch: int  # Samples in one pass.
    loss: Callable[[nn.Module, torch.Tensor], torch.Tensor]  # It gets the numbers of the samples.


def language_job(model: nn.Module, micro_batch: int, device: torch.device) -> Job:
    """Each byte of the text is one token."""
    length = 1024 if device.type == "cuda" else 16
    text = bytearray().join(
        path.read_bytes() for path in sorted(pathlib.Path(sysconfig.get_path("stdlib")).glob("*.py"))
    )
    rows = torch.frombuffer(text, dtype=torch.uint8).unfold(0, length, length)
    rows = rows[torch.randperm(len(rows), generator=torch.Generator().manual_seed(0))].to(device, torch.long)

    def loss(network: nn.Module, numbers: torch.Tensor) -> torch.Tensor:
        # A long training repeats the text, but not its held-out rows.
        tokens = rows[torch.where(numbers < HELD_OUT, numbers, HELD_OUT + numbers % (len(rows) - HELD_OUT))]
        mean: torch.Tensor = network(input_ids=tokens, labels=tokens).loss
        return mean

    trained = [weight for weight in model.parameters() if weight.requires_grad]
    return Job(model, torch.optim.AdamW(trained, lr=3e-4, betas=(0.9, 0.95), fused=True), micro_batch, loss)


def gpt2(device: torch.device) -> Job:
    """124 million weights, and 16 x 1024 tokens in a pass."""
    import transformers

    size = {"vocab_size": 50304} if device.type == "cuda" else {"vocab_size": 256, "n_layer": 1, "n_embd": 96}
    config = transformers.GPT2Config(**size, resid_pdrop=0.0, embd_pdrop=0.0, attn_pdrop=0.0, use_cache=False)
    with device:
        model = transformers.GPT2LMHeadModel(config)
    return language_job(model, 16, device)


def lora(device: torch.device) -> Job:
    """1.1 billion frozen weights in bfloat16, 13 million trained ones, and 8 x 1024 tokens in a pass."""
    import peft  # type: ignore[import-not-found, unused-ignore]
    import transformers

    words, width, inner_width, layers = (32000, 2048, 5632, 22) if device.type == "cuda" else (256, 64, 128, 1)
    config = transformers.LlamaConfig(
        vocab_size=words,
        hidden_size=width,
        intermediate_size=inner_width,
        num_hidden_layers=layers,
        num_attention_heads=32,
        num_key_value_heads=4,
        use_cache=False,
    )
    with device:
        model = transformers.AutoModelForCausalLM.from_config(config, dtype=torch.bfloat16)
    return language_job(peft.get_peft_model(model, peft.LoraConfig(r=16, target_modules="all-linear")), 8, device)


def image_job(architecture: str, classes: int, side: int, micro_batch: int, device: torch.device) -> Job:
    """The images are noise and stay on the GPU, so no loader limits the speed."""
    import torchvision  # type: ignore[import-not-found, import-untyped, unused-ignore]

    if device.type != "cuda":
        side, micro_batch = 32, 2
    torch.backends.cudnn.benchmark = True
    model = torchvision.models.get_model(architecture, num_classes=classes)
    model.to(device, memory_format=torch.channels_last)
    images = torch.randn(512, 3, side, side, device=device).contiguous(memory_format=torch.channels_last)

    def loss(network: nn.Module, numbers: torch.Tensor) -> torch.Tensor:
        chosen = numbers % len(images)
        return nn.functional.cross_entropy(network(images[chosen]), chosen % 10)

    return Job(model, torch.optim.SGD(model.parameters(), lr=0.02, momentum=0.9, weight_decay=1e-4), micro_batch, loss)


def resnet50(device: torch.device) -> Job:
    """26 million weights, and 256 images of 224 x 224 pixels in a pass."""
    return image_job("resnet50", classes=1000, side=224, micro_batch=256, device=device)


def small(device: torch.device) -> Job:
    """ResNet-18, and 512 images of 32 x 32 pixels in a pass. Its steps are so short that each overhead shows."""
    return image_job("resnet18", classes=10, side=32, micro_batch=512, device=device)


JOBS = {job.__name__: job for job in (gpt2, resnet50, lora, small)}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("job", choices=JOBS)
    parser.add_argument("--steps", type=int, default=60)
    parser.add_argument("--timed-steps", type=int, help="number of last steps that are timed (half of the steps)")
    parser.add_argument("--accumulate", type=int, default=1, help="micro-batches in a step")
    parser.add_argument("--pace-ms", type=float, default=0, help="minimum time of a whole batch, as on a slower GPU")
    parser.add_argument("--ddp", nargs=2, type=int, metavar=("RANK", "RANKS"), help="trains under DDP")
    parser.add_argument("--device", type=torch.device, default="cuda", help="on `cpu`, the models are tiny")
    return parser.parse_args()


class Training:
    def __init__(self, arguments: argparse.Namespace) -> None:
        torch.manual_seed(0)
        self.device: torch.device = arguments.device
        self.steps: int = arguments.steps
        self.untimed_steps: int = self.steps - (arguments.timed_steps or self.steps // 2)
        self.job = JOBS[arguments.job](self.device)
        batch = self.job.micro_batch * arguments.accumulate
        self.seconds_per_sample: float = arguments.pace_ms / 1000 / batch
        self.loader = DataLoader(TensorDataset(HELD_OUT + torch.arange(self.steps * batch)), batch)
        self.scheduler = torch.optim.lr_scheduler.LambdaLR(self.job.optimizer, self.learning_rate_factor)
        self.rank: int = arguments.ddp[0] if arguments.ddp else 0
        self.ranks: int = arguments.ddp[1] if arguments.ddp else 1
        self.ddp = self.wrap_in_ddp() if arguments.ddp else None
        if not self.ddp:
            objects = self.job.model, self.job.optimizer, self.scheduler, self.loader
            paceline.prepare(*objects, depends_on_iteration_count=False)

    def learning_rate_factor(self, step: int) -> float:
        """It rises for a tenth of the steps, and then falls to 0.1."""
        return min((step + 1) / (0.1 * self.steps), max(0.1, 1 - step / self.steps))

    def wrap_in_ddp(self) -> nn.parallel.DistributedDataParallel:
        os.environ.update(GLOO_SOCKET_IFNAME="lo", NCCL_SOCKET_IFNAME="lo")
        # NCCL refuses two ranks on one GPU.
        backend = "nccl" if self.device.type == "cuda" and self.ranks == 1 else "gloo"
        store = pathlib.Path("store").resolve().as_uri()
        torch.distributed.init_process_group(backend, store, rank=self.rank, world_size=self.ranks)
        return nn.parallel.DistributedDataParallel(self.job.model, gradient_as_bucket_view=True)

    def clock(self) -> float:
        """Waits for the GPU, and returns the time."""
        if self.device.type == "cuda":
            torch.cuda.synchronize()
        return time.perf_counter()

    def step(self, numbers: torch.Tensor, is_paced: bool) -> None:
        earliest_end = time.perf_counter() + self.seconds_per_sample * len(numbers)
        micro_batches = numbers.to(self.device, non_blocking=True).split(self.job.micro_batch)
        for micro_batch in micro_batches:
            is_last = micro_batch is micro_batches[-1]
            with self.ddp.no_sync() if self.ddp and not is_last else contextlib.nullcontext():
                with torch.autocast(self.device.type, torch.bfloat16):
                    loss = self.job.loss(self.ddp or self.job.model, micro_batch) * (len(micro_batch) / len(numbers))
                if is_paced and is_last:  # A gradient must not leave the worker before the sleep.
                    time.sleep(max(0, earliest_end - self.clock()))  # It emulates a slower GPU.
                torch.autograd.backward(loss)
        nn.utils.clip_grad_norm_(self.job.model.parameters(), 1.0)
        self.job.optimizer.step()
        self.job.optimizer.zero_grad()
        self.scheduler.step()

    def train(self) -> float:
        """Returns the mean seconds of a timed step."""
        start: tuple[int, float] | None = None  # Steps and time before the timed steps.
        has_peers = paceline.size() > 1
        for iteration, (numbers,) in enumerate(self.loader, 1):
            # The pace changes only the training of Paceline's workers. The others skip the untimed sleeps.
            is_paced = self.seconds_per_sample > 0 and (has_peers or start is not None)
            self.step(numbers.chunk(self.ranks)[self.rank], is_paced)
            steps = paceline.steps() if has_peers else iteration
            if start is None and self.untimed_steps <= steps < self.steps:
                start = steps, self.clock()
        if start is None:
            raise RuntimeError("no step was timed. Raise --steps")
        return (self.clock() - start[1]) / (self.steps - start[0])

    @torch.no_grad()
    def held_out_loss(self) -> float:
        with torch.autocast(self.device.type, torch.bfloat16):
            return float(self.job.loss(self.job.model.eval(), torch.arange(HELD_OUT, device=self.device)))


def main() -> None:
    training = Training(parse_arguments())
    step_seconds = training.train()
    if training.rank == 0 and paceline.is_main():
        result = {
            "step_ms": 1000 * step_seconds,
            "loss": training.held_out_loss(),
            "device": torch.cuda.get_device_name() if training.device.type == "cuda" else "CPU",
            "torch": torch.__version__,
        }
        pathlib.Path("result.json").write_text(json.dumps(result))
    if training.ddp:
        torch.distributed.barrier()
        os._exit(0)  # Destroying a process group sometimes hangs.


if __name__ == "__main__":
    main()
