"""A stand-in for `python SCRIPT` that has imported its libraries already. Imports would take most of a case's time.

A server imports the libraries, but never Paceline. A client sends its arguments, folder, environment and open files.
The server forks a supervisor, which forks the script. The client passes signals on, and ends as the script does. The
script dies with the client.
"""

import atexit
import contextlib
import fcntl
import gc
import importlib
import json
import os
import runpy
import select
import signal
import socket
import sys

_MAX_DESCRIPTORS = 200
_MAX_REQUEST = 1 << 17


def call(address, *arguments):
    descriptors = [int(name) for name in os.listdir("/proc/self/fd") if os.path.exists(f"/proc/self/fd/{name}")]
    request = {
        "arguments": arguments,
        "folder": os.getcwd(),
        "environment": dict(os.environ),
        "descriptors": descriptors,
    }
    link = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    link.connect(address)
    socket.send_fds(link, [json.dumps(request).encode()], descriptors)
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGUSR1):
        signal.signal(number, lambda number, _: link.send(bytes([number])))
    code = int(link.recv(16))
    if code < 0:
        with contextlib.suppress(OSError):  # SIGKILL has no handler.
            signal.signal(-code, signal.SIG_DFL)
        signal.raise_signal(-code)
    sys.exit(code)


def serve(descriptor, *modules):
    """Serves the listening socket until the standard input closes."""
    gc.disable()
    for name in modules:
        importlib.import_module(name)
    gc.freeze()
    gc.enable()
    signal.signal(signal.SIGCHLD, lambda *_: os.waitpid(-1, os.WNOHANG))
    listener = socket.socket(fileno=int(descriptor))
    while sys.stdin not in select.select([listener, sys.stdin], [], [])[0]:
        link, _ = listener.accept()
        if os.fork() == 0:
            listener.close()
            return _run_script(*_fork_script(link))
        link.close()


def _fork_script(link):
    """Returns the request and its open files in the script's process. The supervisor never returns."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    text, files, _, _ = socket.recv_fds(link, _MAX_REQUEST, _MAX_DESCRIPTORS)
    if (script := os.fork()) == 0:
        link.close()
        os.setsid()
        return json.loads(text), files
    for file in files:
        os.close(file)
    ended = os.pidfd_open(script)
    while ended not in select.select([link, ended], [], [])[0]:
        number = link.recv(1)
        os.kill(script, number[0] if number else signal.SIGKILL)
    with contextlib.suppress(OSError):  # The client may have died.
        os.killpg(script, signal.SIGKILL)  # A loader may have left processes.
        link.send(b"%d" % os.waitstatus_to_exitcode(os.waitpid(script, 0)[1]))
    os._exit(0)


def _run_script(request, files):
    copies = [fcntl.fcntl(file, fcntl.F_DUPFD, max(request["descriptors"]) + 1) for file in files]
    for file in files:
        os.close(file)
    for copy, descriptor in zip(copies, request["descriptors"]):
        os.dup2(copy, descriptor)
        os.close(copy)
    os.chdir(request["folder"])
    os.environ.clear()
    os.environ.update(request["environment"])
    sys.argv = request["arguments"]
    sys.path[:1] = [request["folder"], *os.environ["PYTHONPATH"].split(os.pathsep)]
    if "PACELINE_WORKER" in os.environ:
        _attach()
    runpy.run_path(sys.argv[0], run_name="__main__")
    atexit._run_exitfuncs()
    sys.stdout.flush()
    os._exit(0)  # Taking the libraries down would copy most of the server's memory.


def _attach():
    """Calls the hooks that `paceline run` would have called after each import."""
    sys.modules.pop("sitecustomize", None)
    startup = importlib.import_module("sitecustomize")
    for name in [name for name in sys.modules if name in startup._HOOKS]:
        startup._attach(sys.modules[name], startup._random_state())


if __name__ == "__main__":
    {"call": call, "serve": serve}[sys.argv[1]](*sys.argv[2:])
