#!/usr/bin/env python3
"""Does `paceline train --data` match scikit-learn's MLP, and how much memory does a large table need?

    bench/system/tables.py scores [OPTIONS OF TRAIN]    needs scikit-learn
    bench/system/tables.py memory

Both sides get the same 75% of the rows, and predict the others. Paceline holds out a tenth of its rows for validation.
"""

import io
import os
import pathlib
import re
import subprocess
import sys
import tempfile

import numpy as np
import pandas as pd

PACELINE = (
    pathlib.Path(os.environ.get("BUILD_BIN", pathlib.Path(__file__).parents[2] / "build/release/bin")).resolve()
    / "paceline"
)
SPLITS = 5


def paceline(*words):
    done = subprocess.run([PACELINE, *words], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


def scores(*options):
    from sklearn import datasets, metrics, model_selection, neural_network, pipeline, preprocessing

    classifier = neural_network.MLPClassifier, metrics.accuracy_score
    regressor = neural_network.MLPRegressor, metrics.r2_score
    for name, (network, score) in {"digits": classifier, "breast_cancer": classifier, "diabetes": regressor}.items():
        table = getattr(datasets, f"load_{name}")(as_frame=True).frame
        results = {"Paceline": [], "scikit-learn": []}
        for seed in range(SPLITS):
            train, test = model_selection.train_test_split(table, random_state=seed)
            truth = test.pop("target")
            train.to_csv("train.csv", index=False)
            test.to_csv("test.csv", index=False)
            paceline("train", "--data", "train.csv", "--target", "target", *options)
            results["Paceline"].append(
                score(truth, pd.read_csv(io.StringIO(paceline("predict", "latest", "test.csv")))["target"])
            )
            # With its default of 200 iterations, the regressor stops long before it has converged.
            rival = pipeline.make_pipeline(preprocessing.StandardScaler(), network(max_iter=1000, random_state=seed))
            rival.fit(train.drop(columns="target"), train["target"])
            results["scikit-learn"].append(score(truth, rival.predict(test)))
        for side, values in results.items():
            print(
                f"{name:14} {side:13} {score.__name__} {np.mean(values):.3f}, by split {np.round(values, 3)}",
                flush=True,
            )


def memory():
    values = np.random.default_rng(0).normal(size=(1_000_000, 11))
    np.save("table.npy", values)
    np.savetxt("table.csv", values, "%.5f", ",", header=",".join("abcdefghijy"), comments="")
    floats = 4 * values.size
    for file in ("table.csv", "table.npy"):
        # GNU time reports the largest process among all that the command has waited for.
        command = ["time", "--format=peak %M", PACELINE, "train", "--data", file, "--target=-1", "--epochs", "0.1"]
        errors = subprocess.run(command, capture_output=True, text=True, check=True).stderr
        peak = 1024 * int(re.findall(r"peak (\d+)", errors)[-1])
        print(
            f"{file}: {floats / 1e6:.0f} MB of floats, largest process {peak / 1e6:.0f} MB, ratio {peak / floats:.2f}"
        )


if __name__ == "__main__":
    if sys.argv[1:2] not in (["scores"], ["memory"]):
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        {"scores": scores, "memory": memory}[sys.argv[1]](*sys.argv[2:])
