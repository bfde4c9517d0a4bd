"""Tests the claims of both theses in virtual time, and writes a report. `make reproduce` runs this."""

# ruff: noqa: E402
import argparse
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))
import cifar
import live
import plan
import report
import tables
from trainings import Simulator


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--data", type=Path, help="a folder with CIFAR-10, which is then trained after Fashion-MNIST")
    parser.add_argument(
        "--epochs", type=float, help=f"(default: {plan.FASHION.epochs}, and {plan.CIFAR.epochs} for CIFAR-10)"
    )
    parser.add_argument("--jobs", type=int, default=1, help="trainings at once (default: 1)")
    parser.add_argument(
        "--out", type=Path, default=live.ROOT / "build/reproduce", help="the folder for trainings and the report"
    )
    parser.add_argument("--write", action="store_true", help="also put the results into the documentation")
    args = parser.parse_args()
    folder = args.out.resolve()
    tasks = [plan.FASHION]
    if args.data:
        tasks.append(plan.CIFAR._replace(path=str(cifar.convert(args.data.expanduser(), folder))))
    if args.epochs:
        tasks = [task._replace(epochs=args.epochs) for task in tasks]

    print(
        "Each line is one training, with its validation accuracy. After an interruption, the same command continues."
    )
    trials = {}
    for task in tasks:
        print(tables.setting(task), flush=True)
        trials[task] = Simulator(task, folder / "trainings").run(args.jobs)
    report.write(trials, folder)
    if args.write:
        report.publish(trials, folder)
    for claim, published, default in tables.verdicts(trials).rows:
        print(f"{claim}\n     as published: {published}\n     in Paceline: {default}")
    print(tables.gains_at_equal_time(trials))
    print(f"report: {folder / 'report.html'}")


try:
    main()
except ChildProcessError as error:
    sys.exit(str(error))
except KeyboardInterrupt:
    sys.exit(130)
