"""Times one job on one machine, under the rivals and under Paceline, on several emulated clusters.

    python bench/fleet                          discards the saved results, and runs each cell once
    python bench/fleet --resume                 makes only the runs that are missing or have failed
    python bench/fleet --resume --rounds 3      adds runs until each cell has three
    python bench/fleet --chart --rounds 3       gives the chart's bars three runs, which are new for Paceline
    python bench/fleet --only fault             measures one row again, except for cells that other rows share
    python bench/fleet --match paceline         measures only the cells whose command contains "paceline" again
    python bench/fleet --only four --method DDP measures only these methods of the tables again, also in shared cells
    python bench/fleet --publish                only writes the tables and the chart
    python bench/fleet --only link --steps 20   makes a short trial, and saves nothing

The hosts are network namespaces, so this needs root. It also needs two idle cores.
Each run updates bench/fleet/results.json, and its logs stay in build/fleet. At the end, or after Ctrl+C, the script
writes the README's chart, and the tables of the benchmark's page.
To continue after an interruption, repeat the command with --resume.
"""

import argparse
import json
import pathlib
import signal
import sys

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
import overview
from measure import measure
from results import Results
from rows import CHART, ROWS, Cell, cells_of


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    scope = parser.add_mutually_exclusive_group()
    scope.add_argument("--chart", action="store_true", help="only the bars of the README's chart")
    scope.add_argument("--only", nargs="+", choices=ROWS, metavar="ROW", help="any of: %(choices)s")
    parser.add_argument("--match", nargs="+", metavar="TEXT", help="only cells whose command contains such a text")
    parser.add_argument("--method", nargs="+", metavar="NAME", help='only methods of these names, or "one machine"')
    parser.add_argument("--rounds", type=int, default=1, help="runs of each cell and seed (default: %(default)s)")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--resume", action="store_true", help="keep the saved runs")
    mode.add_argument("--publish", action="store_true", help="measure nothing")
    mode.add_argument("--steps", type=int, help="steps of a trial, which runs each cell with one seed")
    return parser.parse_args()


def cells_named(names: list[str]) -> set[Cell]:
    jobs = [job for row in ROWS.values() for job in row.jobs]
    methods = [method for job in jobs for method in ({"one machine": job.alone} | job.methods).items()]
    if unknown := set(names) - {name for name, _ in methods}:
        sys.exit(f"No row has the method {min(unknown)!r}. The methods are: {'; '.join(dict(methods))}")
    return {cell for name, cell in methods if name in names}


def chosen_cells(args: argparse.Namespace) -> list[Cell]:
    cells = Results.load().chart_cells() if args.chart else cells_of([ROWS[name] for name in args.only or ROWS])
    chosen = [cell for cell in cells if not args.match or any(text in cell.command for text in args.match)]
    if args.method:
        named = cells_named(args.method)
        chosen = [cell for cell in chosen if cell in named]
    if not chosen:
        sys.exit(
            f"The options select no cell. The commands are: {', '.join(sorted({cell.command for cell in cells}))}"
        )
    return chosen


def results_to_keep(args: argparse.Namespace) -> Results:
    if args.resume:
        return Results.load()
    if not args.chart and not args.only and not args.match and not args.method:
        return Results({})
    outdated = set(chosen_cells(args))
    if args.chart:
        # The rivals and one machine run no code of Paceline. Their runs stay, because they decide which rival is best.
        outdated &= {cell for panel in CHART for cell in panel.methods.values()}
    elif args.only and not args.method:
        outdated -= set(cells_of([row for name, row in ROWS.items() if name not in args.only]))
    results = Results.load()
    for cell in outdated:
        results.runs.pop(cell.key, None)
    return results


def measure_rounds(cells: list[Cell], rounds: int, results: Results) -> None:
    results.save()  # After an early interruption, --resume must not find the discarded runs.
    tried = set()

    def record(cell: Cell, round_number: int) -> None:
        for seed in cell.seeds:
            if len(results.finished(cell, seed)) < round_number:
                tried.add(cell)
                entry = measure(cell, seed) | {"seed": seed}
                print(json.dumps(entry), flush=True)
                results.add(cell, entry)

    for number in range(1, rounds + 1):
        # Every second round goes backwards, so that a drift in the machine's speed favours no cell.
        for cell in cells if number % 2 else reversed(cells):
            record(cell, number)
            # A higher loss than that of one machine needs shorter runs of one machine for comparison.
            while (reference := results.missing_for(cell)) and reference not in tried:
                record(reference, 1)


def main() -> None:
    args = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # The hosts must end too.
    cells = chosen_cells(args)
    if args.steps:
        for cell in dict.fromkeys(cell._replace(steps=args.steps) for cell in cells):
            print(json.dumps(measure(cell, cell.seeds[0])), flush=True)
        return
    try:
        if not args.publish:
            measure_rounds(cells, args.rounds, results_to_keep(args))
    finally:
        results = Results.load()
        overview.publish(results)
        print(overview.tables(results), overview.real_size_table(results), sep="\n")
    if not args.publish and any(map(results.missing_for, cells)):
        sys.exit("Some runs failed. Their logs are in build/fleet, and --resume repeats them.")


if __name__ == "__main__":
    main()
