#!/usr/bin/env python3
"""Counts the results of audits on a CPU that rounds as a GPU does.

A mean must always pass, and no other loss may pass as one.
"""

import argparse
import collections
import itertools
import pathlib
import sys

sys.path.extend(
    str(pathlib.Path(__file__).resolve().parents[2] / "tests" / folder) for folder in ("", "python", "device")
)

import audit_jobs
import audit_trial
from paceline._base.backend import AuditResult, Effect

GPUS = {"equal": [0, 0], "different": [0, 1]}
MODELS = ["resnet18", "resnet50", "smollm2"]


def describe(found):
    findings = [f"{Effect(effect).name} {kind}" for effect, kind in found["findings"][:1]]
    return ", ".join([AuditResult(found["result"]).name, *findings]).lower()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--models", nargs="+", choices=MODELS, default=MODELS)
    parser.add_argument(
        "--precisions", nargs="+", choices=audit_jobs.PRECISIONS, default=audit_jobs.PRECISIONS, help="of the ResNets"
    )
    parser.add_argument("--losses", nargs="+", choices=audit_jobs.LOSSES, default=["mean"])
    parser.add_argument("--gpus", nargs="+", choices=GPUS, default=GPUS)
    parser.add_argument("--audits", type=int, default=20)
    parser.add_argument("--width", type=int, default=64, help="channels of a ResNet's first layer")
    parser.add_argument("--size", type=int, default=48, help="pixels of a picture's side")
    options = parser.parse_args()
    for model, loss, gpus in itertools.product(options.models, options.losses, options.gpus):
        for precision in ["bfloat16"] if model == "smollm2" else options.precisions:
            if model == "smollm2":
                job = audit_jobs.language_model(loss)
            else:
                job = audit_jobs.resnet(int(model[-2:]), precision, loss, options.width, options.size)
            audits = audit_trial.audit(job, GPUS[gpus], options.audits)
            counts, limit = collections.Counter(map(describe, audits)), max(found["limit"] for found in audits)
            print(f"{model}, {precision}, {loss}, {gpus} GPUs: {dict(counts)}, widest limit {limit:.0%}", flush=True)


if __name__ == "__main__":
    main()
