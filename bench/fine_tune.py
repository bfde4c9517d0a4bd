#!/usr/bin/env python3
"""How much sooner do two hosts fine-tune all 82 million weights of DistilGPT-2 to the same held-out loss?

An unchanged Trainer really computes, with one core for each host and for the machine alone. The time is that of `trainer.train()`.
The hosts are network namespaces, so this needs root. The cache keeps each last result.

    bench/fine_tune.py losses                  the losses of one machine, in about 6 minutes; it times nothing
    bench/fine_tune.py alone paceline --write  needs two idle cores for about 4 minutes
"""

from __future__ import annotations

import argparse
import json
import os
import pathlib
import statistics
import time

import live
import tasks
import torch

FILE = pathlib.Path(__file__).resolve()
MODEL = "distilbert/distilgpt2"
TOKENS, MICRO_BATCH, ACCUMULATION, HELD_OUT = 64, 4, 2, 32
TIMED_STEPS = 6  # The machine alone needs the same time for each later step.


def work(steps: int, is_alone: bool) -> None:
    from transformers import AutoModelForCausalLM, AutoTokenizer, Trainer, TrainerCallback, TrainingArguments, set_seed

    before, after = [], []

    class Stopwatch(TrainerCallback):
        def on_pre_optimizer_step(self, *_: object, **__: object) -> None:
            before.append(time.perf_counter())

        def on_optimizer_step(self, *_: object, **__: object) -> None:
            after.append(time.perf_counter())

    set_seed(1)
    rows = torch.tensor(AutoTokenizer.from_pretrained(MODEL)(tasks.TEXT.decode(), verbose=False).input_ids).unfold(0, TOKENS, TOKENS)
    rows = rows[torch.randperm(len(rows))]
    test, train = rows[:HELD_OUT], rows[HELD_OUT:][: MICRO_BATCH * ACCUMULATION * steps]
    model = AutoModelForCausalLM.from_pretrained(MODEL)
    arguments = TrainingArguments("out", per_device_train_batch_size=MICRO_BATCH, gradient_accumulation_steps=ACCUMULATION, use_cpu=True,
                                  num_train_epochs=1, save_strategy="no", logging_strategy="no", report_to=[], disable_tqdm=True)
    live.wait_for_all()
    dataset = [{"input_ids": row, "labels": row} for row in train]
    trainer = Trainer(model, arguments, train_dataset=dataset, callbacks=[Stopwatch()] if is_alone else None)
    begin = time.perf_counter()
    trainer.train()
    result = {"seconds": time.perf_counter() - begin}
    if is_alone:
        result["step"] = statistics.median(end - start for start, end in zip(after, after[1:]))
        result["optimizer"] = statistics.median(end - start for start, end in zip(before, after))
    with torch.no_grad():
        live.report(**result, loss=model.eval()(input_ids=test, labels=test).loss.item())


def alone(steps: int) -> dict:
    with live.new_folder("alone") as folder:
        return live.train_plain([FILE, "alone", "--work", "--steps", steps], [[]], folder)


def loss_alone(steps: int) -> float:
    return tasks.cached(f"distilgpt2-alone-{steps}", lambda: alone(steps)["loss"])


def together(steps: int, megabits: int, keep_in: pathlib.Path | None) -> dict:
    with live.hosts(2, megabits) as hosts, live.new_folder("distilgpt2", keep_in) as folder:
        cores = sorted(os.sched_getaffinity(0))
        machines = [live.Machine([*host, "env", "HF_HUB_OFFLINE=1", "taskset", "-c", cores[i]]) for i, host in enumerate(hosts)]
        return live.train([live.Run([FILE, "paceline", "--work", "--steps", steps], machines)], keep_in=folder)[0]


def table_of(one: dict, two: dict, steps: int, megabits: int) -> str:
    def speedup(steps_alone: float) -> float:
        return (one["seconds"] + (steps_alone - TIMED_STEPS) * one["step"]) / two["seconds"]

    row = {
        "Mbit/s": megabits,
        "same steps": speedup(steps),
        "measured": speedup(tasks.equivalent_steps(two["loss"], steps, loss_alone)),
        "claimed": two["summary"]["speedup"],
        "loss": f"{two['loss']:.4f}",
        "loss alone": f"{loss_alone(steps):.4f}",
        "the run's choice": two["summary"]["reason"],
    }
    note = f"Alone, the script makes {steps} steps of {one['step']:.1f} s, of which the optimizer takes {one['optimizer']:.2f} s."
    return f"{live.table(list(row), [list(row.values())])}\n\n{note}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="+", choices=["losses", "alone", "paceline"], help="what to measure")
    parser.add_argument("--steps", type=int, default=32, help="default: 32")
    parser.add_argument("--megabits", type=int, default=25, help="the link's Mbit/s (default: 25)")
    parser.add_argument("--keep", type=pathlib.Path, metavar="FOLDER", help="keep the run's folder there")
    parser.add_argument("--write", action="store_true", help="put the table into docs/explanation/speedup.md")
    parser.add_argument("--work", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    torch.set_num_threads(1)
    if args.work:
        return work(args.steps, args.parts == ["alone"])
    tasks.CACHE.mkdir(parents=True, exist_ok=True)
    one, two = tasks.CACHE / "distilgpt2-time.json", tasks.CACHE / f"distilgpt2-paceline-{args.steps}-{args.megabits}.json"
    if "losses" in args.parts:
        print({steps: loss_alone(steps) for steps in (args.steps, round(0.75 * args.steps))})
    if "alone" in args.parts or ("paceline" in args.parts and not one.exists()):  # This also downloads the model for the hosts.
        one.write_text(json.dumps(alone(TIMED_STEPS)))
    if "paceline" in args.parts:
        two.write_text(json.dumps(together(args.steps, args.megabits, args.keep)))
    if one.exists() and two.exists():
        table = table_of(json.loads(one.read_text()), json.loads(two.read_text()), args.steps, args.megabits)
        print(table)
        if args.write:
            live.publish("docs/explanation/speedup.md", "fine_tune", table)


if __name__ == "__main__":
    main()
