"""Gives a host this machine's Python packages and this very Paceline.

Each part is a folder in the cache's envs/. Its name has a hash of all that it was made from. It counts only if it has the file
`.done`, and it never changes after that. So runs can share it, and an interrupted build does no harm.
"""

from __future__ import annotations

import hashlib
import os
import platform
import re
import secrets
import subprocess
import sys
import sysconfig
import tempfile
import threading
import zipfile
from collections.abc import Sequence
from pathlib import Path

from paceline._ssh import packages
from paceline._ssh.host import Host, HostError
from paceline._ssh.packages import Files
from paceline.errors import InvalidArgument

_BUILD_SECONDS = 3 * 3600  # PyTorch for CUDA has several GB, and the host's link may be slow.

# Unequal hosts may share one home folder, so the GPU's driver belongs to the name of an environment.
_PROBE = r"""
mkdir -p "$1" && cd "$1"
libc=$(getconf GNU_LIBC_VERSION) || { echo "Paceline needs Linux with glibc; use another system or image there" >&2; exit 1; }
driver=$(cut -d. -f1 /sys/module/nvidia/version 2>/dev/null || ls /dev/kfd /dev/dxg 2>/dev/null || true)
printf '%s\0' "$(uname -m)" "${libc#* }" "$driver$UV_TORCH_BACKEND" "$PATH"
for entry in *; do
  case $entry in python-*) [ -x "$entry/bin/python" ] || continue ;; esac
  [ ! -e "$entry/.done" ] || printf '%s\0' "$entry"
done
"""

_CHECK_PYTHON = r"""
case $1 in "~/"*) set -- "$HOME/${1#??}" ;; esac
command -v "$1" >/dev/null && [ ! -d "$1" ] || { echo "there is no program $1; give --remote-python the path of a Python" >&2; exit 1; }
exec "$1" -c 'import sys
sys.path = [folder for folder in sys.path if folder]
import importlib.util
if sys.version_info < (3, 10):
    sys.exit(sys.executable + " is older than Python 3.10; leave out --remote-python, or name a newer one")
missing = [name for name in ("torch", "numpy", "safetensors") if not importlib.util.find_spec(name)]
if missing:
    sys.exit("%s lacks %s; install that there, or leave out --remote-python" % (sys.executable, " and ".join(missing)))
print(sys.executable)'
"""

# Standard input has Packages.pins. Each line of the output is a note for the user.
_BUILD = r"""
entry=$1 uv=$2 version=$3 downloads=$4
fail() {
  echo "$1, or name an existing environment with --remote-python" >&2
  find "$entry" -mindepth 1 ! -name .build-lock -delete
  exit 1
}
add() { "$uv" pip install --quiet --python "$entry/bin/python" "$@"; }
mkdir -p "$entry" && cd "$entry"
exec 9>.build-lock  # uv itself locks .lock.
flock 9
[ ! -e .done ] || [ ! -x bin/python ] || exit 0
rm -rf .done ./*
cat >pins
for kind in torch index system; do sed -n "s/^$kind //p" pins >$kind.txt; done

# Nothing bounds uv's default cache, but this folder expires like the environments.
if [ "$("$uv" cache dir)" = "${XDG_CACHE_HOME:-$HOME/.cache}/uv" ]; then
  mkdir -p "$downloads" && touch "$downloads"
  export UV_CACHE_DIR="$downloads"
fi
"$uv" venv --quiet --no-project --allow-existing --python "$version" "$entry" || fail "uv cannot get Python $version; install it there"

# The list is complete, so uv resolves nothing. Versions that contradict each other then work as they do on the first machine.
add --no-deps -r index.txt || fail "a package cannot be installed; uninstall it here, set an index in uv.toml there"
# Conda and Linux distributions have packages that are on no index, and that scripts rarely need.
add --no-deps -r system.txt 2>/dev/null || for pin in $(cat system.txt); do
  add --no-deps "$pin" 2>error && continue
  grep -qE 'No solution found|Failed to build' error || fail "$(cat error); check its disk and network"
  echo "goes on without $pin, which uv cannot install"
done

set -- -r torch.txt --excludes index.txt
no_torch="PyTorch cannot be installed; set an index or torch-backend in uv.toml there"
settings=$(cat "${UV_CONFIG_FILE:-${XDG_CONFIG_HOME:-$HOME/.config}/uv/uv.toml}" /etc/uv/uv.toml 2>/dev/null || true)
if [ -n "$UV_TORCH_BACKEND" ] || echo "$settings" | grep -q '^ *torch-backend'; then
  add "$@" || fail "$no_torch"
else
  if ! add "$@" --torch-backend auto 2>/dev/null; then
    add "$@" || fail "$no_torch"
    echo "got no PyTorch from pytorch.org, and has the build of its usual index"
  fi
  if nvidia-smi -L >/dev/null 2>&1; then
    bin/python -c 'import torch; torch.ones(1, device="cuda")' ||
      fail "this version of PyTorch cannot use the GPU; update the driver, set torch-backend in uv.toml there"
  fi
fi
sync -f .
touch .done
"""


class Environment:
    """What the hosts of one run need. The threads of all hosts share one object."""

    def __init__(self, remote_python: str, wheels: Sequence[str], scratch: Path) -> None:
        self._remote_python = remote_python
        self._scratch = scratch
        self._paceline = packages.paceline()
        self._wheels = {Path(wheel).name: self._read_wheel(wheel) for wheel in wheels}
        self._lock = threading.Lock()
        self._packages: packages.Packages | None = None  # The first host lists them, so that the run need not wait.
        sysconfig.get_config_vars()  # uv reads them. Before Python 3.12, a second thread can see them half loaded.

    def install(self, host: Host, folder: str) -> list[str]:
        """Returns the words that start Paceline on the host. `folder` is the host's copy of the working folder."""
        root = f"{host.cache}/envs"
        processor, glibc, driver, path, *names = host.run(_PROBE, root).split("\0")
        present = {f"{root}/{name}" for name in names}
        fitting = [files for name, files in self._wheels.items() if _fits(name, processor, glibc)]
        way_out = f"type `tools/portable-wheel {processor}` in Paceline's sources, and name that wheel with --remote-wheel"
        if not fitting and processor != platform.machine():
            raise HostError(f"its processor is {processor}, and this Paceline is for {platform.machine()}; {way_out}")
        entries = [self._place(host, "paceline", fitting[0] if fitting else self._paceline, present)]
        program = f"{entries[0]}/paceline/bin/paceline"
        failure = f"this Paceline does not run on its system, which has glibc {glibc}; {way_out}"
        host.run('touch "$1"; "$2" --version || { echo "$3" >&2; exit 1; }', entries[0], program, failure)

        paths = [Path(entry).resolve() for entry in os.environ.get("PYTHONPATH", "").split(":") if entry]
        if self._remote_python:
            python = host.run(_CHECK_PYTHON, self._remote_python).rstrip("\n")
        else:
            with self._lock:
                own = self._packages = self._packages or packages.Packages()
            compiled = [name for name in own.files if name.endswith(".so")]
            if compiled and processor != platform.machine():
                raise HostError(f"{compiled[0]} is from no index, and not for {processor}; install it there, and use --remote-python")
            if own.files:
                entries.append(self._place(host, "packages", own.files, present))
            paths += own.paths
            version = "{}.{}".format(*sys.version_info)
            venv = f"{root}/python-{_hash(version, sorted(own.pins), processor, glibc, driver)}"
            if venv not in present:
                host.say(f"installs {len(own.pins)} packages into {venv}; later runs use them again")
                uv = self._place(host, "uv", {"uv": self._uv(processor)}, present)
                downloads = f"{root}/downloads-{_hash(version, sorted(pin for pin in own.pins if pin.startswith('torch ')))}"
                pins = "\n".join(own.pins).encode()
                for note in host.run(_BUILD, venv, f"{uv}/uv", version, downloads, input=pins, seconds=_BUILD_SECONDS).splitlines():
                    host.say(note)
            host.run('touch -c "$@"', venv, *entries)  # The cache keeps what was used last.
            python = f"{venv}/bin/python"
        copies = [str(folder / source.relative_to(Path.cwd())) for source in paths if source.is_relative_to(Path.cwd())]
        commands = [os.path.dirname(program), *(f"{entry}/bin" for entry in entries[1:]), os.path.dirname(python), path]
        return ["env", f"PATH={':'.join(commands)}", f"PYTHONPATH={':'.join(entries + copies)}", f"PACELINE_PYTHON={python}", program]

    def _read_wheel(self, wheel: str) -> Files:
        try:
            with zipfile.ZipFile(wheel) as archive:
                files: Files = {name: archive.read(name) for name in archive.namelist() if not re.search(r"^/|\.\./|/$", name)}
        except (OSError, zipfile.BadZipFile) as error:
            raise InvalidArgument(f"cannot read {wheel}: {error}", "name a wheel of Paceline", "--remote-wheel") from None
        for name, own in self._paceline.items():
            if name.endswith(".py") and files.get(name) != _content(own):
                raise InvalidArgument(f"{wheel} is not this Paceline: {name} differs", "build both from the same sources", "--remote-wheel")
        return files

    def _place(self, host: Host, kind: str, files: Files, present: set[str]) -> str:
        """Returns a folder on the host that has these files."""
        entry = f"{host.cache}/envs/{kind}-{_hash([(name, _stamp(files[name])) for name in sorted(files)])}"
        if entry not in present:
            host.say(f"sending {kind}")
            files = files | {".done": b""}
            part = f"{host.cache}/envs/part-{secrets.token_hex(8)}"
            with tempfile.TemporaryDirectory(dir=self._scratch) as stage:
                for name, source in files.items():
                    copy = Path(stage, name)
                    copy.parent.mkdir(parents=True, exist_ok=True)
                    copy.write_bytes(_content(source))
                    copy.chmod(0o700)
                host.send(Path(stage), list(files), part)
            # If another run was faster, its folder stays. A folder without .done is the rest of an interrupted deletion.
            publish = 'if [ -d "$2" ] && [ ! -e "$2/.done" ]; then rm -rf "$2"; fi; mv -T "$1" "$2" || [ -e "$2/.done" ]; rm -rf "$1"'
            host.run(publish, part, entry)
        return entry

    def _uv(self, processor: str) -> Path:
        """Returns a program uv for that processor. A host's own uv may be too old."""
        try:
            from uv import find_uv_bin
        except ImportError:
            raise HostError(f"{sys.executable} lacks uv; type: pip install uv") from None
        if processor == platform.machine():
            return Path(find_uv_bin())
        target = tempfile.mkdtemp(dir=self._scratch)
        download = [find_uv_bin(), "pip", "install", "uv", "--python", sys.executable, "--python-platform", f"{processor}-manylinux_2_28"]
        done = subprocess.run([*download, "--quiet", "--target", target], capture_output=True, text=True)  # uv has its own deadlines.
        if done.returncode:
            raise HostError(f"{done.stderr}this machine cannot download uv for {processor}; use --remote-python")
        return Path(target, "bin/uv")


def _fits(wheel: str, processor: str, glibc: str) -> bool:
    """Reads the wheel's file name. A plain linux tag promises no version of glibc."""
    tags = re.findall(rf"linux(?:_2_(\d+))?_{re.escape(processor)}\.", wheel)
    return any(int(minor or 0) <= int(glibc.split(".")[1]) for minor in tags)


def _content(source: Path | bytes) -> bytes:
    return source if isinstance(source, bytes) else source.read_bytes()


def _stamp(source: Path | bytes) -> object:
    return hashlib.sha256(source).digest() if isinstance(source, bytes) else (source.stat().st_size, source.stat().st_mtime_ns)


def _hash(*values: object) -> str:
    return hashlib.sha256(repr(values).encode()).hexdigest()[:16]
