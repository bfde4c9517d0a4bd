"""Splits Fashion-MNIST into partitions, and gives each host a private folder with some of them."""

import functools
import gzip
import pathlib
import shutil
import subprocess

import live
import numpy as np
from rows import PARTITIONS

FASHION_MNIST = pathlib.Path("/usr/share/datasets/fashion-mnist")
PIXELS = 28 * 28


def read_bytes(name: str, header: int) -> np.ndarray:
    with gzip.open(FASHION_MNIST / f"train-{name}-ubyte.gz") as file:
        return np.frombuffer(file.read(), np.uint8, offset=header)


@functools.cache
def whole_data_set() -> pathlib.Path:
    """Returns the folder with all partitions. The first call writes it."""
    base = live.ROOT / "build/fleet/data"
    shutil.rmtree(base, ignore_errors=True)
    base.mkdir(parents=True)
    table, folder = base / "table.npy", base / "partitions"
    images, labels = read_bytes("images-idx3", 16).reshape(-1, PIXELS), read_bytes("labels-idx1", 8)
    np.save(table, np.column_stack([images, labels]))
    command = [live.PACELINE, "partition", table, "--target", PIXELS, "--partitions", PARTITIONS, "--out", folder]
    subprocess.run(list(map(str, command)), check=True, stdout=subprocess.DEVNULL)
    return folder


def held_by(host: int, count: int) -> range:
    """Returns a host's `count` partitions. Groups of `count` neighbouring hosts hold the same ones."""
    first = host // count * count
    return range(first, first + count)


def fill(folder: pathlib.Path, partitions: range) -> None:
    """Makes a folder with these partitions, the manifest and the validation data."""
    folder.mkdir()
    for file in whole_data_set().iterdir():
        if not file.name.startswith("partition-") or int(file.name.split("-")[1]) in partitions:
            (folder / file.name).hardlink_to(file)


def training_bytes(folder: pathlib.Path) -> int:
    return sum(file.stat().st_size for file in folder.glob("partition-*"))
