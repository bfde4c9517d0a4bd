"""A machine that differs from the first one is refused, or warned of.

A resumed script is compared with its checkpoint.
"""

import json
import re

import pytest
from conftest import FORCE_SHARING, run_script, start_script, wait_for

SCRIPT = """
import pathlib, sys, types, torch, paceline, layers

sys.modules["timm"] = types.SimpleNamespace(__version__=pathlib.Path.cwd().name, __spec__=None)
files = range(int(sys.argv[1]))
train, test = torch.utils.data.random_split(files, [0.8, 0.2])
model = layers.make()
optimizer = torch.optim.SGD(model.parameters(), lr=float(sys.argv[2]))
loader = torch.utils.data.DataLoader(train, batch_size=32, shuffle=True)
paceline.prepare(model, optimizer, loader)
with open("epochs", "a", buffering=1) as epochs:
    for epoch in paceline.epochs(10**6):
        for batch in loader:
            optimizer.zero_grad()
            model(batch).square().mean().backward()
            optimizer.step()
        print(epoch, file=epochs)
"""


@pytest.mark.full
@pytest.mark.parametrize(
    "mode", [["--split-batches", "on", *FORCE_SHARING], ["--sync", "asp"]], ids=["split", "whole"]
)
def test_both_screens_name_what_differs(tmp_path, mode):
    first, second = tmp_path / "first", tmp_path / "second"
    for folder in (first, second):
        folder.mkdir()
        (folder / "train.py").write_text(SCRIPT)
        (folder / "layers.py").write_text(
            f"import torch\nmake = lambda: torch.nn.Embedding(1000, 2)  # {folder.name}\n"
        )
        (folder / "epochs").touch()
    reasons = [
        r"the length of the source of the training set is 999 on \S+, but 1000 on the first machine",
        r"the lr of SGD is 5 on \S+, but 0.05 on the first machine",
        "--accept-difference code,data,optimizer",
        r"the file layers.py is not the same on \S+ as on the first machine.*copy the code",
    ]
    run = start_script(
        "train.py", 1000, 0.05, options=["-np", 1, "--open=127.0.0.1:0", "--step-floor-ms", 20, *mode], cwd=first
    )
    try:
        key = next(found[1] for line in run.stderr if (found := re.search(r"paceline join (\S+)", line)))
        refused = start_script("train.py", 999, 5, command="join", options=[key, "-np", 1], cwd=second)
        screen = refused.communicate(timeout=300)[1]
        assert refused.returncode == 4 and [len(re.findall(pattern, screen)) for pattern in reasons] == [1, 1, 1, 1], (
            screen
        )

        (second / "layers.py").write_text((first / "layers.py").read_text())
        accepted = start_script(
            "train.py", 700, 0.05, command="join", options=[key, "-np", 1, "--accept-difference", "data"], cwd=second
        )
        wait_for(
            "three epochs on other data",
            lambda: (second / "epochs").read_text().count("\n") > 2 or accepted.poll() is not None,
        )
        assert accepted.poll() is None, accepted.communicate()[1]
    finally:
        run.terminate()
        errors = run.communicate(timeout=300)[1]
    doubt = r"the version of timm is \w+ on \S+, but \w+ on the first machine"
    # The closing lines repeat the refusal only if the second host has reported its worker's end before it left.
    news = re.sub("(?m)^paceline: lost: .*", "", errors)
    assert [len(re.findall(pattern, news)) for pattern in (*reasons, doubt)] == [1] * 5, errors
    assert len(re.findall(doubt, accepted.communicate(timeout=300)[1])) == 1


RESUMED = """
import os, signal, sys, torch, paceline

files, rate, epochs = int(sys.argv[1]), float(sys.argv[2]), int(sys.argv[3])
model = torch.nn.Embedding(100, 2)
optimizer = torch.optim.SGD(model.parameters(), rate, momentum=0.5)
schedule = torch.optim.lr_scheduler.LinearLR(optimizer, 1, 0, epochs)
loader = torch.utils.data.DataLoader(range(files), batch_size=8, shuffle=True)
paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
for epoch in paceline.epochs(epochs):
    for batch in loader:
        optimizer.zero_grad()
        model(batch).square().mean().backward()
        optimizer.step()
        if epochs == 10**6 and paceline.steps() == 7:
            os.kill(os.getppid(), signal.SIGINT)
    print(epoch, optimizer.param_groups[0]["lr"])
    schedule.step()
"""


@pytest.mark.full
@pytest.mark.parametrize("engine", [[], ["--sync", "bsp"]], ids=["lockstep", "servers"])
def test_a_resume_refuses_other_data_and_follows_an_edit(tmp_path, engine):
    def run(*arguments, options=()):
        done = run_script("train.py", *arguments, options=["-np", 1, *engine, *options], cwd=tmp_path)
        return done, json.loads((tmp_path / "runs/latest/summary.json").read_text())

    (tmp_path / "train.py").write_text(RESUMED)
    stopped, summary = run(40, 0.1, 10**6)
    assert stopped.returncode == 130, stopped.stderr
    step = summary["batches"]
    epochs = step // 5 + 3

    refused, _ = run(48, 0.1, 10**6, options=["--resume", "latest"])
    assert refused.returncode == 4 and "is 48 now, but 40 in the checkpoint" in refused.stderr, refused.stderr

    edited, summary = run(48, 0.001, epochs, options=["--resume", "latest", "--accept-difference", "data"])
    assert edited.returncode == 0 and "skipped steps" not in edited.stderr, edited.stderr
    assert re.search(r"resuming from \S+\.safetensors", edited.stderr), edited.stderr
    assert list(map(float, edited.stdout.split()[-2:])) == pytest.approx([epochs - 1, 0.001 / epochs])
    (reason,) = (reason["text"] for reason in summary["differences"] if reason["kind"] == "edit")
    assert "is 48 now, but 40" in reason and "is 0.001 now, but 0.1" in reason and summary["batches"] == 5 * epochs
    assert any("list of arguments is not the same now" in doubt["text"] for doubt in summary["unchecked"]), summary
