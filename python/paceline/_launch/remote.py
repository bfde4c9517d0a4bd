"""`paceline run --on`, `train --on`, `doctor --on` and `fetch` hand their command line to this module, as JSON."""

import importlib.util
import json
import os
import pathlib
import shlex
import sys
import tempfile
from typing import Any

from paceline._launch.training import Training
from paceline.errors import Error, InvalidArgument


def on_ray(
    workers: int | None,
    runs: str,
    resume: str,
    script: list[str],
    options: list[str],
    training: Training | None = None,
) -> int:
    """Returns the exit code. `options` are all options except --on. `workers` and `resume` repeat two of them."""
    if workers == 0:
        raise InvalidArgument("nobody trains with 0 workers", "take 1 or more", "-np")
    if resume and not os.path.isabs(resume):
        raise InvalidArgument(
            "Ray's nodes do not see this machine's runs", "give the run's absolute path on a shared disk", "--resume"
        )
    if not all(map(importlib.util.find_spec, ["ray", "pyarrow"])):
        raise InvalidArgument(f"{sys.executable} lacks Ray or pyarrow", "type: pip install 'ray[train]'", "--on")
    from paceline._launch.ray_cluster import run_command, train_command

    if training:
        return train_command(training, options, runs)
    return run_command(script, options, workers or 0, runs)


def main(command: str, request: dict[str, Any], script: str = "", *options: str) -> int:
    if "training" in request:
        request["training"] = Training(**request["training"], program=shlex.split(script))
    if command == "ray":
        return on_ray(**request, script=shlex.split(script), options=list(options))
    if not all(map(importlib.util.find_spec, ["pathspec", "tomli"])):
        raise InvalidArgument(
            f"{sys.executable} lacks pathspec or tomli",
            "activate your environment, or type: pip install pathspec tomli",
        )
    from paceline._launch.ssh import doctor, fetch, launch

    with tempfile.TemporaryDirectory(prefix="paceline-ssh-", ignore_cleanup_errors=True) as scratch:
        if command == "fetch":
            return fetch.fetch(pathlib.Path(request["run"]), pathlib.Path(scratch), request["on"])
        if command == "doctor":
            return doctor.examine(**request, scratch=pathlib.Path(scratch))
        return launch.launch(
            launch.Request(**request, script=shlex.split(script), options=list(options)), pathlib.Path(scratch)
        )


def _report(error: Error | OSError, prints_json: bool) -> int:
    """Prints the error as the program would, and returns the exit code."""
    code = 2 if isinstance(error, InvalidArgument) else 4 if isinstance(error, ConnectionError) else 5
    print(f"paceline: {error}", file=sys.stderr)
    if prints_json:
        where, what, fix = (error.where, error.what, error.fix) if isinstance(error, Error) else ("", str(error), "")
        print(json.dumps({"error": {"code": code, "where": where, "what": what, "fix": fix}}))
    return code


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1], json.loads(sys.argv[2]), *sys.argv[3:]))
    except (Error, OSError) as error:
        sys.exit(_report(error, json.loads(sys.argv[2]).get("training", {}).get("prints_json", False)))
    except KeyboardInterrupt:
        sys.exit(130)
