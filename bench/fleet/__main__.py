"""Times one job on one machine, under DDP and under Paceline, on several emulated clusters.

    python bench/fleet                         discards the saved results, and measures three rounds
    python bench/fleet --resume                measures only the runs that are missing or have failed
    python bench/fleet --resume --rounds 1     stops when each cell has one run
    python bench/fleet --only fault            measures the cells of one row again, and keeps the others
    python bench/fleet --resume --rounds 0     only writes the table and the chart
    python bench/fleet --only two --steps 20   makes a short trial, and saves nothing

The hosts are network namespaces, so this needs root. It also needs two idle cores.
Each run updates bench/fleet/results.json, and its logs stay in build/fleet. At the end, or after Ctrl+C, the script
writes the README's chart and the table of docs/explanation/speedup.md.
"""

import argparse
import json
import pathlib
import signal
import sys

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
import overview
from measure import measure
from rows import ROUNDS, ROWS, Cell, cells_of


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=ROWS, metavar="ROW", help="any of: %(choices)s")
    parser.add_argument("--rounds", type=int, default=ROUNDS, help="runs of each cell (default: %(default)s)")
    parser.add_argument("--resume", action="store_true", help="keep the saved runs")
    parser.add_argument("--steps", type=int, help="steps of a trial, which runs each cell once")
    return parser.parse_args()


def measure_rounds(cells: list[Cell], rounds: int, results: overview.Results) -> None:
    for number in range(1, rounds + 1):
        # Every second round goes backwards, so that a drift in the machine's speed favours no cell.
        for cell in cells if number % 2 else reversed(cells):
            if len(overview.completed(results, cell)) < number:
                entry = measure(cell, cell.steps)
                print(f"round {number}: {json.dumps(entry)}", flush=True)
                results.setdefault(cell.key, []).append(entry)
                overview.save(results)


def main() -> None:
    args = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # The hosts must end too.
    cells = cells_of([ROWS[name] for name in args.only or ROWS])
    if args.steps:
        for cell in cells:
            print(json.dumps(measure(cell, args.steps)), flush=True)
        return
    results = overview.load()
    if not args.resume and args.rounds:
        for cell in cells:
            results.pop(cell.key, None)
    try:
        measure_rounds(cells, args.rounds, results)
    finally:
        print(overview.publish(overview.load()))


if __name__ == "__main__":
    main()
