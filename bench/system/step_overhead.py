#!/usr/bin/env python3
"""How much CPU time does Paceline add to a shared step of a model with many tensors?

Two workers make synchronous steps. The first measures the CPU time of all its threads. It subtracts the time
of the same pass through a twin of the model, which Paceline does not know. The table has the medians of the split
steps, so it leaves out the audits.

The models have as many tensors as a ResNet-50 and as a LoRA, but compute almost nothing. Small tensors show the work
for each tensor. Larger ones add the work for each byte.

    bench/system/step_overhead.py                      about a minute
    bench/system/step_overhead.py --device cuda --width 128

`--device sim` needs tests/device in PYTHONPATH and its library in SIM_DEVICE_LIBRARY. That device's kernels count as
CPU time.
"""

import argparse
import importlib
import itertools
import pathlib
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1]))
import live

MODELS = {"resnet": (55, 53), "lora": (448, 0)}  # Numbers of matrices and of batch norms.
BATCH = 32


def train(args):
    import paceline
    import torch

    class Touch(torch.autograd.Function):
        """Gives each parameter a new gradient, from the last to the first, as a deep network does."""

        @staticmethod
        def forward(context, *weights):
            context.weights = weights
            return weights[0].new_ones(())

        @staticmethod
        def backward(context, slope):
            return tuple(torch._foreach_mul(context.weights, slope.item()))

    class IdleSGD(torch.optim.SGD):
        def step(self, closure=None):
            """An update would only add noise to the measurement."""

    def compute(weights, batch):
        for weight in weights:
            weight.grad = None
        (Touch.apply(*weights) * batch.to(args.device)).mean().backward()
        # The first access is slow, and each optimizer makes it.
        assert all(weight.grad is not None for weight in weights)

    def time_twin():
        began = time.process_time()
        compute(twin, next(twin_batches))
        return time.process_time() - began

    if args.device == "sim":
        importlib.import_module("sim_device")
    torch.manual_seed(0)
    matrices, norms = MODELS[args.worker]
    layers = [torch.nn.Linear(args.width, args.width, bias=False) for _ in range(matrices)]
    model = torch.nn.ModuleList(layers + [torch.nn.BatchNorm2d(args.width) for _ in range(norms)]).to(args.device)
    parameters = list(model.parameters())[::-1]
    twin = [parameter.detach().clone().requires_grad_() for parameter in parameters]
    optimizer = IdleSGD(model.parameters())
    loader = torch.utils.data.DataLoader(torch.rand(20 * args.steps * BATCH).tolist(), BATCH, collate_fn=torch.tensor)
    twin_batches = iter(torch.utils.data.DataLoader(loader.dataset, BATCH // 2, collate_fn=torch.tensor))
    live.wait_for_all()
    paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
    times, began = [], time.process_time()
    with ThreadPoolExecutor(1) as unwatched:
        for batch in loader:
            step = paceline.steps()
            compute(parameters, batch)
            optimizer.step()
            shared = time.process_time() - began
            alone = unwatched.submit(time_twin).result()
            if len(batch) < BATCH and paceline.steps() > step:
                times.append((1000 * alone, 1000 * (shared - alone)))
            if paceline.rank() == 0 and len(times) == args.steps:
                break
            began = time.process_time()
    if paceline.rank() == 0:
        alone, added = map(statistics.median, zip(*times[args.steps // 4 :]))
        live.report(parameters=len(parameters), buffers=len(list(model.buffers())), alone=alone, added=added)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--device", default="cpu")
    parser.add_argument("--width", type=int, default=8, help="rows and columns of each matrix")
    parser.add_argument("--steps", type=int, default=80)
    parser.add_argument("--models", nargs="+", choices=MODELS, default=list(MODELS))
    parser.add_argument("--exchanges", nargs="+", default=["tls", "collective"])
    parser.add_argument("--worker", choices=MODELS, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.worker:
        return train(args)
    print("parameters  buffers  exchange    script ms  Paceline ms")
    for model, exchange in itertools.product(args.models, args.exchanges):
        options = [*live.FORCE_SHARING, "--exchange", exchange, *live.NO_TAKEOVER]
        script = [pathlib.Path(__file__).resolve(), *sys.argv[1:], "--worker", model]
        (result,) = live.train([live.Run(script, [live.Machine(options=options, workers=2)])])
        if exchange == "collective" and result["summary"]["collective_exchanges"] < args.steps * 0.75:
            sys.exit("The workers have not used a group in the measured steps.")
        print(
            "{parameters:10}  {buffers:7}  {exchange:10}  {alone:9.2f}  {added:11.2f}".format(
                **result, exchange=exchange
            ),
            flush=True,
        )


if __name__ == "__main__":
    main()
