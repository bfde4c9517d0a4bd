#!/usr/bin/env python3
"""Does the simulator know how long a step takes over a slow network?

Four hosts train a model with `paceline run --open` and `paceline join`, once for each policy. The hosts are network
namespaces of this machine, each with a link of limited bandwidth. Then the same cluster is simulated. Shown is the
mean time of a step of the three hosts that joined, in seconds: the median of the runs, and their range. Needs root.

    bench/network.py --runs 3           40 minutes
    bench/network.py --models small
"""

import argparse
import json
import os
import pathlib
import re
import signal
import statistics
import subprocess
import sys
import tempfile
import time

from live import connect

ROOT = pathlib.Path(__file__).resolve().parents[1]
BIN = ROOT / "build/release/bin"
# Parameters, Mbit/s, seconds of a step without the network, and seconds that are measured.
MODELS = {"small": (1_000_000, 100, 0.3, 40), "large": (25_000_000, 400, 3, 100)}
POLICIES = ["bsp", "asp", "elastic_bsp"]
PAYLOAD = 0.95  # of the bandwidth; the rest are headers
GRADIENT = 4e-9  # seconds per parameter for a push beyond the floor, measured on the first host without a network


def train(parameters):
    """Each worker runs this. It trains a model of that size, whose steps cost next to nothing."""
    import paceline
    import torch

    model = torch.nn.Linear(parameters, 1, bias=False)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.0)
    loader = torch.utils.data.DataLoader(torch.zeros(10**6, 1), batch_size=1)
    model, optimizer, loader = paceline.prepare(model, optimizer, loader)
    for _ in loader:
        optimizer.zero_grad()
        model.weight.sum().backward()
        optimizer.step()


def start(host, folder, model, *words):
    folder.mkdir(exist_ok=True)
    parameters, _, step, _ = MODELS[model]
    command = ["ip", "netns", "exec", host, BIN / "paceline", *words[:2], "--step-floor-ms", step * 1000, *words[2:],
               __file__, "--worker", parameters]
    path = f"{pathlib.Path(sys.executable).parent}:{os.environ['PATH']}"
    return subprocess.Popen(list(map(str, command)), cwd=folder, env=os.environ | {"PATH": path, "OMP_NUM_THREADS": "1"},
                            stdout=(folder / "out").open("w"), stderr=(folder / "err").open("w"))


def events(folder):
    path = folder / "runs/latest/decisions.jsonl"
    lines = path.read_text().splitlines() if path.exists() else []
    return [json.loads(line) for line in lines if line.endswith("}")]


def measure(hosts, folder, model, policy):
    """Returns the seconds of a follower's step, after all have joined."""
    seconds = MODELS[model][-1]
    first = start(hosts[0], folder / "0", model, "run", "--open", "--set", "cluster.backups=0",  # as simulated
                  "--sync", policy)
    runs = [first]
    try:
        while not (key := re.search(r"paceline join (\S+)", (folder / "0/err").read_text())):
            time.sleep(0.1)  # The token appears only in this file.
        runs += [start(host, folder / host, model, "join", key[1]) for host in hosts[1:]]
        since = None
        while since is None or time.monotonic() < since + seconds:
            if any(run.poll() is not None for run in runs):
                sys.exit("".join(path.read_text()[-2000:] for path in folder.glob("*/err")))
            time.sleep(0.5)  # The runs train meanwhile.
            seen = events(folder / "0")
            pushed = {event["push"][0] for event in seen if event["event"] == "pushed"}
            if since is None and len(pushed) == len(hosts):
                since = time.monotonic()
    finally:
        for run in runs:
            run.send_signal(signal.SIGTERM)
        for run in runs:
            run.wait()
    pushes = [event for event in seen if event["event"] == "pushed" and event["push"][0] > 0]
    first_of = {}
    for push in pushes:
        first_of.setdefault(push["push"][0], push["now"])
    begin = max(first_of.values())
    steps = [push for push in pushes if push["now"] > begin]
    return (pushes[-1]["now"] - begin) / 1e9 * len(first_of) / len(steps)


def simulated(model, policy):
    parameters, rate, step, _ = MODELS[model]
    cluster = {"server_host": "first", "parameters": parameters,
               "workers": [{"step": step + GRADIENT * parameters, "jitter": 0.02, "count": 4}],
               "network": {"bandwidth": PAYLOAD * rate * 1e6 / 8}}
    with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
        json.dump(cluster, file)
        file.flush()
        run = subprocess.run([BIN / "paceline", "sim", "--cluster", file.name, "--compare", policy, "--seconds", "2000",
                              "--seeds", "5", "--json"], capture_output=True, check=True)
    told = json.loads(run.stdout)["policies"][0]
    return told["seconds"] * 3 / sum(told["steps"][1:])


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--models", nargs="+", choices=MODELS, default=list(MODELS))
    parser.add_argument("--policies", nargs="+", choices=POLICIES, default=POLICIES)
    parser.add_argument("--runs", type=int, default=1, help="of each policy, in turn")
    args = parser.parse_args()
    print("| parameters | Mbit/s | policy | live | range | simulated | off by |\n|---|---|---|---|---|---|---|")
    for model in args.models:
        parameters, rate, *_ = MODELS[model]
        measured = {policy: [] for policy in args.policies}
        for policy in args.policies * args.runs:
            names = [f"paceline-{os.getpid()}-{i}" for i in range(5)]
            try:
                connect(names, rate, "50ms")
                with tempfile.TemporaryDirectory() as folder:
                    measured[policy].append(measure(names[1:], pathlib.Path(folder), model, policy))
            finally:
                for each in names:
                    subprocess.run(["ip", "netns", "delete", each], check=False)
            print(model, policy, measured[policy][-1], file=sys.stderr, flush=True)
        for policy, found in measured.items():
            median, told = statistics.median(found), simulated(model, policy)
            print(f"| {parameters:,} | {rate} | `{policy}` | {median:.3f} | {min(found):.3f} .. {max(found):.3f} | {told:.3f} "
                  f"| {told / median - 1:+.1%} |", flush=True)


if __name__ == "__main__":
    if sys.argv[1:2] == ["--worker"]:
        train(int(sys.argv[2]))
    else:
        main()
