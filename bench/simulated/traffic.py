"""How much traffic do a low-rank code and quantized pulls save?

This writes the table of docs/explanation/low-rank.md.
"""

import json
import pathlib
import subprocess
import sys

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
import live

JOB = (
    "sim --train examples/demo.toml --cluster examples/clusters/slow_links.json --set train.batch_size=8 --steps 50 "
    "--json"
).split()
CASES = [
    ("bsp", "float32"),
    ("grouped:s=1,d=3", "float32"),
    ("lowrank(frc:s=1)", "float32"),
    ("lowrank(frc:s=1)", "int4"),
]


def simulate(code: str, pulls: str) -> dict:
    command = [live.PACELINE, *JOB, "--compare", code, "--set", f"sync.compression={pulls}"]
    return json.loads(subprocess.check_output(command, cwd=live.ROOT))["policies"][0]


def main() -> None:
    runs = [simulate(*case) for case in CASES]
    rows = []
    for (code, pulls), run in zip(CASES, runs):
        sizes = [f"{run['bytes'][direction] / 1e6:.1f} MB" for direction in ("pushed", "pulled")]
        share = sum(run["bytes"].values()) / sum(runs[0]["bytes"].values())
        rows.append(
            [
                f"`{code}`",
                f"`{pulls}`",
                *sizes,
                f"{share:.1%}",
                f"{run['seconds']:.1f} s",
                f"{run['test_accuracy']:.1%}",
            ]
        )
    table = live.table(
        ["policy or code", "pulls", "pushed", "pulled", "both, relative to `bsp`", "virtual time", "test accuracy"],
        rows,
    )
    print(table)
    live.publish("docs/explanation/low-rank.md", "traffic", table)


if __name__ == "__main__":
    main()
