#!/usr/bin/env python3
"""Writes the README's first table. It measures nothing, and copies each figure from the table that the figure links to.

`make bench` and `bench/reproduce --write` call this script.
"""

import live

FLEET = "README.md"
LOW_RANK = "docs/explanation/low-rank.md"
REPRODUCTION = "docs/explanation/reproduction.md"


def row_of(page: str, *keys: str) -> list[str]:
    """Returns the cells of the first table row that has all these cells, or an empty list."""
    lines = [line for line in (live.ROOT / page).read_text().splitlines() if line.startswith("|")]
    rows = ([cell.strip() for cell in line.strip("|").split("|")] for line in lines)
    return next((row for row in rows if set(keys) <= set(row)), [])


def fleet_figure(job: str, speeds: str) -> str:
    row = row_of(FLEET, job, speeds)
    if not row or "not run" in (row[3], row[5]):
        return "not run"  # An interrupted `make bench` leaves gaps.
    alone, _ddp, paceline = (cell.partition(",")[0] for cell in row[3:6])
    return f"[{paceline} instead of {alone} alone](#will-it-help-me), on CPUs of speeds {speeds}"


def code_figure() -> str:
    plain, coded = (row_of(LOW_RANK, code)[1] for code in ("no code", "`lowrank(frc:s=1)`"))
    return f"[{coded} of gradients instead of {plain}]({LOW_RANK}#saved-bytes-and-saved-time), from six simulated workers"


def dssp_figure() -> str:
    speed = row_of(REPRODUCTION, "two unequal workers")[1].partition(",")[0]
    return f"Our DynamicSSP converges [{speed} as fast as SSP]({REPRODUCTION}#dynamicssp-and-elasticbsp), on two unequal, simulated workers"


def table() -> str:
    rows = [
        [
            "Two or more unequal [cards](docs/how-to/two-gpus.md) or [machines](docs/how-to/machines.md)",
            "`paceline run --on gpubox train.py`",
            fleet_figure("small Llama, unequal lengths", "1, 1, 1, 1/3"),
        ],
        [
            "A batch that cannot be divided: [ElasticBSP](docs/how-to/pytorch.md#a-batch-that-cannot-be-divided)",
            "`paceline run --on gpubox --sync elastic_bsp --split-batches off train.py`",
            fleet_figure("MiniLM, LoRA, contrastive loss", "1, 1/2"),
        ],
        [
            "Stragglers, or wide layers on a slow link: [gradient codes](docs/how-to/choose-a-code.md)",
            "`paceline run -np 6 --sync bsp --code 'lowrank(frc:s=1)' train.py`",
            code_figure(),
        ],
        [
            "[A C++ model](docs/how-to/own-model.md), or [a study of DynamicSSP](docs/tutorial/theses.md)",
            "`paceline train examples/demo.toml`, or `paceline sim --train fashion_mnist`",
            dssp_figure(),
        ],
    ]
    return live.table(["your situation", "command", "one measurement"], rows)


def publish() -> None:
    live.publish("README.md", "situations", table())


if __name__ == "__main__":
    publish()
