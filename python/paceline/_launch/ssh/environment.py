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

from paceline._launch.ssh import packages
from paceline._launch.ssh.host import Host, HostError
from paceline._launch.ssh.packages import Files
from paceline.errors import InvalidArgument

_BUILD_SECONDS = 3 * 3600  # PyTorch for CUDA has several GB, and the host's link may be slow.

# Unequal hosts may share one home folder, so the GPU's driver belongs to the name of an environment.
_PROBE = r"""
mkdir -p "$1" && cd "$1"
libc=$(getconf GNU_LIBC_VERSION) || { echo "Paceline needs Linux with glibc; use another system or image there" >&2; exit 1; }
driver=$(cut -d. -f1 /sys/module/nvidia/version 2>/dev/null || ls /dev/kfd /dev/dxg 2>/dev/null || true)
[ ! -e /dev/dxg ] || driver+=$(nvidia-smi --query-gpu=driver_version --format=csv,noheader | cut -d. -f1)  # WSL2
printf '%s\0' "$(uname -m)" "${libc#* }" "$driver$UV_TORCH_BACKEND" "$PATH"
for entry in *; do
  case $entry in python-*) [ -x "$entry/bin/python" ] || continue ;; esac
  [ ! -e "$entry/.done" ] || printf '%s\0' "$entry"
done
"""

_CHECK_PYTHON = r"""
case $1 in "~/"*) set -- "$HOME/${1#??}" ;; esac
command -v "$1" >/dev/null && [ ! -d "$1" ] || { echo "there is no program $1; correct --remote-python or its setting python" >&2; exit 1; }
exec "$1" -c 'import sys
sys.path = [folder for folder in sys.path if folder]
import importlib.util
if sys.version_info < (3, 10):
    sys.exit(sys.executable + " is older than Python 3.10; leave out --remote-python, or name a newer one")
missing = [name for name in ("torch", "numpy") if not importlib.util.find_spec(name)]
if missing:
    sys.exit("%s lacks %s; install that there, or leave out --remote-python" % (sys.executable, " and ".join(missing)))
print(sys.executable)'
"""

_CHECK_GPU = r"""
[ -n "${CUDA_VISIBLE_DEVICES-all}" ] && { [ -e /dev/kfd ] || nvidia-smi -L >/dev/null; } || exit 0
cd /; "$1" -c 'import torch; torch.cuda.is_available() or print(torch.__version__)' || true
"""
_LINK = 'mkdir -p "$(dirname "$2")"; [ -e "$2" ] || ln -sT "$1" "$2" || [ -e "$2" ]'

# Standard input has Packages.pins. Each line of the output is a note for the user.
_BUILD = r"""
entry=$1 uv=$2 version=$3 downloads=$4
fail() {
  echo "$1, or name an existing environment with --remote-python" >&2
  find "$entry" -mindepth 1 ! -name .build-lock -delete
  exit 1
}
add() { "$uv" pip install --quiet --python "$entry/bin/python" "$@"; }
# Returns 1 if the fault lies with the package.
try() {
  timeout "${seconds:-0}" "$uv" pip install --quiet --python "$entry/bin/python" "$@" 2>error &
  wait $! && return
  [ $? = 124 ] && return 1
  grep -qE 'No solution found|Failed to (download and )?build' error && ! grep -qE 'No space left|quota exceeded' error && return 1
  fail "$(cat error); check its disk and network"
}
leave_out() { echo "$1" >>left-out; cat error >>left-out.log; }
trap 'kill $!; exit 1' TERM  # timeout has its own process group.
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

# PyTorch comes first, because other packages build against it.
sed -n '/^torch==/p' torch.txt >first.txt
set -- -r first.txt --excludes index.txt
no_torch="PyTorch cannot be installed; set an index or torch-backend in uv.toml there"
settings=$(cat "${UV_CONFIG_FILE:-${XDG_CONFIG_HOME:-$HOME/.config}/uv/uv.toml}" /etc/uv/uv.toml 2>/dev/null || true)
if [ -n "$UV_TORCH_BACKEND" ] || echo "$settings" | grep -q '^ *torch-backend'; then
  add "$@" || fail "$no_torch"
else
  if add "$@" --torch-backend auto 2>/dev/null; then
    set -- "$@" --torch-backend auto
  else
    add "$@" || fail "$no_torch"
    echo "got no PyTorch from pytorch.org, and has the build of its usual index"
  fi
  checks_gpu=${CUDA_VISIBLE_DEVICES-all}
fi
for pin in $(grep -v ^torch== torch.txt); do try "$@" "$pin" || leave_out "$pin"; done

# The list is complete, so uv resolves nothing. Versions that contradict each other then work as they do on the first machine.
# Conda and Linux distributions have many packages that are on no index, so they get a list of their own.
failed=
for list in index.txt system.txt; do
  try --no-deps -r $list || for pin in $(cat $list); do try --no-deps "$pin" || failed+=" $pin"; done
done
# These builds now see PyTorch. A compilation of hours must not hold up the host.
for pin in $failed; do seconds=900 try --no-deps --no-build-isolation "$pin" || leave_out "$pin"; done

if [ -n "$checks_gpu" ] && nvidia-smi -L >/dev/null 2>&1; then  # Another user may have filled the GPU.
  bin/python -c 'import torch; torch.ones(1, device="cuda")' 2>error || grep -qE 'out of memory|busy or unavailable' error ||
    fail "this version of PyTorch cannot use the GPU ($(tail -n 1 error)); update the driver, set torch-backend in uv.toml there"
fi
sync -f .
touch .done
"""


class Environment:
    """What the hosts of one run need. The threads of all hosts share one object."""

    def __init__(self, remote_python: str, wheels: Sequence[str], scratch: Path, hf_cache: Sequence[str] = ()) -> None:
        self._hub = {folder: files for name in hf_cache for folder, files in packages.from_hugging_face(name).items()}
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
        way_out = f"type `make dist ARCH={processor}` in Paceline's sources, and name that wheel with --remote-wheel"
        if not fitting and processor != platform.machine():
            raise HostError(f"its processor is {processor}, and this Paceline is for {platform.machine()}; {way_out}")
        entries = [self._place(host, "paceline", fitting[0] if fitting else self._paceline, present)]
        program = f"{entries[0]}/paceline/bin/paceline"
        failure = f"this Paceline does not run on its system, which has glibc {glibc}; {way_out}"
        host.run('touch "$1"; "$2" --version || { echo "$3" >&2; exit 1; }', entries[0], program, failure)

        paths = [Path(entry).resolve() for entry in os.environ.get("PYTHONPATH", "").split(":") if entry]
        if named := host.settings.python or self._remote_python:
            python = host.run(_CHECK_PYTHON, named).rstrip("\n")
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
            if left_out := host.run('cat "$1/left-out" || true', venv).split():
                host.say(f"goes on without {', '.join(left_out[:100])}. {venv}/left-out.log says why. Delete that folder to try again")
            host.run('touch -c "$@"', venv, *entries)  # The cache keeps what was used last.
            python = f"{venv}/bin/python"
        if build := host.run(_CHECK_GPU, python, seconds=600).strip():
            way_out = "name another python, or set UV_TORCH_BACKEND in env, in --on hosts.toml"
            host.say(f"has a GPU, but its PyTorch {build[-40:]} uses only the CPU; {way_out}")
        copies = [str(folder / source.relative_to(Path.cwd())) for source in paths if source.is_relative_to(Path.cwd())]
        copies += filter(None, [host.settings.env.get("PYTHONPATH")])
        commands = [os.path.dirname(program), *(f"{entry}/bin" for entry in entries[1:]), os.path.dirname(python), path]
        variables = {"PATH": ":".join(commands), "PYTHONPATH": ":".join(entries + copies), "PACELINE_PYTHON": python}
        variables |= self._place_hub(host, f"{os.path.dirname(folder)}/huggingface", present)
        return ["env", *(f"{name}={value}" for name, value in variables.items()), program]

    def _place_hub(self, host: Host, cache: str, present: set[str]) -> dict[str, str]:
        """Returns the variables that make a script use only what --hf-cache names. The host then has this machine's revisions."""
        variables: dict[str, str] = {}
        host.run('[ ! -e "$1" ] || find "$1" -maxdepth 2 -type l -delete', cache)
        for folder, files in self._hub.items():
            kind, name = folder.split("/")
            names = {path: file for file, path in files.items()}  # A file that several revisions share travels once.
            entry = self._place(host, name, {file: path for path, file in names.items()}, present, is_data=True)
            for file in files.keys() - names.values():
                host.run(_LINK, f"{entry}/{names[files[file]]}", f"{entry}/{file}")
            host.run(f'touch "$1"; {_LINK}', entry, f"{cache}/{folder}")
            variables |= {"HF_HUB_OFFLINE": "1", packages.HF_VARIABLES[kind]: f"{cache}/{kind}"}
        return variables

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

    def _place(self, host: Host, kind: str, files: Files, present: set[str], is_data: bool = False) -> str:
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
                    if is_data and isinstance(source, Path):
                        copy.symlink_to(source)
                    else:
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
