#!/usr/bin/env python3
"""Should a run wait for a stalled worker, take over its part, or use a gradient code? Simulates all three, and draws a map.

    bench/simulated/straggler_map.py --picture docs/pictures/stragglers.svg

It prints each speed as a share of the speed without stalls.
"""

import argparse
import itertools
import json
import pathlib
import subprocess
import sys
import tempfile

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
import live

PART = 0.1  # Seconds that a worker needs for its part of a batch.
ROUND_TRIPS = [0.001, 0.1]  # seconds
WORKERS = [4, 12, 24]
EVERY = [1, 4, 16]  # Mean seconds of one worker's work between two stalls.
LENGTHS = [0.1, 0.4, 2]  # seconds
WAYS = {
    "wait": "split:force_sharing=true,take_over=false",
    "take over": "split:force_sharing=true",
    "grouped:s=1": "split:code=grouped:s=1",
    "grouped:s=2": "split:code=grouped:s=2",
}
COLOURS = {"wait": "#e0e0e0", "take over": "#9ecae9", "grouped:s=1": "#fdbe6f", "grouped:s=2": "#ef8a47"}
WARM_UP = 20  # Seconds that do not count, because a run first measures its workers.
TIE = 1.05  # Of two ways whose speeds differ by less, the simpler one wins.


def simulate(args, round_trip, workers, stalls, ways, seconds):
    """Returns the metrics of each way. All workers but the main one stall."""
    worker = {"step": PART * (args.fixed + workers * (1 - args.fixed)), "fixed": PART * args.fixed, "jitter": 0.02}
    cluster = {
        "parameters": 100,
        "network": {"latency": round_trip / 2},
        "workers": [worker, worker | {"count": workers - 1, "stalls": stalls}],
    }
    with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
        json.dump(cluster, file)
        file.flush()
        command = [
            live.PACELINE.with_name("paceline-lab"),
            "sim",
            "--cluster",
            file.name,
            "--seconds",
            str(seconds),
            "--seed",
            str(args.seed),
            "--json",
            "--compare",
            ",".join(WAYS[way] for way in ways),
        ]
        result = json.loads(subprocess.check_output(command))
    if result["failed"]:
        raise SystemExit(f"{cluster}: {result['failed']}")
    return dict(zip(ways, result["policies"]))


def steps(run):
    return run["batches_per_second"] * run["seconds"]


def measure(args, round_trip, workers):
    """Returns the speeds for each frequency and length of stalls."""
    ways = [way for way in WAYS if way != "grouped:s=2" or workers % 3 == 0]
    cells = {}
    for every, length in itertools.product(EVERY, LENGTHS):
        stalls = {"every": every, "length": length}
        starts, runs = (simulate(args, round_trip, workers, stalls, ways, seconds) for seconds in (WARM_UP, WARM_UP + args.seconds))
        speeds = {way: (steps(runs[way]) - steps(starts[way])) * (PART + round_trip) / args.seconds for way in ways}
        cells[every, length] = speeds
        shares = "  ".join(f"{way} {speed:4.0%}" for way, speed in speeds.items())
        print(f"{1000 * round_trip:3.0f} ms, {workers:2} workers, {length:3} s every {every:2} s:  {shares}", flush=True)
    return cells


def draw(panels, path):
    from matplotlib import patches, pyplot

    pyplot.rcParams.update({"font.size": 10, "svg.hashsalt": "paceline", "svg.fonttype": "none"})
    figure, grid = pyplot.subplots(len(ROUND_TRIPS), len(WORKERS), figsize=(11, 6), sharex=True, sharey=True, layout="constrained")
    winners = set()
    for axes, ((round_trip, workers), cells) in zip(grid.flat, panels.items()):
        for (every, length), speeds in cells.items():
            x, y = LENGTHS.index(length), EVERY.index(every)
            winner = next(way for way, speed in speeds.items() if TIE * speed >= max(speeds.values()))
            winners.add(winner)
            axes.add_patch(patches.Rectangle((x - 0.5, y - 0.5), 1, 1, facecolor=COLOURS[winner], edgecolor="white", linewidth=2))
            wait, take_over, *codes = (round(100 * speed) for speed in speeds.values())
            axes.text(x, y, f"{wait}/{take_over}/{max(codes)}", ha="center", va="center", size=9)
        axes.set_title(f"{workers} workers, round trip of {1000 * round_trip:.0f} ms", size=11)
        axes.set(xlim=(-0.5, len(LENGTHS) - 0.5), ylim=(len(EVERY) - 0.5, -0.5), frame_on=False)
        axes.set_xticks(range(len(LENGTHS)), [f"{length} s" for length in LENGTHS])
        axes.set_yticks(range(len(EVERY)), [f"{every} s" for every in EVERY])
        axes.tick_params(length=0)
    figure.supxlabel("length of a stall")
    figure.supylabel("a worker's work between two stalls")
    figure.legend(
        handles=[patches.Patch(color=COLOURS[way], label=f"best: {way}") for way in WAYS if way in winners],
        title="Speed of waiting / taking over / a code, in % of a run without stalls",
        loc="outside upper center",
        ncols=len(WAYS),
        frameon=False,
    )
    figure.savefig(path, metadata={"Date": None})


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, default=200, help="virtual time of each run")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--fixed", type=float, default=0, help="share of a worker's pass that does not shrink with its part")
    parser.add_argument("--picture", help="file for the map")
    args = parser.parse_args()
    panels = {case: measure(args, *case) for case in itertools.product(ROUND_TRIPS, WORKERS)}
    if args.picture:
        draw(panels, args.picture)


if __name__ == "__main__":
    main()
