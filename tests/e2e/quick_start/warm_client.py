"""Hands `python SCRIPT` over to a server of `warm_python.py`, and stands in for the script's process."""

import contextlib
import marshal
import os
import re
import resource
import signal
import socket
import sys
import threading

FOLDER_VARIABLE = "WARM_PYTHON_FOLDER"
# Each server is named after the packages that it has imported. A script gets the first one that has all it needs.
SERVERS = [
    "torch",
    "torch+accelerate",
    "torch+accelerate+transformers",
    "torch+lightning",
    "torch+accelerate+transformers+lightning",
]
CATCHABLE_SIGNALS = signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}
# Python or a library reads these variables only once, at its start.
_STARTUP_VARIABLES = re.compile(
    r"PYTHON(?!PATH|UNBUFFERED)|(LD|LC|OMP|MKL|ATEN|TORCH|CUDA|HF|TRANSFORMERS|SLURM)_|(LANG|HOME|RANK|LOCAL_RANK)$"
)
_DEFAULTS = {"PYTHONHASHSEED": "0", "RANK": "0", "LOCAL_RANK": "0"}

is_server = False  # Forked scripts inherit it.


def fixed_state():
    """Returns the properties of this process that a fork cannot adopt."""
    with open("/proc/self/cgroup") as groups:
        return {
            "python": (sys.prefix, sys.version),
            "user": os.geteuid(),
            "cgroups": groups.read(),
            "namespaces": [os.readlink(f"/proc/self/ns/{kind}") for kind in ("user", "pid", "ipc", "uts")],
            **_DEFAULTS,
            **{name: value for name, value in os.environ.items() if _STARTUP_VARIABLES.match(name)},
        }


def hand_over():
    """Ends this process as the script ends. It returns only if the script must start cold."""
    if is_server or not (server := _choose_server()):
        return
    request = _describe_process()
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as link:
        try:
            link.connect(os.path.join(os.environ[FOLDER_VARIABLE], server))
            socket.send_fds(link, [marshal.dumps(request)], request["descriptors"])
            script = os.pidfd_open(int(link.recv(16)))
        except (OSError, ValueError):  # The server has declined, or lacks a package.
            return
        signal.pthread_sigmask(signal.SIG_BLOCK, CATCHABLE_SIGNALS)
        threading.Thread(target=_forward_signals, args=[script]).start()
        code = -signal.SIGKILL
        with contextlib.suppress(OSError, ValueError):
            link.send(b"start")
            code = int(link.recv(16))
    _exit_with(code)


def _choose_server():
    has_options = sys.orig_argv[1:] != sys.argv
    if has_options or not os.path.isfile(sys.argv[0]) or any(map(os.isatty, range(3))):
        return None
    with open(sys.argv[0], errors="replace") as script:
        imports = " ".join(re.findall(r"^ *(?:import .*|from \w+)", script.read(), re.M))
    needed = set(re.findall(r"\w+", imports)) & set(SERVERS[-1].split("+"))
    return needed and next(server for server in SERVERS if needed <= set(server.split("+")))


def _describe_process():
    os.umask(umask := os.umask(0))
    limits = [getattr(resource, name) for name in dir(resource) if name.startswith("RLIMIT_")]
    return {
        "fixed": fixed_state(),
        "pid": os.getpid(),
        "parent": os.getppid(),
        "executable": sys.executable,
        "command": sys.orig_argv,
        "environment": dict(os.environ),
        "descriptors": [int(name) for name in os.listdir("/proc/self/fd") if os.path.exists(f"/proc/self/fd/{name}")],
        "ignored": [int(number) for number in CATCHABLE_SIGNALS if signal.getsignal(number) == signal.SIG_IGN],
        "blocked": list(map(int, signal.pthread_sigmask(signal.SIG_BLOCK, []))),
        "limits": {limit: resource.getrlimit(limit) for limit in limits},
        "umask": umask,
    }


def _forward_signals(script):
    with contextlib.suppress(ProcessLookupError):
        while True:
            signal.pidfd_send_signal(script, signal.sigwait(CATCHABLE_SIGNALS))


def _exit_with(code):
    if code < 0:
        with contextlib.suppress(OSError):  # SIGKILL has no handler.
            signal.signal(-code, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [-code])
        signal.raise_signal(-code)
    os._exit(code)
