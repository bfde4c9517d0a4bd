"""Workers that save to one path, in every order of their operations."""

import itertools
import os
import pathlib

import pytest
import torch
from paceline._run.files import SharedFiles
from paceline._run.saving import AFTER_LOOP, Board, Moment


def write(text, path):
    pathlib.Path(path).write_text(text)


def rotate(files, folder, text, temporary):
    """Saves as timm does."""
    yield files.save(write, text, folder / temporary)
    yield (folder / "last").exists() and files.remove(os.unlink, folder / "last")
    yield files.move(os.replace, folder / temporary, folder / "last")
    yield files.copy(os.link, folder / "last", folder / "best")
    assert (folder / "best").read_text()
    files.save(write, text, folder / text)


@pytest.mark.parametrize("temporary", ["tmp", "tmp-{}"])
@pytest.mark.parametrize("shares_slots", [False, True])
def test_the_files_of_the_main_worker_stay_and_own_paths_are_written(tmp_path, monkeypatch, temporary, shares_slots):
    def let_main_go_on(_):
        """If two paths share a slot of the board, the other worker may wait until the main one begins its next epoch."""
        if next(main, "done") == "done":
            boards[0].show(Moment(epoch + 1, -1))

    if shares_slots:
        monkeypatch.setattr("paceline._run.saving._SLOTS", 1)
    for number, turns in enumerate(itertools.combinations(range(8), 4)):
        (folder := tmp_path / str(number)).mkdir()
        words = memoryview(bytearray(Board.BYTES)).cast("q")
        boards = Board(words, True), Board(words, False, sleep=let_main_go_on)
        workers = [SharedFiles(lambda: tmp_path, lambda each=each: each, lambda: (Moment(epoch, AFTER_LOOP), False)) for each in boards]
        for epoch in range(2):
            names = f"main{epoch}", f"other{epoch}"
            main, other = (rotate(each, folder, name, temporary.format(name)) for each, name in zip(workers, names))
            for turn in range(8):
                next(main if turn in turns else other, None)
            list(itertools.chain(main, other))
            assert [(folder / each).read_text() for each in ("last", "best", *names)] == [names[0], names[0], *names], turns
            assert len(list(folder.iterdir())) == 4 + 2 * epoch, turns


def test_a_worker_that_opens_a_file_for_torch_leaves_that_of_the_main_worker_whole(tmp_path):
    def save(is_main):
        board = Board(words, is_main)
        files = SharedFiles(lambda: tmp_path, lambda: board, lambda: (Moment(0, AFTER_LOOP), False))
        with files._wrap(open, files.open)(path, "wb") as file:
            assert file.name == str(path) and (is_main or torch.load(path) == "main")
            torch.save("main" if is_main else "other", file)

    words, path = memoryview(bytearray(Board.BYTES)).cast("q"), tmp_path / "model.pt"
    save(is_main=True)
    save(is_main=False)
    assert torch.load(path) == "main" and not list(tmp_path.glob("*.part"))
