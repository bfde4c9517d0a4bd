"""A replayed epoch changes no existing file, and the code around it still works."""

import math
import os
import pathlib

import numpy as np
import pytest
import torch
from paceline._base.environment import Settings
from paceline._base.saved_in_audits import AuditFiles
from paceline._base.saving import LoopPosition, StatusBoard
from paceline._patches import old_files
from paceline._patches.files import SharedFiles
from paceline._patches.replay import HeldFiles

LOG = pathlib.Path("log")


def contents():
    return {path.name: path.read_text() for path in pathlib.Path().iterdir()}


@pytest.fixture
def shared(tmp_path):
    (tmp_path / "run").mkdir()
    old_files.of_run.cache_clear()
    board = StatusBoard(memoryview(bytearray(StatusBoard.BYTES)).cast("q"), True)
    settings = Settings(folder=str(tmp_path / "run"), is_resumed=True)
    return SharedFiles(
        settings, lambda: board, lambda: (LoopPosition(0, 0), False), lambda: True, AuditFiles(lambda: False)
    )


@pytest.fixture
def held(tmp_path, monkeypatch, shared):
    """The script is in a replayed epoch, and its folder has a log from before the resume."""
    (tmp_path / "script").mkdir()
    monkeypatch.chdir(tmp_path / "script")
    LOG.write_text("1")
    os.utime(LOG, (1, 1))
    files = HeldFiles(Settings(folder=str(tmp_path / "run"), is_resumed=True), shared)
    shared.old.watch(since=2 * 10**9)
    files.begin_replayed_epoch()
    yield files
    files.close()
    shared.old.close()


def append():
    with open(LOG, "a") as file:
        file.write("0")


def replace():
    pathlib.Path("draft").write_text("0")
    os.replace("draft", LOG)


@pytest.mark.parametrize("change, seen", [(lambda: LOG.write_text("0"), "0"), (append, "10"), (replace, "0")])
def test_only_the_script_sees_its_changes(held, change, seen):
    for _ in range(2):
        held.begin_replayed_epoch()
        change()
        assert LOG.read_text() == seen
    held.begin_training()
    assert LOG.read_text() == seen, "it may be the data of the first real epoch"
    held.close()
    assert contents() == {"log": "1"}


def test_a_library_with_its_own_reference_to_open_destroys_no_file(held):
    np.savetxt(LOG, [0], "%d")
    held.close()
    assert contents() == {"log": "0\n", "log.old1": "1"}


def test_the_first_real_epoch_appends_to_the_true_file(held):
    append()
    append()
    held.begin_training()
    append()
    assert LOG.read_text() == "10"


def test_a_file_that_is_open_when_the_training_begins_belongs_to_the_training(held):
    with open(LOG, "w") as file:
        file.write("2")
        held.begin_training()
        file.write("3")
    held.close()
    assert contents() == {"log": "23", "log.old1": "1"}


def test_a_script_without_further_epochs_writes_its_results(held):
    LOG.write_text("2")
    held.begin_training(math.inf)
    assert contents() == {"log": "2", "log.old1": "1"}


@pytest.mark.parametrize("loop_end, expected", [(10**9, "1"), (10**9 + 1, "10")])
def test_a_row_counts_if_the_earlier_script_has_not_written_the_file_after_its_last_loop(held, loop_end, expected):
    append()
    held.begin_training(loop_end)
    held.close()
    assert contents() == {"log": expected}


def test_a_new_file_is_whole_and_a_removed_one_is_kept(held):
    for text in "23":
        with open("new", "a") as file:
            file.write(text)
    os.remove(LOG)
    held.close()
    assert contents() == {"new": "23", "log.old1": "1"}


def test_an_open_file_for_torch_save_is_held_back_too(held, shared):
    with open(LOG, "wb") as file:
        shared.save(torch.save, 0, file)
    assert torch.load(LOG) == 0
    held.close()
    assert contents() == {"log": "1"}
