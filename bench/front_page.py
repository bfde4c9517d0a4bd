#!/usr/bin/env python3
"""Writes the README's first table.

It measures nothing, and copies each figure from the table that the figure links to.

`make bench` calls this script.
"""

import live


def row_of(*keys: str) -> list[str]:
    """Returns the cells of the README's first table row that has all these cells, or an empty list."""
    lines = [line for line in (live.ROOT / "README.md").read_text().splitlines() if line.startswith("|")]
    rows = ([cell.strip() for cell in line.strip("|").split("|")] for line in lines)
    return next((row for row in rows if set(keys) <= set(row)), [])


def fleet_figure(job: str, speeds: str) -> str:
    row = row_of(job, speeds)
    if not row or "not run" in (row[3], row[5]):
        return "not run"  # An interrupted `make bench` leaves gaps.
    alone, _ddp, paceline = (cell.partition(",")[0] for cell in row[3:6])
    return f"[{paceline} instead of {alone} alone](#will-it-help-me), on CPUs of speeds {speeds}"


def table() -> str:
    rows = [
        [
            "Two or more unequal [cards](docs/how-to/two-gpus.md) or [machines](docs/how-to/machines.md)",
            "`paceline run --on gpubox train.py`",
            fleet_figure("small Llama, unequal lengths", "1, 1, 1, 1/3"),
        ],
        [
            "A batch that cannot be divided: [ElasticBSP](docs/how-to/pytorch.md#batches-that-cannot-be-split)",
            "`paceline run --on gpubox --sync elastic_bsp --split-batches off train.py`",
            fleet_figure("MiniLM, LoRA, contrastive loss", "1, 1/2"),
        ],
    ]
    return live.table(["your situation", "command", "one measurement"], rows)


def publish() -> None:
    live.publish("README.md", "situations", table())


if __name__ == "__main__":
    publish()
