"""When paceline.save returns on the main worker's machine, the file has what the main worker has saved."""

import itertools

import pytest
import torch
from paceline._base.saving import AFTER_LOOP, LoopPosition, StatusBoard

NOW = LoopPosition(3, AFTER_LOOP)


@pytest.fixture
def boards():
    """The other worker's clock advances by a second whenever it sleeps, and then the main worker acts."""
    words, seconds, actions = memoryview(bytearray(StatusBoard.BYTES)).cast("q"), [], []

    def sleep(_):
        seconds.append(1)
        next(actions[0], lambda: None)()

    main = StatusBoard(words, True, sleep=pytest.fail)
    main.publish(LoopPosition(3, 7))

    def save(path, main_does, **options):
        actions[:], seconds[:] = [iter(main_does)], []
        other.save("other", path, NOW, **options)
        return torch.load(path) if path.exists() else None, len(seconds)

    other = StatusBoard(words, False, lambda: len(seconds), sleep)
    return main, save


def test_a_worker_that_is_ahead_waits_for_each_save(boards, tmp_path):
    main, save = boards
    path = tmp_path / "best.pt"
    main.save("old", path, LoopPosition(2, AFTER_LOOP))
    assert save(
        path, [main.publish_wait, lambda: main.save(0, tmp_path / "last.pt", NOW), lambda: main.save("new", path, NOW)]
    ) == ("new", 3)
    assert save(path, [lambda: main.save("newer", path, NOW)]) == ("newer", 1)


def test_a_worker_never_replaces_the_file_and_never_waits_for_ever(boards, tmp_path, caplog):
    main, save = boards
    path = tmp_path / "best.pt"
    main.save("best", path, LoopPosition(2, AFTER_LOOP))
    assert save(path, itertools.repeat(main.publish_wait)) == ("best", 11), "the main worker waits for this one"
    assert not caplog.text
    assert save(path, []) == ("best", 601) and "has not saved" in caplog.text
    assert save(path, [lambda: main.publish(LoopPosition(4, -1))]) == ("best", 1), (
        "the main worker goes on without saving"
    )
    assert save(tmp_path / "none.pt", [], is_behind=True) == (None, 0)
    assert save(tmp_path / "none.pt", []) == ("other", 0)
    main.publish(LoopPosition(3, 7))
    main.words[0] = 2**31 - 1
    assert save(path, []) == ("best", 0), "the main worker is dead"
    assert {entry.name for entry in tmp_path.iterdir()} == {"best.pt", "none.pt"}


def test_a_worker_saves_only_while_the_main_worker_is_on_its_machine(tmp_path):
    board = StatusBoard(
        memoryview(bytearray(StatusBoard.BYTES)).cast("q"), False, sleep=pytest.fail, expects_main=False
    )
    for name, is_main in [("before", False), ("main", True), ("after", False)]:
        board.follow(is_main)
        board.save(name, tmp_path / name, NOW)
    assert [path.name for path in tmp_path.iterdir()] == ["main"]
