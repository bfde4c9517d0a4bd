#!/usr/bin/env python3
"""Measures `paceline train --data` with its defaults. Needs pandas, scikit-learn, psutil and Pillow.

    bench/system/tables.py scores FOLDER [OPTIONS OF TRAIN]    compares it with scikit-learn on well-known tables
    bench/system/tables.py workers FOLDER [OPTIONS OF TRAIN]   compares 1, 4 and 16 workers on UCI's letters
    bench/system/tables.py large [GIGABYTES]                   memory and start-up time for a large CSV file (2)
    bench/system/tables.py images                              Fashion-MNIST as a folder, and as built-in data

FOLDER has the tables of TABLES, as they are published. A table is split by its lines, so Paceline reads their original
text. All sides get the same 75% of the rows, and predict the others. Paceline validates on a tenth of its rows.
"""

import contextlib
import gzip
import io
import json
import os
import pathlib
import subprocess
import sys
import tempfile
import time

import numpy as np
import pandas as pd
import psutil
from PIL import Image
from sklearn import compose, ensemble, impute, metrics, neural_network, pipeline, preprocessing

PACELINE = (
    pathlib.Path(os.environ.get("BUILD_BIN", pathlib.Path(__file__).parents[2] / "build/release/bin")).resolve()
    / "paceline"
)
# The target of each file. A file without a header has the target's position.
TABLES = {
    "titanic.csv": "Survived",
    "adult.csv": 14,
    "penguins.csv": "species",
    "housing.csv": "median_house_value",
    "bank.csv": "y",
    "diamonds.csv": "price",
}
REGRESSIONS = {"housing.csv", "diamonds.csv"}
SMALL_ROWS = 5000  # A smaller table gets five splits.
FASHION_MNIST = pathlib.Path("/usr/share/datasets/fashion-mnist")


def paceline(*words):
    done = subprocess.run([PACELINE, *map(str, words)], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


def train(*words):
    return json.loads(paceline("train", *words, "--json"))


def read(file, target):
    header = None if isinstance(target, int) else 0
    table = pd.read_csv(file, sep=None, engine="python", header=header, skipinitialspace=True, na_values="?")
    truth = table.pop(target)
    return table.rename(columns=str), truth


def split(file, target, seed):
    """Writes train.csv and test.csv. The rows keep their order."""
    lines = [line + "\n" for line in file.read_text().splitlines() if line.strip()]
    header = [] if isinstance(target, int) else [lines.pop(0)]
    is_test = np.random.default_rng(seed).permutation(len(lines)) < len(lines) // 4
    for name, wanted in (("train.csv", False), ("test.csv", True)):
        pathlib.Path(name).write_text(
            "".join(header + [a for a, b in zip(lines, is_test, strict=True) if b == wanted])
        )


def own_score(target, score, options):
    train("--data", "train.csv", f"--target={target}", *options)
    predicted = pd.read_csv(io.StringIO(paceline("predict", "latest", "test.csv"))).iloc[:, 0]
    return score(read("test.csv", target)[1], predicted)


def rivals(is_regression, seed):
    """Returns scikit-learn's MLP and its gradient-boosted trees, with their defaults and the same preprocessing."""
    numbers = pipeline.make_pipeline(impute.SimpleImputer(), preprocessing.StandardScaler())
    texts = preprocessing.OneHotEncoder(handle_unknown="ignore", min_frequency=5, sparse_output=False)
    columns = compose.make_column_transformer(
        (numbers, compose.make_column_selector(dtype_include="number")),
        (texts, compose.make_column_selector(dtype_exclude="number")),
    )
    if is_regression:
        scaler = preprocessing.StandardScaler()
        mlp = compose.TransformedTargetRegressor(neural_network.MLPRegressor(random_state=seed), transformer=scaler)
        trees = ensemble.HistGradientBoostingRegressor(random_state=seed)
    else:
        mlp = neural_network.MLPClassifier(random_state=seed)
        trees = ensemble.HistGradientBoostingClassifier(random_state=seed)
    return [pipeline.make_pipeline(columns, model) for model in (mlp, trees)]


def scores(folder, *options):
    print("| table | rows | metric | Paceline | scikit-learn's MLP | gradient-boosted trees |\n" + "|---" * 6 + "|")
    for name, target in TABLES.items():
        rows = len(read(folder / name, target)[1])
        metric, score = ("R²", metrics.r2_score) if name in REGRESSIONS else ("accuracy", metrics.accuracy_score)
        results = []
        for seed in range(5 if rows < SMALL_ROWS else 1):
            split(folder / name, target, seed)
            features, truth = read("test.csv", target)
            fitted = [rival.fit(*read("train.csv", target)) for rival in rivals(name in REGRESSIONS, seed)]
            results.append([own_score(target, score, options), *(score(truth, r.predict(features)) for r in fitted)])
        means = " | ".join(f"{mean:.3f}" for mean in np.mean(results, 0))
        print(f"| {name.removesuffix('.csv')} | {rows:,} | {metric} | {means} |", flush=True)


def workers(folder, *options):
    split(folder / "letters.csv", 0, seed=0)
    for count in (1, 4, 16):
        accuracy = own_score(0, metrics.accuracy_score, ["-np", count, *options])
        print(f"letters on {count} workers: accuracy {accuracy:.3f}", flush=True)


def watch(*words):
    """Returns a command's seconds, and the peak of private memory among its processes, in MB.

    Private memory is anonymous memory. Pages of a mapped file belong to the page cache, which all processes share.
    """
    start, peak = time.monotonic(), 0
    command = psutil.Popen([PACELINE, *words], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    while command.poll() is None:
        with contextlib.suppress(psutil.Error):
            for memory in (process.memory_info() for process in [command, *command.children(recursive=True)]):
                peak = max(peak, memory.rss - memory.shared)
        time.sleep(0.1)  # The kernel keeps no peak of this figure.
    assert command.returncode == 0
    return time.monotonic() - start, peak / 1e6


def large(gigabytes="2"):
    rng = np.random.default_rng(0)
    table = pd.DataFrame(rng.normal(size=(200_000, 28)).round(4)).add_prefix("x")
    table = table.assign(city=rng.zipf(1.5, len(table)), y=(table.x0 * table.x1 + table.x2 > 0).astype(int))
    block = table.assign(city="c" + table.city.astype(str)).to_csv(index=False, header=False)
    with open("large.csv", "w") as file:
        file.write(",".join(table.columns) + "\n")
        while file.tell() < float(gigabytes) * 1e9:
            file.write(block)
    data = ["--data", "large.csv", "--target", "y"]
    for name, words in {
        "prepare": ["check", *data],
        "a second run of one step, from start to exit": [
            "train",
            *data,
            "--set=train.samples=1",
            "--set=train.evaluate=false",
        ],
        "train": ["train", *data],
        "predict": ["predict", "latest", "large.csv"],
    }.items():
        print("{}: {:.1f} s, at most {:.0f} MB in one process".format(name, *watch(*words)), flush=True)


def images():
    for half, prefix in (("train", "train"), ("test", "t10k")):
        pixels = gzip.decompress((FASHION_MNIST / f"{prefix}-images-idx3-ubyte.gz").read_bytes())[16:]
        labels = gzip.decompress((FASHION_MNIST / f"{prefix}-labels-idx1-ubyte.gz").read_bytes())[8:]
        for number, picture in enumerate(np.frombuffer(pixels, np.uint8).reshape(-1, 28, 28)):
            os.makedirs(f"{half}/{labels[number]}", exist_ok=True)
            Image.fromarray(picture).save(f"{half}/{labels[number]}/{number}.png")
    # The built-in data gets the settings that Paceline has chosen for the folder.
    budget = ["--epochs=1", "--set=train.eval_every_samples=0"]
    folder = train("--data", "train", "--validation", "test", *budget)
    settings = pathlib.Path("runs/latest/config.toml").read_text().split("\n\n")
    pathlib.Path("builtin.toml").write_text("\n\n".join(part for part in settings if not part.startswith("[data]")))
    predicted = pd.read_csv(io.StringIO(paceline("predict", "latest", "test")))
    right = np.mean(predicted["class"].astype(str) == predicted.file.str.split("/").str[1])
    print(f"folder: accuracy {folder['test_accuracy']:.4f}, and {right:.4f} by `paceline predict`")
    print(f"built-in data: accuracy {train('builtin.toml')['test_accuracy']:.4f}")


if __name__ == "__main__":
    name, *arguments = sys.argv[1:] or [""]
    if name in ("scores", "workers") and arguments:
        arguments[0] = pathlib.Path(arguments[0]).resolve()
    elif name not in ("large", "images"):
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as temporary, contextlib.chdir(temporary):
        {"scores": scores, "workers": workers, "large": large, "images": images}[name](*arguments)
