#!/usr/bin/env python3
"""How long do models that really compute take on one machine, under DDP, and under Paceline?

    bench/real_jobs.py --write                                measures for about two hours, and writes the README's table
    bench/real_jobs.py --jobs lora --hosts equal --repeats 1  measures one row once
    bench/real_jobs.py --repeats 0 --write                    writes the table from the results that exist

The two hosts are network namespaces with one core each, at 1 Gbit/s. So this needs root and two idle cores.
A control group gives the slower host a third of its core, from the moment when both scripts are ready to train.
Each run adds a line to the results, and the command skips the runs that are there. After a change of the code, name other results.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import json
import os
import pathlib
import re
import shutil
import signal
import statistics
import sys
import time
from collections.abc import Iterator
from typing import NamedTuple

import huggingface_hub
import live

sys.path.append(str(live.ROOT / "tests"))
from hosts import Hosts


class Job(NamedTuple):
    title: str
    steps: int
    model: str = ""  # Name on the Hugging Face Hub.
    options: tuple[str, ...] = ()


JOBS = {
    "lora": Job("DistilGPT-2, LoRA", 30, "distilbert/distilgpt2"),
    "resnet": Job("ResNet-50", 24, "microsoft/resnet-50"),
    "gpt": Job("DistilGPT-2", 24, "distilbert/distilgpt2"),
    "vgg": Job("VGG-16, `--code lowrank`", 10, options=("--code", "lowrank")),
}
WAYS = {"alone": "one machine", "paceline": "Paceline", "ddp": "DDP"}  # Paceline runs between the two others.
HOSTS = {"equal": "equal", "slower": "3× slower"}
MEGABITS = 1000
QUOTA_US, PERIOD_US = 3000, 9000
CGROUPS = pathlib.Path("/sys/fs/cgroup")


class Case(NamedTuple):
    job: str
    hosts: str
    way: str
    repeat: int

    @classmethod
    def of(cls, job: str, hosts: str, way: str, repeat: int) -> Case:
        """One run of the machine alone serves both kinds of hosts."""
        return cls(job, "one" if way == "alone" else hosts, way, repeat)


@contextlib.contextmanager
def control_group(host: int, is_slow: bool) -> Iterator[pathlib.Path]:
    """Gives the file that takes process ids. The group has priority over this machine's other programs."""
    if (CGROUPS / "cgroup.controllers").exists():  # Version 2.
        (CGROUPS / "cgroup.subtree_control").write_text("+cpu")
        root, settings = CGROUPS, {"weight": 10_000, "max": f"{QUOTA_US if is_slow else 'max'} {PERIOD_US}"}
    else:
        root, settings = CGROUPS / "cpu", {"shares": 100_000, "cfs_period_us": PERIOD_US, "cfs_quota_us": QUOTA_US if is_slow else -1}
    group = root / f"paceline-{os.getpid()}-{host}"
    group.mkdir()
    try:
        for name, value in settings.items():
            (group / f"cpu.{name}").write_text(str(value))
        yield group / "cgroup.procs"
    finally:
        live.wait_until(lambda: not (group / "cgroup.procs").read_text(), "the end of a host's processes")
        group.rmdir()


def measure(case: Case, script: list[object], program: pathlib.Path, folder: pathlib.Path) -> dict:
    """Returns the first host's result. Times are in seconds."""
    children = []

    def start(*words: object, **variables: str) -> None:
        host = len(children)
        hosts.limit(host, MEGABITS)
        command = ["taskset", "-c", sorted(os.sched_getaffinity(0))[host], *words, *script]
        children.append(hosts.start(host, folder / str(host), *command, HF_HUB_OFFLINE="1", BENCH_FOLDER=str(folder), **variables))

    def are_sound() -> bool:
        return not any(child.poll() for child in children) or sys.exit(f"A host has failed. Its logs are in {folder}.")

    def keys() -> list[str]:
        return re.findall(r"paceline join (\S+) ", (folder / "0/out").read_text() + (folder / "0/err").read_text())

    with control_group(0, False) as first, control_group(1, case.hosts == "slower") as second, Hosts(2) as hosts:
        begin = time.perf_counter()
        if case.way == "alone":
            start(sys.executable)
        elif case.way == "ddp":
            group = {"MASTER_ADDR": hosts.address(0), "MASTER_PORT": "29500", "GLOO_SOCKET_IFNAME": "eth0", "WORLD_SIZE": "2"}
            for rank in "01":
                start(sys.executable, DDP="1", RANK=rank, LOCAL_RANK="0", LOCAL_WORLD_SIZE="1", **group)
        else:
            start(program, "run", "--open", "--min-machines", 2, "-np", 1, *JOBS[case.job].options)
            live.wait_until(lambda: are_sound() and keys(), "the run's token")
            start(program, "join", keys()[0], "-np", 1)
        live.wait_until(lambda: are_sound() and len(list(folder.glob("ready-*"))) == len(children), "the scripts' start")
        for host, members in enumerate((first, second)):
            for pid in hosts.pids(host):
                with contextlib.suppress(ProcessLookupError):
                    members.write_text(str(pid))
        (folder / "go").touch()
        live.wait_until(lambda: children[0].poll() == 0 or not are_sound(), "the run's end")
        result = {"command": time.perf_counter() - begin}
        result["bytes_sent"], result["bytes_received"] = hosts.traffic(0)
    result |= json.loads((folder / "0/result.json").read_text())
    result["steady"] = statistics.median(result["each"][len(result["each"]) // 3 :])
    if case.way == "paceline":
        summary = json.loads((folder / "0/runs/latest/summary.json").read_text())
        result |= {key: summary[key] for key in ("mode", "reason", "verdict", "differences")}
        result |= {"claim": summary["speedup"], "steps_of_workers": summary["steps"]}
    for checkpoints in list(folder.glob("*/runs/*/checkpoints")):
        shutil.rmtree(checkpoints, ignore_errors=True)
    return result | {"logs": str(folder)}


def runs_of(results: dict[Case, dict], job: str, hosts: str, way: str) -> dict[int, dict]:
    return {case.repeat: result for case, result in results.items() if case == Case.of(job, hosts, way, case.repeat)}


def ratios_table(results: dict[Case, dict]) -> str:
    """A machine's speed drifts, so each figure is the median over pairs of runs from the same repeat."""
    rows = []
    for job, hosts, way in itertools.product(JOBS, HOSTS, ("alone", "ddp")):
        others = runs_of(results, job, hosts, way)
        pairs = [(ours, others[repeat]) for repeat, ours in runs_of(results, job, hosts, "paceline").items() if repeat in others]
        if pairs:
            ratios = [statistics.median(ours[key] / other[key] for ours, other in pairs) for key in ("train", "steady", "command")]
            outside = statistics.median(ours["command"] - ours["train"] - other["command"] + other["train"] for ours, other in pairs)
            rows.append([job, hosts, WAYS[way], len(pairs), *ratios, outside])
    return live.table(["job", "hosts", "Paceline over", "pairs", "train()", "steady step", "command", "more seconds outside train()"], rows)


def readme_table(results: dict[Case, dict]) -> str:
    def cell(runs: dict[int, dict]) -> str:
        if not runs:
            return "not run"
        seconds, loss = (statistics.median(run[key] for run in runs.values()) for key in ("train", "loss"))
        modes = "/".join(sorted({run.get("mode") or "" for run in runs.values()}))
        return f"{seconds:.0f} s ({loss:.2f}) {modes}".strip()

    ways = ("alone", "ddp", "paceline")
    rows = [
        [JOBS[job].title, HOSTS[hosts], *(cell(runs_of(results, job, hosts, way)) for way in ways)]
        for hosts, job in itertools.product(HOSTS, JOBS)
    ]
    return live.table(["job", "second machine", *map(WAYS.get, ways)], rows)


def download(model: str) -> None:
    """The hosts cannot reach the Hub."""
    if model and not isinstance(huggingface_hub.try_to_load_from_cache(model, "model.safetensors"), str):
        huggingface_hub.snapshot_download(model, allow_patterns=["*.json", "*.txt", "model.safetensors"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for option, names in (("--jobs", JOBS), ("--ways", WAYS), ("--hosts", HOSTS)):
        parser.add_argument(option, nargs="+", choices=names, default=list(names))
    parser.add_argument("--repeats", type=int, default=3, help="runs of each case (default: 3)")
    parser.add_argument("--text", type=os.path.abspath, help="a file for the language models (default: Python's manual)")
    parser.add_argument("--bin", type=pathlib.Path, default=live.PACELINE.parent, help="the folder of a build's programs")
    parser.add_argument("--results", type=pathlib.Path, default=live.ROOT / "build/real_jobs/results.jsonl", help="logs go beside it")
    size = parser.add_mutually_exclusive_group()
    size.add_argument("--steps", type=int, help="steps of a short trial")
    size.add_argument("--write", action="store_true", help="write the README's table")
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # The hosts must end too.
    setting = {"trial_steps": args.steps, "text": args.text, "bin": str(args.bin.resolve())}
    lines = list(map(json.loads, args.results.read_text().splitlines())) if args.results.exists() else []
    if lines and (args.repeats or lines[0]["setting"]["trial_steps"]) and lines[0]["setting"] != setting:
        parser.error(f"{args.results} has runs with {lines[0]['setting']}; pass the same options, or other --results")
    results = {Case(*map(line.get, Case._fields)): line for line in lines}
    for repeat, job, hosts in itertools.product(range(args.repeats), args.jobs, args.hosts):
        for way in reversed(args.ways) if repeat % 2 else args.ways:
            if (case := Case.of(job, hosts, way, repeat)) in results:
                continue
            download(JOBS[job].model)
            script = [live.ROOT / "bench/real_job.py", job, args.steps or JOBS[job].steps, *filter(None, [args.text])]
            with live.new_folder("-".join(map(str, case)), args.results.parent) as folder:
                results[case] = case._asdict() | measure(case, script, args.bin.resolve() / "paceline", folder)
            with args.results.open("a") as file:
                print(json.dumps(results[case] | {"setting": setting}), file=file)
            print(json.dumps(results[case]), flush=True)
    print(ratios_table(results), readme_table(results), sep="\n\n")
    if args.write:
        live.publish("README.md", "real_jobs", readme_table(results))


if __name__ == "__main__":
    main()
