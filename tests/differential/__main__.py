"""Runs generated scripts under plain Python and under Paceline, and compares them."""

import argparse
import concurrent.futures
import dataclasses
import pathlib
import shutil
import sys

sys.path[0] = str(pathlib.Path(__file__).resolve().parents[1])

from differential import cases, runner  # noqa: E402


def parse_seeds(text):
    first, _, last = text.partition("-")
    return range(int(first), int(last or first) + 1)


def parse_arguments():
    parser = argparse.ArgumentParser("python tests/differential", description=__doc__)
    parser.add_argument(
        "seeds", nargs="*", type=parse_seeds, help="such as 7 or 200-300 (default: the seeds that cover all pairs)"
    )
    parser.add_argument("--print", action="store_true", help="print the scripts, and run nothing")
    parser.add_argument("--cold", action="store_true", help="start each script in a new Python, and not in a fork")
    parser.add_argument("--jobs", type=int, default=2, help="cases that run at once (default: 2)")
    parser.add_argument(
        "--step-seconds", type=float, default=0.4, help="imitated time of a step; a busy machine needs more than 0.4"
    )
    parser.add_argument(
        "--folder", type=pathlib.Path, default=runner.BUILD / "differential", help="place for the files of each seed"
    )
    for name, values in cases.CHOICES.items():
        parser.add_argument(f"--{name}", type=type(values[0]), choices=values, help="replaces the seed's choice")
    return parser.parse_args()


def passes(case, arguments, warm):
    from differential import oracle  # It imports PyTorch, which --print does not need.

    folder = arguments.folder.resolve() / f"seed-{case.seed}"
    shutil.rmtree(folder, ignore_errors=True)
    variables = {} if arguments.cold else warm
    alone = runner.run_alone(case, folder / "alone", variables)
    shared = runner.run_shared(case, folder / "shared", variables, arguments.step_seconds)
    problems = oracle.errors(case, alone, shared) or oracle.shortfalls(case, shared)
    lines = [f"{'FAILED' if problems else 'passed'} {case}"]
    if shared.summary:
        verdict = f"{shared.summary['verdict']} {sorted(oracle.doubts(shared))}"
        lines.append(f"{verdict}, {len(oracle.shared_steps(shared))} of {len(alone.updates)} steps shared")
    print("\n    ".join(lines + problems), flush=True)
    return not problems


def main():
    arguments = parse_arguments()
    seeds = [seed for span in arguments.seeds for seed in span] or range(1, len(cases.pairwise_rows()) + 1)
    replaced = {name: value for name in cases.CHOICES if (value := getattr(arguments, name))}
    chosen = [dataclasses.replace(cases.case_of(seed), **replaced) for seed in seeds]
    if arguments.print or len(chosen) == 1:
        for case in chosen:
            print(f"# {case}\n{case.script()}")
    if arguments.print:
        return 0
    with runner.warm_pythons() as warm, concurrent.futures.ThreadPoolExecutor(arguments.jobs) as pool:
        passed = sum(pool.map(lambda case: passes(case, arguments, warm), chosen))
    print(f"{passed} of {len(chosen)} cases passed. Their scripts and outputs are in {arguments.folder}")
    return int(passed < len(chosen))


sys.exit(main())
