#!/usr/bin/env python3
"""How much of three machines' joint speed does a fine-tuning use over a slow network?

Three hosts train examples/lora.py with Hugging Face's Trainer. The second is half as fast as the first, the third a
fifth as fast. Each has a link of 20 Mbit/s, in both directions. The hosts are network namespaces of this machine, and
a floor on the time of a batch makes them slow. First each host trains alone for a while. Needs root.

    bench/lora_hosts.py                             about 4 minutes
"""

import argparse
import json
import os
import pathlib
import re
import signal
import subprocess
import sys
import tempfile
import time

ROOT = pathlib.Path(__file__).resolve().parents[1]
FLOORS = (250, 500, 1250)  # ms a batch


def ip(*words):
    subprocess.run(["ip", *words], check=True)


def connect(names, rate, queue="200ms"):
    """Creates hosts from 10.78.0.1 on. The first name is their switch. A full link buffers `queue`."""
    ip("netns", "add", names[0])
    ip("-n", names[0], "link", "add", "switch", "up", "type", "bridge")
    for i, name in enumerate(names[1:], 1):
        ip("netns", "add", name)
        ip("link", "add", "eth0", "netns", name, "type", "veth", "peer", f"port{i}", "netns", names[0])
        ip("-n", names[0], "link", "set", f"port{i}", "master", "switch", "up")
        ip("-n", name, "address", "add", f"10.78.0.{i}/24", "dev", "eth0")
        ip("-n", name, "link", "set", "lo", "up")
        ip("-n", name, "link", "set", "eth0", "up")
        # A host holds back what its link cannot carry yet. Only the switch drops packets.
        for space, device, most in ((name, "eth0", "1s"), (names[0], f"port{i}", queue)):
            subprocess.run(["tc", "-n", space, "qdisc", "add", "dev", device, "root", "tbf", "rate", rate,
                            "burst", "32kb", "latency", most], check=True)


def start(host, folder, floor, *words):
    folder.mkdir(exist_ok=True)
    path = f"{pathlib.Path(sys.executable).parent}:{os.environ['PATH']}"
    command = ["ip", "netns", "exec", host, ROOT / "build/release/bin/paceline", *words[:2], "--step-floor-ms", str(floor),
               ROOT / "examples/lora.py", "--width", "256", "--samples", "4000", *words[2:]]
    return subprocess.Popen(command, cwd=folder, env=os.environ | {"PATH": path, "OMP_NUM_THREADS": "1"},
                            stdout=(folder / "out").open("w"), stderr=(folder / "err").open("w"))


def until(folder, pattern):
    while not (found := re.search(pattern, (folder / "err").read_text())):
        time.sleep(0.1)
    return found[1]


def rate(folder):
    summary = json.loads((folder / "runs/latest/summary.json").read_text())
    return summary["batches"] / summary["seconds"], summary


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rate", default="20mbit")
    parser.add_argument("--epochs", default="2")
    args = parser.parse_args()
    names = [f"paceline-{os.getpid()}-{i}" for i in range(4)]
    alone = []
    with tempfile.TemporaryDirectory() as name:
        temporary = pathlib.Path(name)
        try:
            connect(names, args.rate)
            for i, floor in enumerate(FLOORS):
                folder = temporary / f"alone{i}"
                run = start(names[1], folder, floor, "run", "--open")
                until(folder, r"( a second: )")
                time.sleep(10)  # what is measured
                run.send_signal(signal.SIGTERM)
                run.wait()
                alone.append(rate(folder)[0])
            first = start(names[1], temporary / "1", FLOORS[0], "run", "--open", "--epochs", args.epochs)
            key = until(temporary / "1", r"paceline join (\S+)")
            others = [start(names[i], temporary / str(i), FLOORS[i - 1], "join", key, "--epochs", args.epochs)
                      for i in (2, 3)]
            for each in (first, *others):
                each.wait()
            together, summary = rate(temporary / "1")
        finally:
            for each in names:
                subprocess.run(["ip", "netns", "delete", each], check=False)
    print(f"alone {' + '.join(f'{each:.2f}' for each in alone)} = {sum(alone):.2f} batches a second")
    print(f"together {together:.2f}: {together / sum(alone):.3f} of the sum; {summary['local_steps']} local steps, "
          f"{summary['bytes']['pushed'] / 1e6:.1f} MB pushed, steps {summary['steps']}")


if __name__ == "__main__":
    main()
