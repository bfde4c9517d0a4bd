"""The shell programs that run on a host. `tools/lint` checks them with ShellCheck.

`Host.run` sends a program's text with each call, so it works before the host has Paceline. Pass all values as
arguments.
"""

from pathlib import Path

_FOLDER = Path(__file__).parent

BUILD_ENVIRONMENT = (_FOLDER / "build_environment.sh").read_text()
CHECKS = (_FOLDER / "checks.sh").read_text()
CHECK_PYTHON = (_FOLDER / "check_python.sh").read_text()
ENVIRONMENT = (_FOLDER / "environment.sh").read_text()
FIND_RESULTS = (_FOLDER / "find_results.sh").read_text()
HOLD = (_FOLDER / "hold.sh").read_text()
PROBES = (_FOLDER / "probes.sh").read_text()
PROLOGUE = (_FOLDER / "prologue.sh").read_text()
RECEIVE = (_FOLDER / "receive.sh").read_text()
WORKSPACE = (_FOLDER / "workspace.sh").read_text()
