#!/usr/bin/env python3
"""How long does a BSP step take, beside PyTorch's DistributedDataParallel?

Two workers with one thread each train the same network on the same machine, in turns: Paceline under
bsp, then DDP over gloo. Prints the median time of a step and the ratio: below 1, Paceline is faster.

    cmake --build --preset release --target ddp_worker
    bench/ddp.py                                    `paceline train`, about ten minutes
    bench/ddp.py --scripts                          the same PyTorch script under both
    bench/ddp.py --models cnn --paceline build/release/bin other/build/release/bin
"""

import argparse
import json
import os
import pathlib
import statistics
import subprocess
import sys
import tempfile
import time

ROOT = pathlib.Path(__file__).resolve().parents[1]
WORKERS = 2
BATCH = 32  # samples of each worker
LR = 0.01

# Steps of a run. The MLP has 25 million parameters, the others have a tenth and a quarter of a million.
STEPS = {"cnn": 600, "mlp": 120, "resnet20": 60}

# Fresh pages cost more than the arithmetic: paceline-worker keeps its memory, so DDP does too.
KEEP_MEMORY = {"MALLOC_MMAP_MAX_": "0", "MALLOC_TRIM_THRESHOLD_": str(2**31 - 1)}


def paceline_step(programs, model, steps, folder):
    """Returns the seconds of a step under bsp."""
    settings = {
        "run.dir": f'"{folder}"', "train.samples": steps * WORKERS * BATCH, "train.batch_size": BATCH,
        "train.evaluate": "false", "optimizer.lr": LR, "cluster.workers": WORKERS,
    }
    if model == "mlp":
        settings["model.program"] = f'"{programs / "ddp_worker"}"'
    config = folder / "run.toml"
    config.write_text("".join(f"{key} = {value}\n" for key, value in settings.items()))
    command = [programs / "paceline", "train", config, "--sync", "bsp", "--json"]
    run = subprocess.run(command, capture_output=True, text=True, check=False)
    if run.returncode != 0:
        sys.exit(run.stderr)
    summary = json.loads(run.stdout)
    return summary["seconds"] / summary["versions"]


def script_step(programs, model, steps, folder):
    """Returns the seconds of a step of this file as a script of `paceline run`, which pushes each gradient."""
    command = [programs / "paceline", "run", "-np", str(WORKERS), "--sync", "bsp", "--local-steps", "1",
               "--set", f"run.dir={folder}", __file__, "--rank", "-1", "--models", model, "--steps", str(steps)]
    path = f"{pathlib.Path(sys.executable).parent}:{os.environ['PATH']}"
    run = subprocess.run(command, capture_output=True, text=True, check=False,
                         env=os.environ | KEEP_MEMORY | {"PATH": path, "OMP_NUM_THREADS": "1"})
    if run.returncode != 0:
        sys.exit(run.stderr)
    return float(run.stdout.split()[-1])


def ddp_step(model, steps, folder):
    """Returns the seconds of a step under DDP. It starts this file once for each worker."""
    meeting = folder / f"gloo{time.monotonic_ns()}"
    workers = [
        subprocess.Popen([sys.executable, __file__, "--rank", str(rank), "--meeting", meeting,
                          "--models", model, "--steps", str(steps)],
                         stdout=subprocess.PIPE, text=True, env=os.environ | KEEP_MEMORY)
        for rank in range(WORKERS)
    ]
    outputs = [worker.communicate()[0] for worker in workers]
    if any(worker.returncode != 0 for worker in workers):
        sys.exit("DDP failed")
    return max(map(float, outputs))


def make_resnet20():
    """This follows He et al. 2016, for small grey images."""
    from torch import nn

    class Block(nn.Module):
        def __init__(self, inputs, outputs, stride):
            super().__init__()
            self.main = nn.Sequential(
                nn.Conv2d(inputs, outputs, 3, stride, 1, bias=False), nn.BatchNorm2d(outputs), nn.ReLU(),
                nn.Conv2d(outputs, outputs, 3, 1, 1, bias=False), nn.BatchNorm2d(outputs))
            self.short = nn.Conv2d(inputs, outputs, 1, stride, bias=False) if stride == 2 else nn.Identity()

        def forward(self, x):
            return (self.main(x) + self.short(x)).relu()

    layers = [nn.Conv2d(1, 16, 3, padding=1, bias=False), nn.BatchNorm2d(16), nn.ReLU()]
    for inputs, outputs in ((16, 16), (16, 32), (32, 64)):
        layers += [Block(inputs, outputs, outputs // inputs), Block(outputs, outputs, 1), Block(outputs, outputs, 1)]
    return nn.Sequential(*layers, nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(64, 10))


def train(rank, meeting, model, steps):
    """Runs one worker under DDP or, without a rendezvous, under Paceline. It prints the seconds of a step."""
    import torch
    from torch import nn
    from torch.nn import functional

    torch.set_num_threads(1)
    torch.manual_seed(1)
    x = torch.randint(256, (60000, 1, 28, 28), dtype=torch.uint8)
    if model == "cnn":  # as paceline/trainers/catalog/catalog.cc has it
        net = nn.Sequential(
            nn.Conv2d(1, 16, 3, padding=1), nn.ReLU(), nn.MaxPool2d(2),
            nn.Conv2d(16, 32, 3, padding=1), nn.ReLU(), nn.MaxPool2d(2),
            nn.Flatten(), nn.Linear(32 * 7 * 7, 64), nn.ReLU(), nn.Linear(64, 10),
        ).to(memory_format=torch.channels_last)
    elif model == "resnet20":
        net = make_resnet20()
    else:  # as ddp_worker.cc has it
        net = nn.Sequential(nn.Linear(784, 4620), nn.ReLU(), nn.Linear(4620, 4620), nn.ReLU(),
                            nn.Linear(4620, 10))
        x = torch.randn(4096, 784)
    y = torch.randint(10, (len(x),))
    order = torch.randint(len(x), (steps + 1, BATCH))
    optimizer = torch.optim.SGD(net.parameters(), lr=LR)
    if meeting:
        torch.distributed.init_process_group(
            "gloo", init_method=f"file://{meeting}", rank=rank, world_size=WORKERS)
        net = nn.parallel.DistributedDataParallel(net)
    else:
        import paceline

        net, optimizer = paceline.prepare(net, optimizer)
    for step, rows in enumerate(order):
        if step == 1:  # all are there
            begun = time.perf_counter()
        batch = x[rows]
        if batch.dtype == torch.uint8:
            batch = batch.float().div_(255).sub_(0.5)
        optimizer.zero_grad()
        functional.cross_entropy(net(batch), y[rows]).backward()
        optimizer.step()
    print((time.perf_counter() - begun) / steps)


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--paceline", type=pathlib.Path, nargs="+", metavar="FOLDER",
                        default=[ROOT / "build/release/bin"], help="of the programs; one or more")
    parser.add_argument("--scripts", action="store_true", help="`paceline run` instead of `paceline train`")
    parser.add_argument("--models", nargs="+", choices=STEPS)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--steps", type=int, help=argparse.SUPPRESS)
    parser.add_argument("--rank", type=int, help=argparse.SUPPRESS)
    parser.add_argument("--meeting", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.rank is not None:
        train(args.rank, args.meeting, args.models[0], args.steps)
        return
    step = script_step if args.scripts else paceline_step
    print(f"step of {WORKERS} workers, median of {args.rounds} runs in turns")
    for model in args.models or (["mlp", "resnet20"] if args.scripts else ["cnn", "mlp"]):
        steps = args.steps or STEPS[model]
        ours = {programs.resolve(): [] for programs in args.paceline}
        ddp = []
        with tempfile.TemporaryDirectory() as folder:
            for _ in range(args.rounds):
                for programs, times in ours.items():
                    times.append(step(programs, model, steps, pathlib.Path(folder)))
                ddp.append(ddp_step(model, steps, pathlib.Path(folder)))
        for programs, times in ours.items():
            ratio = statistics.median(times) / statistics.median(ddp)
            print(f"{model}: {1e3 * statistics.median(times):7.1f} ms, DDP "
                  f"{1e3 * statistics.median(ddp):7.1f} ms, ratio {ratio:.2f}   {programs}", flush=True)


if __name__ == "__main__":
    main()
