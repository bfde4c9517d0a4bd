#!/usr/bin/env python3
"""What does a link between two hosts cost, beside plain TCP and the cipher's floor?

Both ends run on this machine's loopback, and the CPU time is that of both. The floor is TCP with AES-128-GCM, straight
between the payload and the socket's buffer. The link is Paceline's transport with two real gateways. A checkpoint's
copy uses requests instead of a link. The rows take turns, so other load slows all alike. The table has the medians.

    cmake --build --preset release --target link_cost
    bench/system/link.py                       about a minute
    bench/system/link.py --message-kib 512     the buckets of a push
"""

import argparse
import pathlib
import statistics
import subprocess
import sys

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
import live

_NAMES = {"tcp": "plain TCP", "cipher": "TCP and the cipher", "link": "a link", "requests": "a checkpoint's copy"}
_PIECE_BYTES = 4 << 20  # As in paceline/runtime/host/checkpoint_transfer.cc.


def measure(way: str, message_bytes: int, gigabytes: float) -> list[float]:
    """Returns CPU seconds for a GB, Gbit/s, and a round trip's wall time and CPU time in microseconds."""
    size, round_trips = (_PIECE_BYTES, 100) if way == "requests" else (message_bytes, 5000)
    total = max(1, round(gigabytes * 1e9 / size)) * size
    command = [str(live.PACELINE.with_name("link_cost")), way, str(size), str(total), str(round_trips)]
    cpu, wall, small_cpu, small_wall = map(float, subprocess.check_output(command).split())
    return [cpu / total * 1e9, 8 * total / wall / 1e9, small_wall / round_trips * 1e6, small_cpu / round_trips * 1e6]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--message-kib", type=int, default=4096, help="size of a payload, at least 32")
    parser.add_argument("--gigabytes", type=float, default=2, help="bytes of one measurement")
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    if args.message_kib < 32:
        parser.error("with --message-kib below 32, a round's messages would fill the link's queue")
    rounds = [
        {way: measure(way, args.message_kib << 10, args.gigabytes) for way in _NAMES} for _ in range(args.rounds)
    ]
    rows = []
    for way, name in _NAMES.items():
        cpu, *others = (statistics.median(column) for column in zip(*(done[way] for done in rounds), strict=True))
        rows.append([name, cpu, statistics.median(done[way][0] / done["cipher"][0] for done in rounds), *others])
    print(live.table(["", "CPU s per GB", "times the floor", "Gbit/s", "round trip, µs", "its CPU time, µs"], rows))


if __name__ == "__main__":
    main()
