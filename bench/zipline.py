#!/usr/bin/env python3
"""How long do the algorithms of the ElasticBSP papers take to find a barrier? Beside them: `zipline`, which runs use.

The matrices are made as the authors' generators make them (github.com/xingzhaoo/ElasticBSP): workers start within n ms
of each other, each needs 1000 to 1500 ms for a step for ever, and the next R ends are predicted. Prints microseconds, the
median of seven matrices.

    bench/zipline.py             half a minute
    bench/zipline.py --all       full_grid_scan too, which takes a minute for each of the largest matrices
"""

import argparse
import json
import pathlib
import random
import statistics
import subprocess

ROOT = pathlib.Path(__file__).resolve().parents[1]
ALGORITHMS = ["zipline", "zipline_printed", "zipline_opt", "zipline_opt_bs", "grid_scan", "full_grid_scan"]


def matrix(seed, workers, ends):
    """Returns a line for each worker with the ends of its steps, in ms. The slowest one has made twenty steps."""
    chance = random.Random(seed)
    steps = [chance.randint(1000, 1500) for _ in range(workers)]
    last = [chance.randrange(workers) + 19 * step for step in steps]
    longest = max(last)
    last = [end - (end - longest) // step * step for end, step in zip(last, steps)]
    return "\n".join(" ".join(str(end + i * step) for i in range(ends)) for end, step in zip(last, steps))


def microseconds(algorithm, text):
    command = [ROOT / "build/release/bin/paceline", "zipline", "-", "--json", "--algorithm", algorithm]
    done = subprocess.run(command, input=text, capture_output=True, text=True, check=True)
    return json.loads(done.stdout)["compute_seconds"] * 1e6


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--all", action="store_true")
    algorithms = ALGORITHMS if parser.parse_args().all else ALGORITHMS[:-1]
    print("| workers, R | " + " | ".join(algorithms) + " |\n" + "|---" * (len(algorithms) + 1) + "|")
    for workers in (10, 100, 1000):
        for ends in (15, 150):
            texts = [matrix(seed, workers, ends) for seed in range(7)]
            times = [[microseconds(algorithm, text) for algorithm in algorithms] for text in texts]  # in turns
            medians = [statistics.median(column) for column in zip(*times)]
            cells = [f"{median:,.0f}" if median >= 10 else f"{median:.1f}" for median in medians]
            print(f"| {workers}, {ends} | " + " | ".join(cells) + " |", flush=True)


if __name__ == "__main__":
    main()
