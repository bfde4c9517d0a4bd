"""Makes one run of a row."""

import json
import os
import pathlib
import statistics

import huggingface_hub
import live
from rows import JOBS, Row

HERE = pathlib.Path(__file__).resolve().parent
MEGABITS = 1000


def measure(row: Row, way: str) -> dict:
    """Returns an entry for results.json."""
    job = JOBS[row.job]
    script = [HERE / job.script, row.job, row.steps]
    download(job.model)
    with (
        live.new_folder(f"{row.job}-{way}", live.ROOT / "build/fleet") as folder,
        live.hosts(len(row.hosts(way)), MEGABITS) as hosts,
    ):
        print(f"{row.key(way)}: runs in {folder}", flush=True)
        throttle = folder / "throttle.so"
        live.call("cc", "-O2", "-shared", "-fPIC", HERE / "throttle.c", "-o", throttle)
        hosts = [[*prefix, "env", *variables(row, way, host, throttle)] for host, prefix in enumerate(hosts)]
        if way == "paceline":
            machines = [live.Machine(hosts[0], job.options), *map(live.Machine, hosts[1:])]
            (report,) = live.train([live.Run(script, machines)], folder)
        else:
            report = live.train_plain(script, hosts, folder)
    for checkpoint in [*folder.rglob("*.safetensors"), *folder.rglob("*.pt")]:
        checkpoint.unlink(missing_ok=True)
    return entry_of(report)


def download(model: str) -> None:
    """The hosts cannot reach the Hub."""
    if model and not isinstance(huggingface_hub.try_to_load_from_cache(model, "model.safetensors"), str):
        huggingface_hub.snapshot_download(model, allow_patterns=["*.json", "*.txt", "model.safetensors"])


def variables(row: Row, way: str, host: int, throttle: pathlib.Path) -> list[str]:
    """Returns a host's environment. stopwatch.py reads BENCH_HOST."""
    settings = {
        "number": host,
        "ddp_size": len(row.slowdowns) if way == "ddp" else 1,
        "slowdown": row.slowdowns[host],
        "changes": [(change.second, change.slowdown) for change in row.changes if change.host == host],
        "throttle": str(throttle),
    }
    paths = filter(None, [HERE.parent, live.PACELINE.parents[1] / "python", os.environ.get("PYTHONPATH")])
    ddp = ["LOCAL_RANK=0", "LOCAL_WORLD_SIZE=1"] if way == "ddp" else []
    quiet = ["TRANSFORMERS_VERBOSITY=error", "TQDM_DISABLE=1"]
    return [
        f"BENCH_HOST={json.dumps(settings)}",
        f"PYTHONPATH={os.pathsep.join(map(str, paths))}",
        "HF_HUB_OFFLINE=1",
        *quiet,
        *ddp,
    ]


def entry_of(report: dict) -> dict:
    entry = {
        "seconds": round(report["seconds"], 2),
        "first_to_last_seconds": round(sum(report["step_seconds"]), 2),
        "median_step_seconds": round(statistics.median(report["step_seconds"]), 3),
        "loss": round(report["loss"], 4),
    }
    if summary := report.get("summary"):
        entry["mode"] = summary["mode"] or summary["policy"].partition(":")[0]
        entry["verdict"] = summary["verdict"]
        entry["claimed_speedup"] = summary["speedup"] and round(summary["speedup"], 2)
    return entry
