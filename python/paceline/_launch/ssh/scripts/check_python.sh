#!/bin/bash -e
# Usage: check_python.sh PYTHON
# Prints the full path of a Python that the user has named, or fails if it cannot run a worker.

case $1 in \~/*) set -- "$HOME/${1#??}" ;; esac
if ! command -v "$1" >/dev/null || [ -d "$1" ]; then
  echo "there is no program $1; correct --remote-python or its setting python" >&2
  exit 1
fi
exec "$1" -c 'import sys
sys.path = [folder for folder in sys.path if folder]
import importlib.util
if sys.version_info < (3, 10):
    sys.exit(sys.executable + " is older than Python 3.10; leave out --remote-python, or name a newer one")
missing = [name for name in ("torch", "numpy") if not importlib.util.find_spec(name)]
if missing:
    sys.exit("%s lacks %s; install that there, or leave out --remote-python" % (sys.executable, " and ".join(missing)))
print(sys.executable)'
