"""The state of a script's optimizers and schedulers as bytes, for other workers and for checkpoints.

The format is that of safetensors: a length, a JSON header, the numbers. So nothing in it can run.
"""

from __future__ import annotations

import ctypes
import json
import struct
import sys
from typing import Any

__all__ = ["laid_out_as", "pack", "tensors_in", "unpack"]


def _types() -> dict[str, Any]:
    import torch

    return {
        "F64": torch.float64,
        "F32": torch.float32,
        "F16": torch.float16,
        "BF16": torch.bfloat16,
        "I64": torch.int64,
        "I32": torch.int32,
        "U8": torch.uint8,
        "BOOL": torch.bool,
    }


def pack(optimizers: list[Any], schedules: list[Any]) -> bytes:
    """What the optimizers keep for each parameter, and where the schedules stand.

    Empty if an optimizer's state is not made of tensors and numbers.
    """
    import torch

    names = {kind: name for name, kind in _types().items()}
    header: dict[str, Any] = {}
    numbers = []
    end = 0
    plain: dict[str, Any] = {}  # what is no tensor
    for index, optimizer in enumerate(optimizers):
        for parameter, state in optimizer.state_dict()["state"].items():
            for key, value in state.items():
                name = f"{index}/{parameter}/{key}"
                if isinstance(value, torch.Tensor) and value.dtype in names:
                    flat = value.detach().cpu().contiguous()
                    size = flat.numel() * flat.element_size()
                    header[name] = {
                        "dtype": names[value.dtype],
                        "shape": list(value.shape),
                        "data_offsets": [end, end + size],
                    }
                    numbers.append(bytes((ctypes.c_char * size).from_address(flat.data_ptr())) if size else b"")
                    end += size
                elif value is None or isinstance(value, (bool, int, float, str)):
                    plain[name] = value
                else:
                    return b""
    snapshots = [each.snapshot() for each in schedules]
    if not header and not plain and not any(snapshots):
        return b""
    header["__metadata__"] = {"plain": json.dumps(plain), "schedules": json.dumps(snapshots)}
    text = json.dumps(header).encode()
    return struct.pack("<Q", len(text)) + text + b"".join(numbers)


def tensors_in(packed: bytes) -> tuple[dict[str, Any], dict[str, str]]:
    """What a file in the format of safetensors holds: the tensors by name, and the metadata. Else ValueError or KeyError."""
    import torch

    if len(packed) < 8:
        raise ValueError("this is no whole safetensors file")
    (length,) = struct.unpack_from("<Q", packed)
    header = json.loads(packed[8 : 8 + length])
    metadata = header.pop("__metadata__", {})
    types = _types()
    found = {}
    for name, entry in header.items():
        begin, end = (8 + length + each for each in entry["data_offsets"])
        kind = types[entry["dtype"]]
        flat = torch.frombuffer(bytearray(packed[begin:end]), dtype=kind) if end > begin else torch.empty(0, dtype=kind)
        found[name] = flat.reshape(entry["shape"])
    return found, metadata


def laid_out_as(parameter: Any, value: Any) -> Any:
    """A part of the parameter's state, with the parameter's strides. Fused optimizers need that for channels_last."""
    import torch

    if not isinstance(value, torch.Tensor) or value.shape != parameter.shape or value.stride() == parameter.stride():
        return value
    return torch.empty_like(parameter, dtype=value.dtype, device=value.device).copy_(value)


def unpack(packed: bytes, optimizers: list[Any], schedules: list[Any]) -> None:
    """The optimizers and schedules go on from there. They begin afresh if that state is not theirs."""
    try:
        found, metadata = tensors_in(packed)
        found |= json.loads(metadata["plain"])
        for index, optimizer in enumerate(optimizers):
            whole = optimizer.state_dict()
            state: dict[int, dict[str, Any]] = {}
            for name, value in found.items():
                number, parameter, key = name.split("/", 2)
                if int(number) == index:
                    state.setdefault(int(parameter), {})[key] = value
            optimizer.load_state_dict(whole | {"state": state})
            for group in optimizer.param_groups:
                for each in group["params"]:
                    own = optimizer.state.get(each, {})
                    own.update({key: laid_out_as(each, value) for key, value in own.items()})
        for schedule, snapshot in zip(schedules, json.loads(metadata.get("schedules", "[]"))):
            schedule.restore(snapshot)
    except (AttributeError, KeyError, RuntimeError, TypeError, ValueError) as problem:
        print(f"paceline: the optimizer begins afresh: {problem}", file=sys.stderr)
