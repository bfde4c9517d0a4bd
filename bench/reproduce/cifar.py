"""Reads CIFAR-10 in its common formats, and writes the binary files that the simulator reads."""

import hashlib
import pickle
from pathlib import Path

import numpy
from PIL import Image

BATCHES = [*(f"data_batch_{number}" for number in range(1, 6)), "test_batch"]
BATCH_BYTES = 10_000 * (1 + 3 * 32 * 32)  # Each record has a label, and then a red, a green and a blue plane.


def from_images(folder: Path, count: int) -> bytes:
    classes = sorted(path for path in folder.glob("[!.]*") if path.is_dir())
    files = [(label, file) for label, path in enumerate(classes) for file in sorted(path.glob("[!.]*"))]
    if (len(classes), len(files)) != (10, count):
        raise ValueError(f"{folder} has {len(files):,} images in {len(classes)} folders instead of {count:,} in 10")
    return b"".join(
        bytes([label]) + numpy.asarray(Image.open(file).convert("RGB")).transpose(2, 0, 1).tobytes()
        for label, file in files
    )


def from_pickle(file: Path) -> bytes:
    batch = pickle.loads(file.read_bytes(), encoding="latin1")
    return numpy.column_stack([numpy.array(batch["labels"], numpy.uint8), batch["data"]]).tobytes()


def read(folder: Path) -> bytes:
    for place in (folder, folder / "cifar-10-batches-bin", folder / "cifar-10-batches-py"):
        if (place / "test_batch.bin").exists():
            return b"".join((place / f"{name}.bin").read_bytes() for name in BATCHES)
        if (place / "test_batch").exists():
            return b"".join(from_pickle(place / name) for name in BATCHES)
    return from_images(folder / "train", 50_000) + from_images(folder / "test", 10_000)


def convert(folder: Path, parent: Path) -> Path:
    """Returns a folder in `parent` with the binary files. Its name has their checksum."""
    try:
        records = read(folder)
        if len(records) != len(BATCHES) * BATCH_BYTES:
            raise ValueError(f"{folder} does not hold 60,000 images of 32 x 32 pixels")
    except (OSError, ValueError, pickle.UnpicklingError) as error:
        raise SystemExit(
            f"{error}.\nDATA needs CIFAR-10: its unpacked files, or images in train/CLASS/ and test/CLASS/."
        ) from None
    copy = parent / f"data-{hashlib.sha256(records).hexdigest()[:16]}"
    copy.mkdir(parents=True, exist_ok=True)
    for index, name in enumerate(BATCHES):
        (copy / f"{name}.bin").write_bytes(records[index * BATCH_BYTES : (index + 1) * BATCH_BYTES])
    return copy
