"""How long do jobs that really compute take on one machine, under DDP, and under Paceline?

    python bench/fleet                                          replaces all saved results by new ones of the default rows
    python bench/fleet --only lora-slower --how alone paceline  measures two cells again, and keeps the others
    python bench/fleet --repeats 0                              only writes the table and the chart
    python bench/fleet --only sft-six --steps 4                 makes a trial, and only prints its table

The hosts are network namespaces, so this needs root. It also needs two idle cores.
Each run updates bench/fleet/results.json. At the end, the script writes the README's table and chart from that file.
A run's logs and the time of each step stay in build/fleet.
"""

import argparse
import json
import pathlib
import signal
import sys

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
import overview
from measure import measure
from rows import DEFAULT_ROWS, ROWS, WAYS, runs_of


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=ROWS, metavar="ROW", help="any of: %(choices)s")
    parser.add_argument("--how", nargs="+", choices=WAYS, help="ways to train (default: all)")
    parser.add_argument(
        "--repeats", type=int, default=1, help="runs of each cell, of which the table shows the median (default: 1)"
    )
    parser.add_argument("--steps", type=int, help="steps of a trial, which saves no result")
    return parser.parse_args()


def main() -> None:
    args = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # The hosts must end too.
    rows = [ROWS[name]._replace(steps=args.steps or ROWS[name].steps) for name in args.only or DEFAULT_ROWS]
    kept = overview.load() if args.only or args.how else {}
    results: overview.Results = {}
    for row, way in runs_of(rows, args.how or list(WAYS)) * args.repeats:
        result = measure(row, way)
        print(f"{row.key(way)}: {json.dumps(result)}", flush=True)
        results.setdefault(row.key(way), []).append(result)
        if not args.steps:
            overview.save(kept | results)
    print(overview.table(rows, results) if args.steps else overview.publish(overview.load()))


if __name__ == "__main__":
    main()
