#!/usr/bin/env python3
"""Asks the linker whether the pure folders are pure: no clock, thread, socket, file, environment.

tools/check_purity.py build/release
"""

import pathlib
import re
import subprocess
import sys

# The modules, and the folders that build them.
PURE = {
    "base": "base",
    "hash": "base",
    "json": "base",
    "sync": "sync",
    "coding": "coding",
    "processing": "processing",
    "optim": "optim",
    "compression": "compression",
    "protocol": "protocol",
    "core": "core",
    "parameter_server": "parameter_server",
    "audit": "audit",
    "lockstep": "lockstep",
    "cluster": "cluster",
    "coded": "parameter_server/push/coded",
    "sim": "sim",
    "compare": "experiments",
}
# Undefined symbols that a pure archive must not ask for.
IMPURE = re.compile(
    r"steady_clock::now|system_clock::now|high_resolution_clock::now|std::random_device"
    r"|std::thread|std::jthread|std::condition_variable|this_thread"
    r"|basic_(i|o|)f(stream|ilebuf)<|std::filesystem"
    r"|^(getenv|secure_getenv|setenv|socket|connect|bind|listen|accept|open|open64|fopen|fopen64"
    r"|__open(64)?_2|__read_chk|__recv_chk"  # _FORTIFY_SOURCE calls these instead.
    r"|read|write|recv|send|time|gettimeofday|clock_gettime|clock|rand|random|srand|getrandom"
    r"|pthread_create|fork|execve|nanosleep|usleep|sleep|pthread_mutex_lock)(@.*)?$"
)


def undefined(archive):
    output = subprocess.run(
        ["nm", "--undefined-only", "--demangle", str(archive)],
        capture_output=True,
        text=True,
        check=True,
    ).stdout
    member = ""
    for line in output.splitlines():
        if line.endswith(":"):
            member = line[:-1]
        elif line.strip().startswith("U "):
            yield member, line.strip()[2:]


def main():
    build = pathlib.Path(sys.argv[1] if len(sys.argv) > 1 else "build/release")
    archives = [build / "paceline" / folder / f"libpaceline_{name}.a" for name, folder in PURE.items()]
    archives.append(build / "tests/sim/libpaceline_checked_sim.a")
    found = [
        f"{archive}: {member} asks for {symbol}"
        for archive in archives
        if archive.exists()
        for member, symbol in undefined(archive)
        if IMPURE.search(symbol)
    ]
    if found:
        print("\n".join(found))
        return 1
    if missing := [str(archive) for archive in archives if not archive.exists()]:
        print(f"purity: {', '.join(missing)} not found; run `make test PRESET=release` first", file=sys.stderr)
        return 2
    print("purity: kept")
    return 0


if __name__ == "__main__":
    sys.exit(main())
