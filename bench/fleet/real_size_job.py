"""A model with GPT-2's tensors that computes nothing. Its gradients lie ready, and a paced device gives it its time.

measure.py starts this job on each host, and ends it when the first host has timed its steps. The job has no loss.
Under autocast its activations have bfloat16, and its weights and gradients float32, as in a real model.
"""

import json
import time
from typing import Any

import rival_settings
import rivals
import torch
from device import AccumulatingDevice
from job import keep_freed_memory, parse_arguments, part_of, wait_for_start, with_ddp
from rows import ACCUMULATED_BATCH
from steady_steps import StepTimer, limits_for
from torch import distributed, nn

VOCABULARY, POSITIONS = 50257, 1024
EPOCH_STEPS = 1000  # No run gets that far, so none pays for the end of an epoch.
WEIGHT_SCALE, GRADIENT_SCALE = 0.02, 1e-4


class ReadyGradients(torch.autograd.Function):
    @staticmethod
    def forward(context: Any, hidden: torch.Tensor, layer: "IdleLayer", *weights: torch.Tensor) -> torch.Tensor:
        context.layer = layer
        return hidden.clone()

    @staticmethod
    def backward(context: Any, upstream: torch.Tensor) -> tuple[torch.Tensor | None, ...]:
        # Autograd copies a gradient that has another owner, but keeps a new view of it.
        return upstream, None, *(gradient.detach() for gradient in context.layer.gradients)


class IdleLayer(nn.Module):
    def __init__(self, shapes: list[tuple[int, ...]]) -> None:
        super().__init__()
        self.weights = nn.ParameterList(torch.empty(shape).uniform_(-WEIGHT_SCALE, WEIGHT_SCALE) for shape in shapes)
        self.gradients = [weight.detach() * (GRADIENT_SCALE / WEIGHT_SCALE) for weight in self.weights]

    def forward(self, hidden: torch.Tensor) -> Any:
        if torch.is_autocast_enabled("cpu"):  # A matrix product would do that.
            hidden = hidden.to(torch.get_autocast_dtype("cpu"))
        return ReadyGradients.apply(hidden, self, *self.weights)


class IdleGpt(nn.Module):
    """As in GPT-2, the large embedding gets its gradient last."""

    def __init__(self, width: int, layers: int) -> None:
        super().__init__()
        matrices = [(width, 3 * width), (width, width), (width, 4 * width), (4 * width, width)]
        biases = [(outputs,) for _, outputs in matrices]
        layer_norm = [(width,), (width,)]
        self.embeddings = IdleLayer([(VOCABULARY, width), (POSITIONS, width), *layer_norm])
        self.layers = nn.ModuleList(IdleLayer([*matrices, *biases, *layer_norm, *layer_norm]) for _ in range(layers))

    def forward(self, samples: torch.Tensor) -> torch.Tensor:
        hidden: torch.Tensor = self.embeddings(samples)
        for layer in self.layers:
            hidden = layer(hidden)
        return hidden.float().mean()


def main() -> None:
    args = parse_arguments()
    cell = args.cell
    keep_freed_memory()
    torch.manual_seed(args.seed)
    network = IdleGpt(cell.width, cell.layers)
    model: nn.Module = network
    optimizer = torch.optim.AdamW(network.parameters(), cell.lr, fused=True)

    rank, world_size = 0, 1
    if cell.tool in ("ddp", rival_settings.DILOCO):
        distributed.init_process_group("gloo")
        rank, world_size = distributed.get_rank(), distributed.get_world_size()
    shares = args.shares or [ACCUMULATED_BATCH // world_size] * world_size
    loader = part_of(torch.rand(EPOCH_STEPS * ACCUMULATED_BATCH), shares, rank)
    if cell.tool == "paceline run":
        import paceline
    elif cell.tool == rival_settings.DILOCO:
        _rival = rivals.attach(cell.tool, network, optimizer, args)

    start = wait_for_start(args)
    AccumulatingDevice(cell, args.host, start, ACCUMULATED_BATCH).attach(network.layers)
    if cell.tool == "ddp":
        # The views save a copy of the gradient. All hosts have the same seed, so they need no broadcast.
        model = with_ddp(model, args.power_sgd_rank, args.fp16, gradient_as_bucket_view=True, init_sync=False)
    elif cell.tool == "paceline run":
        model, optimizer, loader = paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
    timer = StepTimer(*limits_for(cell, args.period))
    for iteration, (samples,) in enumerate(loader):
        step = paceline.steps() if cell.tool == "paceline run" else iteration
        now = time.monotonic() - start
        print(f"{now:.2f} s: step {step}, {len(samples)} samples", flush=True)
        if args.host == 0 and (result := timer.begin_iteration(now, step, len(samples))):
            (args.folder / "result.json").write_text(json.dumps(result))
        with torch.autocast("cpu", torch.bfloat16, enabled=not cell.lacks_autocast):
            loss = model(samples)
        loss.backward()
        optimizer.step()
        optimizer.zero_grad()


if __name__ == "__main__":
    main()
