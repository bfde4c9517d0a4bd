"""Trains until the test creates the file `enough`, or for the epochs of `--epochs`.

Each sample has its own row of weights, and each step moves the rows of its samples by about 1. So the weights show a
step that was lost or repeated, however long the run trains afterwards.

If the test creates a file with a name from `ERRORS`, the second worker removes it and gets that error.
"""

import argparse
import os
import pathlib

import torch
from common import DEVICE, exhaust_memory, save_result, weights_of

import paceline

SAMPLES, BATCH, WIDTH = 64, 8, 20_000


def fail_assertion():
    torch.zeros(1, device=DEVICE)[torch.tensor([1], device=DEVICE)].item()


ERRORS = {"out_of_memory": exhaust_memory, "device_assert": fail_assertion}


def pretend_own_gpu():
    """NCCL and Paceline both refuse two members on one GPU. With two host IDs, NCCL connects them through sockets."""
    from paceline._engines.group import Placement

    os.environ.update(NCCL_HOSTID=f"worker-{os.getpid()}", NCCL_NET="Socket", NCCL_IB_DISABLE="1", NCCL_RAS_ENABLE="0")
    original = Placement.of
    if DEVICE == "cuda":
        Placement.of = staticmethod(lambda devices: original(devices)._replace(device=f"GPU of {os.getpid()}"))


def use_own_group():
    """A script from `torchrun` starts NCCL before Paceline does."""
    os.environ["GLOO_SOCKET_IFNAME"] = "lo"
    backend, store = "nccl" if DEVICE == "cuda" else "gloo", pathlib.Path(f"store-{os.getpid()}").resolve()
    torch.distributed.init_process_group(backend, store.as_uri(), rank=0, world_size=1)
    torch.distributed.all_reduce(torch.ones(1, device=DEVICE))


def train(epochs, momentum):
    model = torch.nn.Embedding(SAMPLES, WIDTH, _weight=torch.zeros(SAMPLES, WIDTH)).to(DEVICE)
    slopes = torch.linspace(0.5, 1.5, WIDTH).to(DEVICE)
    optimizer = torch.optim.SGD(model.parameters(), lr=BATCH, momentum=momentum)
    loader = torch.utils.data.DataLoader(range(SAMPLES), BATCH)
    paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
    for epoch in paceline.epochs(epochs):
        for samples in loader:
            for name, fail in ERRORS.items():
                if not paceline.is_main() and os.path.exists(name):
                    os.remove(name)
                    fail()
            optimizer.zero_grad()
            (model(samples.to(DEVICE)) * slopes).sum(1).mean().backward()
            optimizer.step()
        if epoch + 1 == epochs or (paceline.is_main() and pathlib.Path("enough").exists()):
            save_result(weights_of(model), epochs=epoch + 1)
            return


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--epochs", type=int, default=1_000_000)
parser.add_argument("--momentum", type=float, default=0.5)
parser.add_argument("--nccl", action="store_true", help="lets two workers on one GPU use NCCL")
parser.add_argument("--own-group", action="store_true", help="first uses a process group of the script")
arguments = parser.parse_args()
if arguments.nccl:
    pretend_own_gpu()
if arguments.own_group:
    use_own_group()
train(arguments.epochs, arguments.momentum)
