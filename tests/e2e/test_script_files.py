"""The result of a run is the main worker's model, whatever the other workers have saved."""

import re

import pytest
import torch
from conftest import run_script
from open_runs import OpenRun

NUMBERED_FOLDER = """
import pathlib, paceline, torch
assert paceline.is_main() or pathlib.Path("runs/latest/training-began").exists(), "this worker has started too early"
folder = pathlib.Path("out", str(1 + len(list(pathlib.Path().glob("out/*")))))
folder.mkdir(parents=True)
model = torch.nn.Linear(4, 1)
optimizer = torch.optim.SGD(model.parameters(), 0.01)
for batch in paceline.prepare(model, optimizer, torch.utils.data.DataLoader(torch.randn(16, 4), 4))[-1]:
    torch.save(model.state_dict(), folder / "best.pt")
    model(batch).square().mean().backward()
    optimizer.step()
"""

# One process leaves the notes of several workers. It needs no PyTorch.
NOTES = """
import json, os, pathlib
folder = json.loads(os.environ.pop("PACELINE_WORKER"))["folder"]
from paceline._base import saved_files
from paceline._base.environment import Settings

def save(name, *kinds):
    (path := pathlib.Path(name).resolve()).parent.mkdir(exist_ok=True)
    path.touch()
    for kind in kinds:
        saved_files.note_written(Settings(folder=folder, rank=int(kind != "main")), str(path), kind)

save("cache/best.pt", "other")
pathlib.Path(folder, "training-began").touch()
save("train/best.pt", "other")
save("train-2/best.pt", "main")
save("train/own.pt", "other")
save("train/idle.pt", "stale")
save("train/shared.pt", "stale", "main")
save("train/replaced-from-another-machine.pt", "stale")
os.utime("train/replaced-from-another-machine.pt", (1, 1))
"""


def test_with_main_first_the_first_folder_has_the_only_model_and_the_run_names_it(tmp_path):
    (tmp_path / "train.py").write_text(NUMBERED_FOLDER)
    done = run_script(tmp_path / "train.py", options=["-n", 2, "--main-first"], cwd=tmp_path)
    assert done.returncode == 0 and "is lost" not in done.stderr, done.stderr
    assert list(tmp_path.glob("out/*/*.pt")) == [tmp_path / "out/1/best.pt"] and (tmp_path / "out/2").is_dir()
    assert "the main script has saved out/1/best.pt\n" in done.stderr


def test_the_run_renames_stale_files_and_copies_in_other_folders(tmp_path):
    (tmp_path / "train.py").write_text(NOTES)
    done = run_script(tmp_path / "train.py", options=["-n", 1], cwd=tmp_path)
    renamed = sorted(str(path.relative_to(tmp_path)) for path in tmp_path.glob("*/*.worker*"))
    assert renamed == ["train/best.pt.worker1", "train/idle.pt.worker1"], done.stderr
    assert "The result is train-2/best.pt, not train/best.pt. With --main-first" in done.stderr
    assert done.returncode != 0 and "the script did not train through Paceline" in done.stderr


# The other host saves after the main worker. The training cannot begin before that, because it needs both hosts.
SHARED_DISK = """
import pathlib, sys, time, paceline, torch

disk = pathlib.Path(sys.argv[1])
model = torch.nn.Linear(2, 1)
optimizer = torch.optim.SGD(model.parameters(), 0.1)
model, optimizer, loader = paceline.prepare(model, optimizer, torch.utils.data.DataLoader(torch.ones(32, 2), 8))
while paceline.rank() and not (disk / "saved-0").exists():
    time.sleep(0.01)
torch.save(paceline.rank(), disk / "by-path.pt")
with open(disk / "opened.pt", "wb") as file:
    torch.save(paceline.rank(), file)
torch.save(paceline.rank(), disk / f"saved-{paceline.rank()}")
for batch in loader:
    model(batch).mean().backward()
    optimizer.step()
"""


def test_another_host_leaves_the_main_workers_files_on_a_shared_disk(hosts, tmp_path):
    run = OpenRun(hosts, tmp_path, "--min-machines", 2, script=SHARED_DISK, floor=1)
    run.join(1)
    assert run.exit_codes(0, 1) == [0, 0]
    assert [torch.load(tmp_path / name) for name in ("by-path.pt", "opened.pt", "saved-1")] == [0, 0, 1]


SAFETENSORS = """
import sys, paceline, torch
from safetensors.torch import save_file

model = torch.nn.Linear(2, 1)
optimizer = torch.optim.SGD(model.parameters(), 0.1)
model, optimizer, loader = paceline.prepare(model, optimizer, torch.utils.data.DataLoader(torch.ones(4, 2), 2))
for epoch in range(int(sys.argv[1])):
    for batch in loader:
        model(batch).sum().backward()
        optimizer.step()
        optimizer.zero_grad()
    save_file(model.state_dict(), f"epoch{epoch}.safetensors")
"""


@pytest.mark.full
def test_a_resumed_script_keeps_the_safetensors_of_the_epochs_that_it_passes(tmp_path):
    (script := tmp_path / "train.py").write_text(SAFETENSORS)
    assert run_script(script, 2, cwd=tmp_path).returncode == 0
    first = (tmp_path / "epoch0.safetensors").read_bytes()
    resumed = run_script(script, 3, options=["--resume", "latest", "--accept-difference=counter"], cwd=tmp_path)
    assert resumed.returncode == 0 and (tmp_path / "epoch2.safetensors").exists(), resumed.stderr
    assert (tmp_path / "epoch0.safetensors").read_bytes() == first


LOGS_EACH_EPOCH = """
import logging, pathlib, sys, paceline, torch

logging.basicConfig(format="%(message)s")
model = torch.nn.Linear(2, 1)
optimizer = torch.optim.SGD(model.parameters(), 0.1)
loader = torch.utils.data.DataLoader(torch.ones(16, 2), 4)
paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
for epoch in range(int(sys.argv[1])):
    batches = 0
    for batch in loader:
        model(batch).mean().backward()
        optimizer.step()
        optimizer.zero_grad()
        batches += 1
    print(line := f"<{epoch}: {batches} batches>")
    logging.warning(line)
    pathlib.Path(f"log-{epoch}").write_text(line)
    with open("log-all", "a") as file:
        file.write(line)
print("the end")
pathlib.Path("result").write_text(sys.argv[2])
"""


@pytest.mark.parametrize("engine", [[], ["--sync", "dssp"]], ids=["lockstep", "policy"])
def test_replayed_epochs_print_no_metrics_and_change_no_file(tmp_path, engine):
    def train(epochs, result, *options):
        done = run_script(script, epochs, result, options=["-n", 1, *engine, *options], cwd=tmp_path)
        assert done.returncode == 0 and "the end" in done.stdout, done.stderr
        assert (tmp_path / "result").read_text() == result
        return done

    (script := tmp_path / "train.py").write_text(LOGS_EACH_EPOCH)
    train(2, "first")
    resumed = train(3, "second", "--resume", "latest")
    lines = [f"<{epoch}: 4 batches>" for epoch in range(3)]
    assert re.findall("<.*>", resumed.stdout + resumed.stderr) == [lines[2]] * 2
    assert "replayed epochs 1 to 2" in resumed.stderr and "paceline.epochs(" in resumed.stderr
    assert [path.read_text() for path in sorted(tmp_path.glob("log-*"))] == [*lines, "".join(lines)]
    assert "metrics of epoch 3 are false" in train(3, "third", "--resume", "latest").stderr


AUDITED = """
import pathlib, sys, paceline, torch

model = torch.nn.Linear(2, 1)
optimizer = torch.optim.SGD(model.parameters(), 0.1)
loader = torch.utils.data.DataLoader(torch.randn(32, 2), 8)
paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
for epoch in range(int(sys.argv[1])):
    for batch in loader:
        optimizer.zero_grad()
        model(batch).square().mean().backward()
        optimizer.step()
        if paceline.steps() % 4 == 0:
            torch.save(0, f"out/step{paceline.steps()}")
            paceline.save(0, f"out/whole{paceline.steps()}")
    pathlib.Path(f"out/picture{epoch}").write_text(sys.argv[1])
"""


def test_an_audit_saves_no_file_and_overwrites_none_of_a_finished_epoch(tmp_path):
    (tmp_path / "train.py").write_text(AUDITED)
    (out := tmp_path / "out").mkdir()
    for epochs, options in (2, []), (3, ["--resume", "latest"]):
        done = run_script("train.py", epochs, options=["-n", 2, "--sync", "bsp", *options], cwd=tmp_path)
        assert done.returncode == 0, done.stderr
    expected = [
        name for epoch in range(3) for name in (f"picture{epoch}", f"step{4 * epoch + 4}", f"whole{4 * epoch + 4}")
    ]
    assert sorted(path.name for path in out.iterdir()) == sorted(expected)
    assert [(out / f"picture{epoch}").read_text() for epoch in range(3)] == ["2", "2", "3"]


FAILS_IN_VALIDATION = """
import os, sys, paceline, torch

def append(name):
    with open(name, "a") as file:
        file.write(str(epoch))

model = torch.nn.Linear(2, 1)
optimizer = torch.optim.SGD(model.parameters(), 0.1)
loader = torch.utils.data.DataLoader(torch.ones(8, 2), 4)
paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
for epoch in range(4):
    append("starts")
    for batch in loader:
        model(batch).mean().backward()
        optimizer.step()
        append("batches")
    if epoch == 1 and sys.argv[1] == "fails":
        for name in "starts", "batches", "rows":  # A real epoch takes longer than a tick of the disk's clock.
            os.utime(name, (1, 1))
        raise RuntimeError("out of luck")
    append("rows")
"""


def test_each_epoch_has_its_rows_once_after_a_failed_validation(tmp_path):
    (tmp_path / "train.py").write_text(FAILS_IN_VALIDATION)
    assert "out of luck" in run_script("train.py", "fails", options=["-n", 1], cwd=tmp_path).stderr
    resumed = run_script("train.py", "works", options=["-n", 1, "--resume", "latest"], cwd=tmp_path)
    assert resumed.returncode == 0 and not list(tmp_path.glob("*.old*")), resumed.stderr
    assert [(tmp_path / name).read_text() for name in ("starts", "batches", "rows")] == ["0123", "00112233", "0123"]
