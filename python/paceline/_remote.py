"""`paceline run --on` hands its command line to this module."""

import importlib.util
import os
import shlex
import sys

from paceline.errors import Error, InvalidArgument


def main(on: str, workers: str, runs: str, resume: str, script: str, *options: str) -> int:
    """Returns the exit code. `options` are all options except --on. `workers` and `resume` repeat two of them, or are empty."""
    if on != "ray":
        raise InvalidArgument(f"'{on}' is unknown", "write --on ray, or use --open and type `paceline join` on each machine", "--on")
    if workers == "0":
        raise InvalidArgument("nobody trains with 0 workers", "take 1 or more", "-np")
    if resume and not os.path.isabs(resume):
        raise InvalidArgument("Ray's nodes do not see this machine's runs", "give the run's absolute path on a shared disk", "--resume")
    if not all(map(importlib.util.find_spec, ["ray", "pyarrow"])):
        raise InvalidArgument(f"{sys.executable} lacks Ray or pyarrow", "type: pip install 'ray[train]'", "--on")
    from paceline._ray import run_command

    return run_command(shlex.split(script), options, int(workers or 0), runs)


if __name__ == "__main__":
    try:
        sys.exit(main(*sys.argv[1:]))
    except (Error, OSError) as error:
        print(f"paceline: {error}", file=sys.stderr)
        sys.exit(2 if isinstance(error, InvalidArgument) else 4 if isinstance(error, ConnectionError) else 5)
    except KeyboardInterrupt:
        sys.exit(130)
