"""`paceline train --data` and `paceline predict`. paceline/trainers tests the formats, the guesses and the split."""

import io
import json
import pathlib
import re
import shutil
import subprocess

import numpy as np
import pandas as pd
import pytest
from conftest import BIN, DEADLINE, PACELINE, ROOT, wait_for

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


def predictions(file, *options):
    return pd.read_csv(io.StringIO(paceline("predict", "latest", file, *options).stdout))


def predictions_of_the_guide():
    """Runs the guide's script, which applies the model to new.csv without Paceline."""
    variables = {}
    exec(re.search(r"```python\n(.*?)```", (ROOT / "docs/how-to/tables.md").read_text(), re.S)[1], variables)
    return variables["predictions"]


def messy_table():
    """The size depends on two numbers with gaps and on a colour. A fifth of the rows are large."""
    colour = np.resize(["red", "green", "blue"], 200)
    size = np.where(SCORES + 2 * (colour == "red") > 2.2, 'large, "XL"', "small")
    table = pd.DataFrame({"id": range(200), "a": FEATURES[:, 0], "size": size, "b": FEATURES[:, 1], "colour": colour})
    table.loc[::40, "a"] = np.nan
    return table


def test_a_csv_file_trains_and_predicts_its_labels_as_the_guides_script_does():
    long_name = "b" * 20_000  # The schema exceeds the limit of a message's text.
    table = messy_table().rename(columns={"b": long_name})
    table.to_csv("t.csv.gz", sep=";", decimal=",")
    done = paceline("train", "--data", "t.csv.gz", "--target", "size", *SMALL)
    assert "180 training rows, 20 validation rows" in done.stderr
    assert re.search(r"\n  id +left out: a row counter", done.stderr)
    assert re.search(r"baseline: +accuracy 75.00%", done.stdout)

    new = table[["colour", long_name, "a"]].assign(note="text")
    new.loc[0, "colour"] = "violet"
    new.to_csv("new.csv", index=False)
    predicted = predictions("new.csv", "--probabilities")
    assert list(predicted) == ["size", 'probability_large, "XL"', "probability_small"]
    assert np.mean(predicted["size"] == table["size"]) > 0.9
    assert list(predicted["size"]) == predictions_of_the_guide()
    assert np.array_equal(predicted["probability_small"] > 0.5, predicted["size"] == "small")
    np.testing.assert_allclose(predicted.iloc[:, 1:].sum(axis=1), 1, rtol=1e-6)

    done = paceline("predict", "latest", "new.csv", "--json")
    run = pathlib.Path("runs/latest").resolve().name
    assert run in done.stderr and "column 'colour': 1 rare or unseen value" in done.stderr
    assert json.loads(done.stdout)["predictions"] == list(predicted["size"])
    new.drop(columns=["a", "colour"]).to_csv("new.csv")
    assert "new.csv: there are no columns 'a', 'colour'" in paceline("predict", "latest", "new.csv", code=3).stderr


def test_dates_train_and_each_file_is_read_by_its_own_conventions():
    days = pd.date_range("2023-01-01", periods=400)
    table = pd.DataFrame({"day": days, "x": 1000 + np.arange(400) * 7919 % 8000, "city": ["Köln", "Bonn"] * 200})
    table["y"] = table["x"] + 4000 * (days.day_of_week > 4) + 10 * np.arange(400) + 3000 * (table["city"] == "Köln")
    table.to_csv("t.csv", index=False)
    paceline("train", "--data", "t.csv", "--target", "y", *SMALL)
    predicted = predictions("t.csv")["y"]
    assert np.mean((predicted - table["y"]) ** 2) < 0.05 * table["y"].var()

    pathlib.Path("new.csv").write_bytes("day;x;city\n03.01.2023;8.838;Köln\n".encode("cp1252"))
    options = []
    for key, value in [("encoding", "cp1252"), ("date_order", "dmy"), ("decimal", ",")]:
        assert f"--set data.{key}=" in paceline("predict", "latest", "new.csv", *options, code=3).stderr
        options.append(f"--set=data.{key}={value}")
    assert predictions("new.csv", *options)["y"][0] == pytest.approx(predicted[2], rel=1e-5)


def r2(predicted, truth):
    return 1 - np.mean((np.asarray(predicted) - truth) ** 2) / np.var(truth)


def test_the_score_of_a_time_series_is_that_of_its_latest_rows():
    walk = np.random.default_rng(0).normal(size=300).cumsum()
    table = pd.DataFrame({"day": pd.date_range("2023-01-01", periods=300).strftime("%d/%m/%Y"), "y": walk})
    table.to_csv("t.csv", index=False)
    done = paceline("train", "--data", "t.csv", "--target", "y", "--json", *SMALL)
    assert "30 validation rows (the latest by 'day'" in done.stderr
    predicted = predictions("t.csv")["y"]
    assert json.loads(done.stdout)["r2"] == pytest.approx(r2(predicted[270:], walk[270:]), abs=1e-3)

    table[35:36].to_csv("new.csv", index=False)  # 05/02/2023 does not show the order of its day and month.
    assert predictions("new.csv")["y"][0] == pytest.approx(predicted[35], rel=1e-5)


def test_a_long_tail_and_a_counter_explain_their_targets():
    rng = np.random.default_rng(0)
    amount = rng.lognormal(0, 2, 1000)
    for x, y in [(amount, 2 * amount), (np.arange(1, 1001), np.arange(1000) + 10 * rng.normal(size=1000))]:
        pd.DataFrame({"x": x, "y": y}).to_csv("t.csv", index=False)
        paceline("train", "--data", "t.csv", "--target", "y", "-np", "2", "--sync", "bsp")
        assert r2(predictions("t.csv")["y"], y) > 0.97


def test_integers_may_be_codes_or_quantities_and_the_guides_script_reads_both():
    rng = np.random.default_rng(0)
    table = pd.DataFrame({"shop": rng.integers(30, size=1500), "year": rng.integers(2010, 2026, 1500)})
    table["y"] = rng.normal(size=30)[table["shop"]] + (table["year"] - 2010) / 4
    table[table["year"] < 2025].to_csv("t.csv", index=False)
    done = paceline("train", "--data", "t.csv", "--target", "y", "-np", "2", "--sync", "bsp")
    assert re.search(r"\n  shop +number and 30 categories", done.stderr)

    new = table[table["year"] == 2025]
    new.assign(shop=new["shop"].map("{:03}".format), year=2025.0).to_csv("new.csv", index=False)
    predicted = predictions("new.csv")["y"]
    assert r2(predicted, new["y"]) > 0.9
    np.testing.assert_allclose(predicted, predictions_of_the_guide(), atol=1e-4)


def test_each_label_is_predicted_and_none_is_a_formula():
    written = {"NA": "NA", "=1+1": "'=1+1", "@A1": "'@A1", "-1+2": "'-1+2", "-5": "-5", "a;=1": '"a;=1"'}
    pd.DataFrame({"x": list("abcdef") * 50, "=y": list(written) * 50}).to_csv("t.csv", index=False)
    paceline("train", "--data", "t.csv", "--target", "=y", "-np", "2", "--sync", "bsp")
    assert paceline("predict", "latest", "t.csv").stdout.splitlines()[:7] == ["'=y", *written.values()]
    assert json.loads(paceline("predict", "latest", "t.csv", "--json").stdout)["predictions"][:6] == list(written)


def test_a_model_of_a_spreadsheets_file_reads_a_plain_file_by_that_files_conventions():
    rows = []
    for x in np.arange(300) * 7919 % 8000 - 3999.5:
        amount = f"{abs(x):,}".replace(",", " ").replace(".", ",")
        rows.append(f"{amount if x > 0 else f'({amount})'};{2 * x:.0f}\r\n")
    pathlib.Path("t.csv").write_bytes("".join(["sep=;\r\nUmsätze;\r\nHöhe;y\r\n", *rows]).encode("cp1252"))
    paceline("train", "--data", "t.csv", "--target", "y", "--set=data.encoding=cp1252", *SMALL)

    pathlib.Path("new.csv").write_text("Höhe,note\n2.500,a\n-2500,b\n2500,c\n", encoding="utf-8")
    assert list(predictions("new.csv")["y"]) == pytest.approx([5, -5000, 5000], abs=1000)


def test_a_run_resumes_only_with_the_same_data_and_a_new_run_takes_over_its_model():
    table = messy_table()
    table[:150].to_csv("t.csv", index=False)
    table[150:].to_csv("v.csv", index=False)
    files = ["--data", "t.csv", "--validation", "v.csv"]
    first = json.loads(paceline("train", *files, "--target", "size", "--json", *SMALL).stdout)
    assert first["test_accuracy"] == np.mean(predictions("v.csv")["size"] == table["size"][150:].to_numpy())

    resume = ["train", "--resume", "latest", "--epochs", "50", "--json"]
    assert "v.csv" in paceline(*resume, "--data", "t.csv", code=2).stderr
    assert "other layers" in paceline(*resume, *files, "--hidden", "5", code=2).stderr
    assert json.loads(paceline(*resume, *files).stdout)["samples_budget"] == 50 * 150
    assert len(list(pathlib.Path("runs/prepared").glob("t-*"))) == 1
    before = predictions("v.csv", "--probabilities")

    # Next month's table has other statistics and one class, which would give another schema.
    table[table["size"] == "small"].assign(a=2000).to_csv("t.csv", index=False)
    assert "--init-from" in paceline(*resume, *files, code=2).stderr
    start = ["train", "--data", "t.csv", "--init-from", "latest", "--epochs", "1", "--set=optimizer.lr=1e-30"]
    assert "data.ignore would have no effect" in paceline(*start, "--ignore", "a", code=2).stderr
    paceline(*start)
    paceline("train", "--resume", "latest", "--data", "t.csv", "--epochs", "2")
    pd.testing.assert_frame_equal(predictions("v.csv", "--probabilities"), before)


def test_arrays_train_a_regression_whose_predictions_are_those_of_the_guides_script():
    targets = 5000 + 100 * SCORES
    np.save("x.npy", np.asfortranarray(FEATURES))
    np.save("y.npy", targets.astype("int32"))
    output = paceline("train", "--data", "x.npy", "--target", "y.npy", *SMALL).stdout
    assert "R²" in output and "accuracy" not in output
    predicted = predictions("x.npy")["target"]
    assert np.mean((predicted - targets) ** 2) < 0.05 * targets.var()
    pd.DataFrame(FEATURES).to_csv("new.csv", index=False)
    np.testing.assert_allclose(predicted, predictions_of_the_guide(), rtol=1e-5)

    np.save("many.npy", np.tile(FEATURES, (3, 1)))  # These rows need several batches.
    assert np.array_equal(predictions("many.npy")["target"], np.tile(predicted, 3))
    np.save("wide.npy", np.ones((4, 3)))
    assert "wide.npy: expected the 2 columns" in paceline("predict", "latest", "wide.npy", code=3).stderr
    assert "no probabilities" in paceline("predict", "latest", "x.npy", "--probabilities", code=2).stderr


def test_a_second_machine_joins_with_its_own_copy_of_the_files_or_of_the_prepared_data(tmp_path):
    messy_table().to_csv("t.csv", index=False)
    messy_table()[:20].to_csv("v.csv", index=False)
    files = ["--data", "t.csv", "--validation", "v.csv"]
    with open("first.log", "w") as log:
        words = ["train", *files, "--target", "size", "--open=127.0.0.1:0", "--min-machines", "3", *SMALL]
        first = subprocess.Popen([PACELINE, *words], stdout=log, stderr=log)
    others = []
    try:
        text = tmp_path / "first.log"
        key = wait_for("the invitation", lambda: re.search(r"paceline join (\S+) ", text.read_text()))[1]
        assert "--validation" in paceline("join", key, "--data", "t.csv", "--set=run.dir=0", code=2).stderr
        (prepared,) = pathlib.Path("runs/prepared").glob("t-*")
        for number, data in enumerate([files, ["--data", prepared]]):
            others.append(subprocess.Popen([PACELINE, "join", key, *data, f"--set=run.dir={number}"]))
        assert [process.wait(DEADLINE) for process in [first, *others]] == [0, 0, 0], text.read_text()
    finally:
        for process in [first, *others]:
            process.kill()


def test_machines_with_their_own_partitions_train_as_one_machine_and_wrong_folders_are_refused(tmp_path):
    messy_table().to_csv("t.csv", index=False)
    words = ["partition", "t.csv", "--target", "size", "--hosts", "2", "--stragglers", "0"]
    plan = json.loads(paceline(*words, "--out", "all", "--json").stdout)
    assert "partition-1-*.npy" in paceline(*words, "--out", "other", "--seed", "2").stdout
    for name, host in zip(["first", "second"], plan["hosts"]):
        pathlib.Path(name).mkdir()
        for file in host["files"]:
            shutil.copy(f"all/{file}", name)
        assert sum(file.stat().st_size for file in pathlib.Path(name).glob("*.npy")) == host["bytes"]
    for file in pathlib.Path("first").glob("validation-*"):
        file.unlink()

    train = ["train", "-np", "1", "--hidden", "8", "--epochs", "3", "--set=train.patience=0"]
    assert "lacks partition 1, but asp needs" in paceline(*train, "--data", "first", "--sync", "asp", code=2).stderr
    assert "add --open" in paceline(*train, "--data", "first", code=2).stderr
    paceline(*train, "--data", "all")
    alone = predictions("t.csv", "--probabilities")

    log = tmp_path / "first.log"
    with log.open("w") as file:
        first = subprocess.Popen([PACELINE, *train, "--data", "first", "--open=127.0.0.1:0"], stdout=file, stderr=file)
    try:
        key = wait_for("the invitation", lambda: re.search(r"paceline join (\S+) ", log.read_text()))[1]
        wait_for("the first worker", lambda: "partition 1" in log.read_text())
        join = ["join", key, "--set=run.dir=joined", "--data"]
        assert "t.csv: the run trains on partitions" in paceline(*join, "t.csv", code=2).stderr
        assert "its data set differs" in paceline(*join, "other", code=4).stderr
        paceline(*join, "second")
        assert first.wait(DEADLINE) == 0 and "first lacks validation-*.npy" in log.read_text()
    finally:
        first.kill()
    pd.testing.assert_frame_equal(predictions("t.csv", "--probabilities"), alone, atol=1e-4)


def test_a_resume_on_partitions_waits_for_its_machines():
    messy_table().to_csv("t.csv", index=False)
    paceline("partition", "t.csv", "--target", "size", "--partitions", "2", "--out", "all")
    train = ["train", "--data", "all", "-np", "1"]
    paceline(*train, "--epochs", "1", "--set=train.patience=0")
    resume = ["--resume", "latest", "--epochs", "2", "--open=127.0.0.1:0", "--min-machines", "2"]
    assert "for 1 more machine" in paceline(*train, *resume, "--set=cluster.join_timeout=1", code=4).stderr


def test_a_prepared_file_that_is_overwritten_ends_its_worker_and_costs_no_samples():
    messy_table().to_csv("t.csv", index=False)
    for seed in "12":
        paceline("partition", "t.csv", "--target", "size", "--partitions", "1", "--seed", seed, "--out", seed)
    words = ["train", "--data", "1", "-np", "1", "--epochs", "1000000", "--set=train.patience=0"]
    run = subprocess.Popen([PACELINE, *words, "--set=cluster.restarts=0"], stderr=subprocess.PIPE, text=True)
    try:
        status = [PACELINE, "status", "--json"]
        wait_for("a step", lambda: re.search(rb'"step": *[1-9]', subprocess.run(status, capture_output=True).stdout))
        shutil.copyfile("2/partition-0-inputs.npy", "1/partition-0-inputs.npy")
        errors = run.communicate(timeout=DEADLINE)[1]
    finally:
        run.kill()
    assert "partition-0-inputs.npy: the file has changed" in errors and "last.safetensors" in errors
    assert json.loads(paceline("status", "--json").stdout)["ledger"]["lost"] == 0


def test_the_training_loss_does_not_depend_on_the_groups():
    """The small file has the rare class, and so a far higher loss."""
    table = pd.DataFrame(FEATURES, columns=["a", "b"]).assign(kind=["common"] * 170 + ["rare"] * 30)
    table[:170].to_csv("large.csv", index=False)
    table[170:].to_csv("small.csv", index=False)
    paceline("partition", "large.csv", "small.csv", "--by-file", "--target", "kind", "--out", "all")
    train = ["train", "--json", "--data", "all", "--hidden", "8", "--epochs", "50", "--set=train.patience=0"]
    alone, shared = (json.loads(paceline(*train, "-np", count).stdout)["train_loss"] for count in "12")
    assert shared == pytest.approx(alone, rel=0.05)


@pytest.mark.full
def test_batch_norm_on_partitions_of_one_class_gets_a_warning():
    for number, picture in enumerate(np.random.default_rng(0).integers(256, size=(40, 8, 8), dtype=np.uint8)):
        path = pathlib.Path(f"site{number % 2}/class{number % 2}/{number}.pgm")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(b"P5 8 8 255\n" + picture.tobytes())
    paceline("partition", "site0", "site1", "--by-file", "--out", "sorted")
    paceline("partition", "site0", "site1", "--partitions", "2", "--out", "shuffled")

    def warns(data, model):
        words = ["train", "--data", data, f"--set=model.name={model}", "-np", "1", "--epochs", "1"]
        return "batch norm" in paceline(*words, "--set=train.evaluate=false").stderr

    assert warns("sorted", "resnet20") and not warns("shuffled", "resnet20") and not warns("sorted", "mlp")


@pytest.mark.parametrize("model", ["mlp", pytest.param("resnet20", marks=pytest.mark.full)])
def test_a_folder_of_images_trains_and_predicts_files_and_arrays(model):
    rng = np.random.default_rng(0)
    is_red = np.arange(60) % 2 == 1
    pixels = rng.integers(100, size=(60, 8, 8, 3), dtype=np.uint8)
    pixels[is_red, :, :, 0] += 100
    for number, picture in enumerate(pixels):
        path = pathlib.Path(f"pictures/{'red' if is_red[number] else 'grey'}/{number}.ppm")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(b"P6 8 8 255\n" + picture.tobytes())
    pathlib.Path("pictures/red/broken.png").write_bytes(b"\x89PNG\r\n\x1a\n")
    words = ["train", "--data", "pictures", f"--set=model.name={model}", "-np", "1", "--epochs", "10"]
    words += ["--validation", "pictures"]
    assert re.search(r"red/broken.png.* left out", paceline(*words).stderr)

    done = paceline("predict", "latest", "pictures", code=3)
    assert "pictures/red/broken.png" in done.stderr
    predicted = pd.read_csv(io.StringIO(done.stdout))
    assert len(predicted) == 60 and list(predicted["class"]) == list(predicted["file"].str.split("/").str[1])
    # Resizing removes the border again, and leaves the other pixels as they are.
    np.save("wide.npy", np.pad(pixels, [(0, 0), (0, 0), (2, 2), (0, 0)]))
    assert np.array_equal(predictions("wide.npy")["class"] == "red", is_red)
    np.save("floats.npy", pixels / 255)
    assert "expected uint8 images" in paceline("predict", "latest", "floats.npy", code=3).stderr

    pathlib.Path("bin").mkdir()
    for program in ("paceline", "paceline-eigen-worker"):
        pathlib.Path("bin", program).write_bytes((BIN / program).read_bytes())
        pathlib.Path("bin", program).chmod(0o755)
    done = subprocess.run(["bin/paceline", *words[:3]], capture_output=True, text=True, timeout=DEADLINE)
    assert done.returncode == 5 and "alexnet_small needs LibTorch" in done.stderr and "make build" in done.stderr


@pytest.mark.parametrize(
    "features, targets, message",
    [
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
    assert not list(tmp_path.glob("runs/*/*.toml")) and not list(tmp_path.glob("runs/**/*.npy"))


@pytest.mark.parametrize("epochs, message", [("1", "the loss began at"), ("40", "is NaN|gradient is not finite")])
def test_a_diverged_run_says_so(epochs, message):
    np.save("t.npy", np.column_stack([FEATURES, SCORES]))
    settings = ["model.name=softmax", "optimizer.name=sgd", "optimizer.lr=10", "sync.policy=bsp", "train.patience=0"]
    words = ["--data", "t.npy", "--target", "-1", "-np", "2", "--epochs", epochs, "--json"]
    done = paceline("train", *words, *(f"--set={setting}" for setting in settings), code=4)
    what = json.loads(done.stdout)["error"]["what"]
    assert "training has diverged" in what and re.search(message, what)


def test_a_joined_host_fails_with_a_run_whose_last_loss_shows_a_divergence(tmp_path):
    np.save("t.npy", np.column_stack([FEATURES, SCORES]))
    settings = ["model.name=softmax", "optimizer.name=sgd", "optimizer.lr=10", "sync.policy=bsp", "train.patience=0"]
    words = ["--data", "t.npy", "--target", "-1", "-np", "1", "--epochs", "1", "--min-machines", "2"]
    words += [f"--set={setting}" for setting in settings]
    log = tmp_path / "first.log"
    with log.open("w") as file:
        first = subprocess.Popen([PACELINE, "train", *words, "--open=127.0.0.1:0"], stdout=file, stderr=file)
    try:
        key = wait_for("the invitation", lambda: re.search(r"paceline join (\S+)", log.read_text()))[1]
        joined = paceline("join", key, "-np", "1", "--data", "t.npy", "--set=run.dir=joined", code=4)
        assert "the run has failed: training has diverged: the loss began at" in joined.stderr
        assert first.wait(DEADLINE) == 4
    finally:
        first.kill()
