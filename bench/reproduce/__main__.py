"""Tests the claims of both theses in virtual time, and writes a report. `make reproduce` runs this."""

# ruff: noqa: E402
import argparse
import dataclasses
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))
import live

sys.path.insert(0, str(live.PACELINE.parents[1] / "python"))
import cifar
import claims
import report
from trainings import Laboratory, Task

FASHION = Task("Fashion-MNIST", "mlp", "fashion_mnist", images=60_000, epochs=8, seeds=3, evaluations=24, rate_factor=2)
CIFAR = Task("CIFAR-10", "alexnet_small", "cifar10_copy", images=50_000, epochs=1.5, seeds=2, evaluations=8, rate_factor=4)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--data", type=Path, help="a folder with CIFAR-10 (default: Fashion-MNIST)")
    parser.add_argument("--epochs", type=float, help=f"(default: {FASHION.epochs}, and {CIFAR.epochs} for CIFAR-10)")
    parser.add_argument("--jobs", type=int, default=1, help="trainings at once (default: 1)")
    parser.add_argument("--out", type=Path, default=live.ROOT / "build/reproduce", help="the folder for trainings and reports")
    parser.add_argument("--write", action="store_true", help="also put the results into the documentation")
    args = parser.parse_args()
    folder = args.out.resolve() / ("cifar10" if args.data else "fashion_mnist")
    task = dataclasses.replace(CIFAR, path=str(cifar.convert(args.data.expanduser(), folder))) if args.data else FASHION
    task = dataclasses.replace(task, epochs=args.epochs or task.epochs)
    print(f"{report.setting(task)}. Each line is one training. After an interruption, the same command continues.", flush=True)
    results = Laboratory(task, folder / "trainings").run(args.jobs)
    decided = claims.of_policies(results) + claims.of_codes()
    report.write(task, decided, results, folder)
    if args.write:
        report.publish(task, decided, folder)
    for number, claim in enumerate(decided, 1):
        print(f"{number}. {claim.text}: {claim.verdict()}")
    print(f"report: {folder / 'report.html'}")


try:
    main()
except ChildProcessError as error:
    sys.exit(str(error))
except KeyboardInterrupt:
    sys.exit(130)
