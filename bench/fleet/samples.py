"""The jobs' data: Fashion-MNIST, and the manual that comes with Python."""

import gzip
import pathlib
import random
from pydoc_data.topics import topics

import torch

IMAGES = pathlib.Path("/usr/share/datasets/fashion-mnist")  # From the package dataset-fashion-mnist.


def images(count: int) -> tuple[torch.Tensor, torch.Tensor]:
    """Returns the first images and their labels."""

    def read(name: str, header: int, size: int) -> torch.Tensor:
        with gzip.open(IMAGES / f"train-{name}-ubyte.gz") as file:
            file.seek(header)
            return torch.frombuffer(bytearray(file.read(count * size)), dtype=torch.uint8)

    return read("images-idx3", 16, 28 * 28).view(count, 1, 28, 28) / 128 - 1, read("labels-idx1", 8, 1).long()


def texts(separator: str) -> list[str]:
    """Returns the manual's lines or paragraphs. Each comes once, so that no held-out text is trained."""
    pieces = (" ".join(piece.split()) for topic in topics.values() for piece in topic.split(separator))
    return [piece for piece in dict.fromkeys(pieces) if len(piece) > 20]


def shuffled(samples: list) -> list:
    return random.Random(1).sample(samples, len(samples))
