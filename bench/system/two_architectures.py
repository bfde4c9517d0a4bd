#!/usr/bin/env python3
"""Does the wheel for aarch64 train one model together with an x86-64 machine, on glibc 2.28?

    bench/system/two_architectures.py
    bench/system/two_architectures.py exact       only this kind of run

This machine starts a run with the programs of `make build`. The benchmark builds the portable wheel for aarch64, and
installs it beside PyTorch. That host joins under QEMU, and loads glibc 2.28. Exits 1 if a host has trained nothing, or
if a result is wrong. It needs an x86-64 machine with Linux 6.7 or newer, micromamba, Debian's qemu-user-static, and
`tools/setup dist`.
"""

import argparse
import json
import os
import pathlib
import platform
import secrets
import shutil
import socket
import sys

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
import live
import numpy

_FOLDER = live.ROOT / "build/two-architectures"
_PYTHON = _FOLDER / "aarch64"
_RUNS = {
    "synchronous": ["--split-batches", "on", *live.FORCE_SHARING, *live.NO_TAKEOVER],
    "local": ["--split-batches", "on", "--merge"],
}
# The kernel starts each aarch64 program under QEMU, but only in this user namespace.
_REGISTER = (
    "cd /proc/sys/fs && mount -t binfmt_misc none binfmt_misc && cat /usr/lib/binfmt.d/qemu-aarch64.conf "
    ">binfmt_misc/register"
)
_EMULATE = ["unshare", "--map-root-user", "--mount", "sh", "-c", f'({_REGISTER}) && exec "$@"', "sh"]
_EMULATED = {
    "QEMU_CPU": "neoverse-n1",  # The default processor has SVE, which is slow to emulate.
    "QEMU_LD_PREFIX": str(live.ROOT / "build/wheel-libraries/aarch64/compiler/aarch64-conda-linux-gnu/sysroot"),
    "LD_LIBRARY_PATH": str(_PYTHON / "lib"),  # The sysroot has neither libstdc++ nor zlib.
}


def script():
    """Each worker runs this function."""
    import torch

    import paceline

    random = numpy.random.default_rng(1)
    inputs = torch.from_numpy(random.integers(-8, 9, (1024, 256)) / 8).float()
    labels = (inputs[:, :4] > 0).sum(1)
    torch.manual_seed(1)
    model = torch.nn.Sequential(torch.nn.Linear(256, 256), torch.nn.Tanh(), torch.nn.Linear(256, 5))
    optimizer = torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.9)
    loader = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(inputs, labels), batch_size=32)
    model, optimizer, loader = paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
    samples = 0
    for _ in paceline.epochs(2):
        for x, y in loader:
            optimizer.zero_grad()
            torch.nn.functional.cross_entropy(model(x), y).backward()
            optimizer.step()
            samples += len(y)
    weights = torch.nn.utils.parameters_to_vector(model.parameters()).tolist()
    loss = torch.nn.functional.cross_entropy(model(inputs), labels).item()
    live.report(
        system=[platform.machine(), os.confstr("CS_GNU_LIBC_VERSION")], samples=samples, weights=weights, loss=loss
    )


def install():
    """Builds the wheel, and installs it into a Python for aarch64."""
    version = "{}.{}".format(*sys.version_info)
    pip = [
        sys.executable,
        "-m",
        "pip",
        "install",
        "--quiet",
        "--disable-pip-version-check",
        "--upgrade",
        "--only-binary",
        ":all:",
    ]
    pip += [f"--platform=manylinux_2_{minor}_aarch64" for minor in range(17, 29)]
    pip += ["--target", _PYTHON / f"lib/python{version}/site-packages"]
    live.call(live.ROOT / "tools/dist", "aarch64")
    (wheel,) = live.ROOT.glob("dist/aarch64/*.whl")
    if not _PYTHON.exists():
        channel = ["--override-channels", "--channel", "conda-forge", "--platform", "linux-aarch64"]
        live.call(
            "micromamba", "create", "--quiet", "--yes", *channel, "--prefix", _PYTHON, f"python={version}", "libstdcxx"
        )
        # This version needs no CUDA on aarch64. But pip would choose its dependencies for x86-64.
        live.call(*pip, "--no-deps", "torch==2.10.0")
        live.call(*pip, wheel, "filelock", "typing-extensions", "sympy", "networkx", "jinja2", "fsspec")
    live.call(*pip, "--no-deps", wheel)


def start(folder, *words, **variables):
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    return live.process(*words, __file__, "--worker", cwd=folder, env=live.ENVIRONMENT | variables)


def result(folder, process):
    if process.wait(live.DEADLINE):
        sys.exit(f"The host in {folder} ended with {process.returncode}.")
    return json.loads((folder / "result.json").read_text())


def train(name):
    """Returns what the workers on x86-64 and on aarch64 have reported."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        key = f"127.0.0.1:{free.getsockname()[1]}/{secrets.token_hex(16)}"
    floor = ["--step-floor-ms", 600]  # This makes the two workers about equally fast.
    run = [live.PACELINE, "run", "--open", "--min-machines", 2, *_RUNS[name], *floor]
    join = [*_EMULATE, _PYTHON / "bin/python", "-m", "paceline", "join", "--listen", "127.0.0.1:0", *floor]
    x86, arm = _FOLDER / name / "x86_64", _FOLDER / name / "aarch64"
    with start(x86, *run, PACELINE_JOIN=key) as first, start(arm, *join, PACELINE_JOIN=key, **_EMULATED) as second:
        return result(x86, first), result(arm, second)


def distance(one, other):
    return float(numpy.abs(numpy.subtract(one["weights"], other["weights"])).max())


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("run", nargs="?", choices=_RUNS)
    only = parser.parse_args().run
    install()
    with start(_FOLDER / "alone", sys.executable, PYTHONPATH=str(live.PACELINE.parents[1] / "python")) as process:
        alone = result(_FOLDER / "alone", process)
    rows = []
    for name in [only] if only else _RUNS:
        x86, arm = train(name)
        is_right = arm["system"] == ["aarch64", "glibc 2.28"]
        is_right &= min(x86["samples"], arm["samples"]) > 0 and x86["samples"] + arm["samples"] == alone["samples"]
        # After a synchronous step each host runs its own optimizer.
        # After local steps both hosts get the same merged model.
        is_right &= (
            max(distance(x86, alone), distance(arm, alone)) < 1e-5
            if name == "synchronous"
            else distance(x86, arm) == 0
        )
        distances = [f"{distance(arm, other):.0e}" for other in (x86, alone)]
        rows.append([name, x86["samples"], arm["samples"], *distances, arm["loss"], "right" if is_right else "WRONG"])
    print(f"Alone, the script trains {alone['samples']} samples to a loss of {alone['loss']:.2f}.")
    print(
        live.table(
            ["run", "samples on x86-64", "on aarch64", "weights differ between hosts", "from alone", "loss", "result"],
            rows,
        )
    )
    return any(row[-1] != "right" for row in rows)


if __name__ == "__main__":
    sys.exit(script() if sys.argv[1:] == ["--worker"] else main())
