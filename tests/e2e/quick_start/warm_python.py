"""Forks the tests' scripts from servers that have imported their libraries. Imports would take most of a test's time.

A test or a run starts `python SCRIPT` as usual, and `sitecustomize.py` turns that process into a client. A server
forks a supervisor, which forks the script. The script adopts the client's arguments, environment, open files, limits
and network. The client forwards signals and ends as the script does, and the script dies with the client. To Paceline,
the client looks like a wrapper such as `conda run`. A server never imports Paceline.

CONTRIBUTING.md says which scripts start cold.
"""

import atexit
import builtins
import contextlib
import ctypes
import fcntl
import gc
import importlib
import io
import marshal
import os
import resource
import select
import signal
import socket
import subprocess
import sys
import tempfile
import types

import warm_client

_MODULES = {
    "torch": ["torch", "torch._dynamo", "numpy.random"],
    "accelerate": ["accelerate"],
    "transformers": ["transformers.trainer"],
    "lightning": ["lightning"],
}
_MAX_DESCRIPTORS = 253  # Linux's limit for one message.
_MAX_REQUEST_BYTES = 1 << 18
_PR_SET_PDEATHSIG = 1
_libc = ctypes.CDLL(None, use_errno=True)


@contextlib.contextmanager
def servers(environment):
    """Yields the variables that make a script warm. This file's folder must also be in the script's PYTHONPATH."""
    environment = {**environment, "PYTHONPATH": "", "PYTHONHASHSEED": "0", "PYTHONUNBUFFERED": "1"}
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        for name in warm_client.SERVERS:
            with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
                listener.bind(os.path.join(folder, name))
                listener.listen()
                command = [sys.executable, __file__, name, str(listener.fileno())]
                server = subprocess.Popen(
                    command, env=environment, stdin=subprocess.PIPE, pass_fds=[listener.fileno()]
                )
            stack.enter_context(server)
            stack.callback(server.kill)
        yield {warm_client.FOLDER_VARIABLE: folder}


def _serve(name, descriptor):
    """Serves until the standard input closes. It returns only in a script's process."""
    warm_client.is_server = True
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    listener, fixed = socket.socket(fileno=int(descriptor)), warm_client.fixed_state()
    _wait_for_client(listener)  # Most sessions of pytest need few of the servers.
    variables = _import_packages(name.split("+"))
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    while True:
        link, _ = listener.accept()
        if os.fork() == 0:
            break
        link.close()
        _wait_for_client(listener)

    listener.close()
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    text, files, _, _ = socket.recv_fds(link, _MAX_REQUEST_BYTES, _MAX_DESCRIPTORS)
    if not text or (request := marshal.loads(text))["fixed"] != fixed:
        os._exit(0)
    _fork_script(link, request, files)
    _adopt_files(files, request["descriptors"])
    os.environ.clear()
    os.environ.update(variables | request["environment"])
    _restart_interpreter(request)
    signal.pthread_sigmask(signal.SIG_SETMASK, request["blocked"])


def _wait_for_client(listener):
    if sys.stdin in select.select([listener, sys.stdin], [], [])[0]:
        os._exit(0)


def _import_packages(packages):
    """Returns the environment variables that the imports have set."""
    before = set(os.environ.items())
    gc.disable()
    for package in packages:
        for module in _MODULES[package]:
            importlib.import_module(module)
    gc.freeze()  # A collection in a fork would copy all pages.
    gc.enable()
    return dict(os.environ.items() - before)


def _fork_script(link, request, files):
    """Returns in the script's process, once the client forwards signals. The supervisor never returns."""
    ready, ready_writer = os.pipe()
    if script := os.fork():
        for file in (*files, ready_writer):
            os.close(file)
        try:
            if os.read(ready, 1):
                _supervise(script, link)
        finally:
            os._exit(0)
    try:
        _libc.prctl(_PR_SET_PDEATHSIG, int(signal.SIGKILL))
        os.setpgid(0, 0)
        _adopt_process(request)
        os.write(ready_writer, b"1")
        link.send(b"%d" % os.getpid())
        if not link.recv(16):
            os._exit(1)
    except (OSError, ValueError):  # The client has died, or starts cold because we lack a permission.
        os._exit(1)
    link.close()
    os.close(ready)
    os.close(ready_writer)


def _supervise(script, link):
    endings = select.poll()
    endings.register(link, select.POLLHUP)
    endings.register(os.pidfd_open(script), select.POLLIN)
    endings.poll()
    os.killpg(script, signal.SIGKILL)  # A loader may have left processes.
    link.send(b"%d" % os.waitstatus_to_exitcode(os.waitpid(script, 0)[1]))


def _adopt_process(request):
    client = request["pid"]
    for kind in ("net", "mnt"):
        if not os.path.samefile(path := f"/proc/{client}/ns/{kind}", f"/proc/self/ns/{kind}"):
            with open(path, "rb") as namespace:
                if _libc.setns(namespace.fileno(), 0):
                    raise OSError(ctypes.get_errno(), f"cannot enter {path}")
    os.chdir(f"/proc/{client}/cwd")
    os.umask(request["umask"])
    os.sched_setaffinity(0, os.sched_getaffinity(client))
    os.setpriority(os.PRIO_PROCESS, 0, os.getpriority(os.PRIO_PROCESS, client))
    for limit, values in request["limits"].items():
        resource.setrlimit(limit, values)
    signal.pthread_sigmask(signal.SIG_BLOCK, warm_client.CATCHABLE_SIGNALS)
    for number in warm_client.CATCHABLE_SIGNALS:
        default = signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL
        signal.signal(number, signal.SIG_IGN if number in request["ignored"] else default)
    # Several scripts signal their agent.
    script, original = os.getpid(), os.getppid
    os.getppid = lambda: request["parent"] if os.getpid() == script else original()


def _adopt_files(files, descriptors):
    copies = [fcntl.fcntl(file, fcntl.F_DUPFD, max(descriptors) + 1) for file in files]
    for file in files:
        os.close(file)
    for copy, descriptor in zip(copies, descriptors):
        os.dup2(copy, descriptor)
        os.close(copy)


def _restart_interpreter(request):
    """Repeats the steps of Python's start, and of the imports, that differ between processes."""
    import numpy
    import torch

    # Paceline must see these generators as unseeded. The module `random` reseeds itself in a fork.
    torch.default_generator.manual_seed(int.from_bytes(os.urandom(8), "little"))
    numpy.random.set_bit_generator(numpy.random.MT19937())
    tempfile.tempdir = None
    sys.stdout.reconfigure(write_through=bool(os.environ.get("PYTHONUNBUFFERED")))
    sys.executable, sys.orig_argv, sys.argv = request["executable"], request["command"], request["command"][1:]
    sys.path[:1] = map(os.path.abspath, os.environ["PYTHONPATH"].split(os.pathsep))
    sys.modules.pop("sitecustomize", None)
    importlib.import_module("sitecustomize")
    sys.path.insert(0, os.path.dirname(os.path.realpath(sys.argv[0])))


def _call_import_hooks():
    """Calls the hooks that `paceline run` would have called after each import."""
    finder = sys.meta_path[0]
    if type(finder).__name__ != "_Finder":
        return
    startup = finder.find_spec.__globals__
    patched = {}
    for name, module in list(sys.modules.items()):  # They are in the order in which their imports have ended.
        if name.partition(".")[0] in ("accelerate", "transformers", "peft", "lightning"):
            # In a cold start, `from safetensors.torch import save_file` would have found the patched function.
            vars(module).update({key: patched[id(old)] for key, old in vars(module).items() if id(old) in patched})
        if name in startup["_HOOKS"]:
            functions = {key: old for key, old in vars(module).items() if type(old) is types.FunctionType}
            startup["_attach"](module, finder._first_state)
            patched |= {id(old): vars(module)[key] for key, old in functions.items() if vars(module)[key] is not old}


def _load_script():
    """Returns the script's code and its globals."""
    sys.modules["warm_python"] = sys.modules["__main__"]
    main = sys.modules["__main__"] = types.ModuleType("__main__")
    main.__file__, main.__builtins__ = os.path.abspath(sys.argv[0]), builtins
    with open(main.__file__, "rb") as source:
        return compile(source.read(), main.__file__, "exec"), vars(main)


def _exit_early():
    """Runs as the last exit handler, after the script's threads have ended.

    Unloading the libraries would copy most of the server's memory, and take three times as long as the start.
    """
    if not isinstance(_exit_code, int):
        return
    files = [obj for obj in gc.get_objects() if type(obj) in (io.TextIOWrapper, io.BufferedWriter)]
    for file in (*files, sys.stdout, sys.stderr):
        with contextlib.suppress(OSError, ValueError):
            file.flush()
    os._exit(_exit_code)


if __name__ == "__main__":
    _exit_code = None  # After an uncaught error, Python exits by itself.
    atexit.register(_exit_early)
    _serve(*sys.argv[1:])
    _call_import_hooks()
    try:
        exec(*_load_script())
        _exit_code = 0
    except BaseException as error:
        if isinstance(error, SystemExit):
            _exit_code = error.code or 0
        error.__traceback__ = error.__traceback__.tb_next  # The traceback begins in the script.
        raise
