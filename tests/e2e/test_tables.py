"""`paceline train --data` and `paceline predict`. paceline/trainers/tabular tests the CSV format and the split."""

import csv
import io
import json
import subprocess

import numpy as np
import pandas as pd
import pytest
from conftest import DEADLINE, PACELINE
from safetensors import safe_open

# Only standardized features can be learned.
FEATURES = np.random.default_rng(0).normal([1000, 0], [50, 0.01], (200, 2))
SCORES = (FEATURES - [1000, 0]) @ [1 / 50, 100]
SMALL = ["-np", "2", "--sync", "bsp", "--hidden", "16,8"]


@pytest.fixture(autouse=True)
def own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def paceline(*words, code=0):
    done = subprocess.run([PACELINE, *words], capture_output=True, text=True, timeout=DEADLINE)
    assert done.returncode == code, done.stderr
    return done


def predictions(file):
    return [cell for (cell,) in csv.reader(io.StringIO(paceline("predict", "latest", file).stdout))]


def test_a_csv_file_trains_predicts_its_label_names_and_resumes_only_with_the_same_data():
    long_name = "b" * 20_000  # The schema exceeds the limit of a message's text.
    table = pd.DataFrame(
        {"a": FEATURES[:, 0], "size": np.where(SCORES > 0, 'large, "XL"', "small"), long_name: FEATURES[:, 1]}
    )
    table = table.assign(id=range(200), name="text")
    table.to_csv("t.csv")
    done = paceline("train", "--data", "t.csv", "--target", "size", "--ignore", "id", "--ignore", "name", *SMALL)
    assert "180 training rows, 20 validation rows, 2 features; classification of 'size' into 2 classes" in done.stderr
    table[[long_name, "a"]].assign(note="text").to_csv("new.csv", index=False)
    header, *labels = predictions("new.csv")
    assert header == "size" and np.mean(table["size"] == labels) > 0.95

    table.drop(columns="a").to_csv("new.csv")
    assert "new.csv: there is no column 'a'" in paceline("predict", "latest", "new.csv", code=3).stderr
    resume = ["train", "--resume", "latest", "--epochs", "50", "--json"]
    assert "add --data" in paceline(*resume, code=2).stderr
    assert "other layers" in paceline(*resume, "--data", "t.csv", "--hidden", "5", code=2).stderr
    assert json.loads(paceline(*resume, "--data", "t.csv").stdout)["samples_budget"] == 50 * 180
    table.assign(a=-table["a"]).to_csv("t.csv")
    assert "the data differs" in paceline(*resume, "--data", "t.csv", "--epochs", "60", code=2).stderr


def test_arrays_train_a_regression_whose_predictions_are_those_of_numpy():
    targets = 5000 + 100 * SCORES
    np.save("x.npy", np.asfortranarray(FEATURES))
    np.save("y.npy", targets.astype("int32"))
    output = paceline("train", "--data", "x.npy", "--target", "y.npy", *SMALL).stdout
    assert "test loss" in output and "accuracy" not in output
    predicted = np.array(predictions("x.npy")[1:], float)
    assert np.mean((predicted - targets) ** 2) < 0.05 * targets.var()

    with safe_open("runs/latest/checkpoints/final.safetensors", "np") as model:
        schema = json.loads(model.metadata()["inputs"])
        values = (FEATURES - [column["mean"] for column in schema["features"]]) / [
            column["scale"] for column in schema["features"]
        ]
        for layer in ("dense1", "dense2", "dense3"):
            outputs = values @ model.get_tensor(f"{layer}.weight").T + model.get_tensor(f"{layer}.bias")
            values = outputs.clip(min=0)
    np.testing.assert_allclose(
        predicted, outputs[:, 0] * schema["target"]["scale"] + schema["target"]["mean"], rtol=1e-5
    )
    for order in "CF":  # These files have several blocks.
        np.save("many.npy", np.tile(FEATURES, (330, 1)).copy(order))
        assert np.array_equal(np.array(predictions("many.npy")[1:], float), np.tile(predicted, 330))
    np.save("wide.npy", np.ones((4, 3)))
    assert (
        "wide.npy: expected the shape (rows, 2), got (rows, 3)"
        in paceline("predict", "latest", "wide.npy", code=3).stderr
    )


@pytest.mark.parametrize(
    "features, targets, message",
    [
        ([[1, 2], [3, np.nan]], [0, 1], "x.npy[1]: column '1': expected a finite float32, got 'nan'"),
        ([[1], [2], [3]], [0, 1], "x.npy[2]: this row has no target"),
        ([[1], [2]], [[0, 1], [1, 0]], "y.npy: expected the shape (rows,), got 2 columns"),
        (1, [0], "x.npy: expected the shape (rows, columns), got '()'"),
        ([[1], [2]], ["a", "b"], "y.npy: unsupported dtype '<U1'"),
    ],
)
def test_a_bad_array_starts_no_run(tmp_path, features, targets, message):
    np.save("x.npy", features)
    np.save("y.npy", targets)
    assert message in paceline("train", "--data", "x.npy", "--target", "y.npy", code=3).stderr
    assert not (tmp_path / "runs").exists()


@pytest.mark.parametrize("epochs, message", [("1", "the loss began at"), ("40", "'dense.weight' is NaN")])
def test_a_diverged_run_says_so(epochs, message):
    np.save("t.npy", np.column_stack([FEATURES, SCORES]))
    settings = [
        f"--set={setting}"
        for setting in ("model.name=softmax", "optimizer.name=sgd", "optimizer.lr=10", "sync.policy=bsp")
    ]
    done = paceline(
        "train", "--data", "t.npy", "--target", "-1", "-np", "2", "--epochs", epochs, "--json", *settings, code=4
    )
    assert f"training has diverged: {message}" in json.loads(done.stdout)["error"]["what"]
