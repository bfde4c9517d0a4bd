"""Workers that save to one path, in every order of their operations."""

import errno
import functools
import io
import itertools
import json
import multiprocessing
import os
import pathlib
import shutil

import pytest
import torch
from paceline._adapters import accelerator
from paceline._base import environment, saved_folders
from paceline._base.environment import Settings
from paceline._base.saved_in_audits import AuditFiles
from paceline._patches import claims, old_files
from paceline._base import saving
from paceline._patches.files import SharedFiles
from paceline._base.saving import AFTER_LOOP, LoopPosition, StatusBoard
from paceline._step.session import Session


def write(text, path):
    pathlib.Path(path).write_text(text)


def worker(folder, board, epoch=lambda: 0, is_behind=False, is_trained=False, audits=lambda: False, **options):
    rank = int(not board.is_main)
    settings = Settings(**{"folder": str(folder), "rank": rank, "local": rank} | options)
    return SharedFiles(
        settings,
        lambda: board,
        lambda: (LoopPosition(epoch(), AFTER_LOOP), is_behind),
        lambda: is_trained,
        AuditFiles(audits),
    )


def start(folder, **options):
    """Returns new processes of the main worker and of another one."""
    old_files.of_run.cache_clear()
    old_files.of_run(str(folder)).process_start = 2 * 10**9
    for path in folder.iterdir():
        os.utime(path, (1, 1))
    words = memoryview(bytearray(StatusBoard.BYTES)).cast("q")
    return [worker(folder, StatusBoard(words, is_main), **options) for is_main in (True, False)]


@pytest.fixture(params=["attributes", "no attributes"])
def machine(request, tmp_path, monkeypatch):
    """Starts a worker on a machine with its own run folder. All machines share the disk `tmp_path / "disk"`."""

    def refuse(*_):
        raise OSError(errno.ENOTSUP, "not supported")

    def start_on(name, is_main, run_id="run"):
        monkeypatch.setenv("PACELINE_NAME", name)
        (folder := tmp_path / f"host-{next(numbers)}").mkdir()
        words = memoryview(bytearray(StatusBoard.BYTES)).cast("q")
        return worker(folder, StatusBoard(words, is_main, sleep=pytest.fail), local=0, run_id=run_id)

    if request.param == "no attributes":
        monkeypatch.setattr(os, "setxattr", refuse)
    numbers = itertools.count()
    (tmp_path / "disk").mkdir()
    return start_on


def write_map(folder, own, addresses):
    """Each host has one worker, and the first host has the main one."""
    hosts = [{"id": i, "address": address, "first_worker": i, "workers": 1} for i, address in enumerate(addresses)]
    write(json.dumps({"self": own, "main_worker": 0, "hosts": hosts}), folder / "map.json")


def rotate(files, folder, text, temporary):
    """Saves as timm does."""
    yield files.save(write, text, folder / temporary)
    yield (folder / "last").exists() and files.remove(os.unlink, folder / "last")
    yield files.move(os.replace, folder / temporary, folder / "last")
    yield files.copy(os.link, folder / "last", folder / "best")
    assert (folder / "best").read_text()
    files.save(write, text, folder / text)


@pytest.mark.repetitive
@pytest.mark.parametrize("temporary", ["tmp", "tmp-{}"])
@pytest.mark.parametrize("shares_slots", [False, True])
def test_the_files_of_the_main_worker_stay_and_own_paths_are_written(tmp_path, monkeypatch, temporary, shares_slots):
    def let_main_go_on(_):
        """If two paths share a slot of the board, the other worker may wait for the main one's next epoch."""
        if next(main, "done") == "done":
            boards[0].publish(LoopPosition(epoch + 1, -1))

    if shares_slots:
        monkeypatch.setattr("paceline._base.saving._SLOTS", 1)
    for number, turns in enumerate(itertools.combinations(range(8), 4)):
        (folder := tmp_path / str(number)).mkdir()
        words = memoryview(bytearray(StatusBoard.BYTES)).cast("q")
        boards = StatusBoard(words, True), StatusBoard(words, False, sleep=let_main_go_on)
        workers = [worker(tmp_path, board, lambda: epoch) for board in boards]
        for epoch in range(2):
            names = f"main{epoch}", f"other{epoch}"
            main, other = (
                rotate(writer, folder, name, temporary.format(name)) for writer, name in zip(workers, names)
            )
            for turn in range(8):
                next(main if turn in turns else other, None)
            list(itertools.chain(main, other))
            assert [(folder / file_name).read_text() for file_name in ("last", "best", *names)] == [
                names[0],
                names[0],
                *names,
            ], turns
            assert len(list(folder.iterdir())) == 4 + 2 * epoch, turns


@pytest.mark.repetitive
@pytest.mark.parametrize("temporary", ["tmp", "tmp-{}"])
def test_the_files_of_the_main_worker_stay_on_a_disk_that_machines_share(tmp_path, machine, temporary):
    workers = machine("a", True), machine("b", False)
    for number, turns in enumerate(itertools.combinations(range(8), 4)):
        (folder := tmp_path / "disk" / str(number)).mkdir()
        for epoch in range(2):
            names = f"main{epoch}", f"other{epoch}"
            main, other = (rotate(files, folder, name, temporary.format(name)) for files, name in zip(workers, names))
            for turn in range(8):
                next(main if turn in turns else other)
            list(itertools.chain(main, other))
            found = [(folder / name).read_text() for name in ("last", "best", *names)]
            assert found == [names[0], names[0], *names], turns
            assert len(list(folder.glob("[!.]*"))) == 4 + 2 * epoch, turns


def test_a_machine_that_joins_later_neither_replaces_nor_removes_the_main_workers_file(tmp_path, machine):
    machine("a", True).save(write, "main", path := tmp_path / "disk/model")
    late = machine("b", False)
    late.save(write, "late", path)
    late.remove(os.unlink, path)
    assert path.read_text() == "main"


@pytest.mark.parametrize("name, run_id", [("b", "next run"), ("a", "run")])
def test_a_claim_binds_neither_another_run_nor_a_former_main_machine(tmp_path, machine, name, run_id):
    machine("a", True).save(write, "old", path := tmp_path / "disk/model")
    machine(name, False, run_id).save(write, "new", path)
    assert path.read_text() == "new"


def test_a_machine_that_mounts_the_disk_without_attributes_sees_the_claim(tmp_path, machine, monkeypatch):
    def refuse(*_):
        raise OSError(errno.ENOTSUP, "not supported")

    machine("a", True).save(write, "main", shared := tmp_path / "disk/shared")
    write("earlier", own := tmp_path / "disk/own")
    monkeypatch.setattr(os, "getxattr", refuse)
    other = machine("b", False)
    for path in shared, own:
        other.save(write, "other", path)
    assert [shared.read_text(), own.read_text()] == ["main", "other"]


def test_two_hosts_may_have_one_name(tmp_path, machine):
    path = tmp_path / "disk/model"
    for number, text in enumerate(["main", "other"]):
        files = machine("a", text == "main")
        write_map(tmp_path / f"host-{number}", number, ["10.0.0.1:7077", "10.0.0.2:7077"])
        files.save(write, text, path)
    assert path.read_text() == "main"


def test_a_run_on_one_machine_adds_no_file_to_the_scripts_folder(tmp_path, machine):
    main = machine("a", True)
    write_map(tmp_path / "host-0", 0, ["127.0.0.1:37727"])
    main.save(write, "main", tmp_path / "disk/model")
    assert os.listdir(tmp_path / "disk") == ["model"]


def test_the_main_worker_cannot_save_between_another_machines_check_and_its_write(tmp_path, machine, monkeypatch):
    def replace_while_main_saves(source, target):
        monkeypatch.setattr(saving, "replace", os.replace)
        monkeypatch.setattr(claims.time, "sleep", lambda _: pytest.fail("it waits"))
        with pytest.raises(pytest.fail.Exception, match="it waits"):
            main.save(write, "main", target)
        os.replace(source, target)

    main, other = machine("a", True), machine("b", False)
    monkeypatch.setattr(saving, "replace", replace_while_main_saves)
    other.save(write, "other", tmp_path / "disk/model")


def test_a_killed_worker_leaves_no_lasting_lock(tmp_path, monkeypatch):
    monkeypatch.setattr(claims, "_LOCK_SECONDS", 0.0)
    (tmp_path / ".paceline-lock").mkdir()
    start(tmp_path)[0].save(write, "main", tmp_path / "model")
    assert (tmp_path / "model").read_text() == "main" and not list(tmp_path.glob(".*"))


def test_workers_that_open_one_file_leave_the_main_workers_content(tmp_path, machine, monkeypatch):
    def save(files, text):
        with files.open(open, path, "wb") as file:
            yield file.write(b"header")
            yield files.save(torch.save, text, file)
            file.write(b"end")
        yield

    monkeypatch.setattr("paceline._patches.files.is_in_use", lambda _: False)  # Both workers are in this process.
    torch.save("main", alone := io.BytesIO())
    main, other = machine("a", True), machine("b", False)
    for number, turns in enumerate(itertools.combinations(range(6), 3)):
        path = tmp_path / f"disk/{number}"
        for _ in range(2):
            first, second = save(main, "main"), save(other, "other" * 99)
            for turn in range(6):
                next(first if turn in turns else second)
            assert path.read_bytes() == b"header" + alone.getvalue() + b"end", turns


def test_a_file_that_is_open_for_a_save_stays_whole_until_the_new_one_is(tmp_path):
    (main, _), path = start(tmp_path), tmp_path / "model"
    main.save(torch.save, "old", path)
    os.link(path, inode_of_a_reader := tmp_path / "link")
    with main.open(open, path, "wb") as file:
        assert torch.load(path) == "old"
        main.save(torch.save, "new", file)
    assert [torch.load(inode_of_a_reader), torch.load(path)] == ["old", "new"]


def test_a_restarted_script_that_opens_its_best_model_keeps_the_older_one(tmp_path):
    start(tmp_path)[0].save(torch.save, "best", path := tmp_path / "model")
    main, _ = start(tmp_path, starts_late=True)
    with main.open(open, path, "wb") as file:
        main.save(torch.save, "worse", file)
    assert [torch.load(path), torch.load(tmp_path / "model.old1")] == ["worse", "best"]


@pytest.mark.parametrize("options", [{}, {"is_resumed": True, "run_is_resumed": True}])
def test_a_path_that_was_not_saved_gets_pythons_own_file(tmp_path, options):
    write("old", path := tmp_path / "log")
    with start(tmp_path, **options)[0].open(open, path, "wb") as file:
        assert type(file.raw) is io.FileIO and not path.read_text()


@pytest.mark.parametrize("is_saved", [False, True])
@pytest.mark.parametrize("text", ["old", "new", "a longer text"])
def test_a_write_by_name_survives_the_close_of_an_open_file(tmp_path, is_saved, text):
    (main, _), path = start(tmp_path), tmp_path / "model"
    main.save(write, "old", path) if is_saved else write("old", path)
    with main.open(open, path, "wb"):
        assert path.read_text() == ("old" if is_saved else "")
        write(text, path)
    assert path.read_text() == text
    with main.open(open, path, "wb") as file:
        main.save(torch.save, text, file.name)
    assert torch.load(path) == text


def write_in_a_fork(file):
    process = multiprocessing.Process(target=lambda: (file.write(b"new"), file.flush()))
    process.start()
    process.join()


@pytest.mark.parametrize("buffering", [-1, 0, 1 << 20])
@pytest.mark.parametrize(
    "use",
    [
        lambda file: None,
        lambda file: file.write(b"new"),
        lambda file: (file.seek(0, os.SEEK_END), file.write(b"new")),
        lambda file: (file.seek(2), file.write(b"new")),
        lambda file: file.truncate(5),
        lambda file: os.pwrite(file.fileno(), b"new", 1),
        write_in_a_fork,
    ],
)
def test_any_other_use_of_an_open_file_gives_the_bytes_of_plain_python(tmp_path, use, buffering):
    main, _ = start(tmp_path)
    for name, opener in {"plain": open, "shared": functools.partial(main.open, open)}.items():
        main.save(write, "the old content", tmp_path / name)
        with opener(tmp_path / name, "wb", buffering) as file:
            use(file)
    assert (tmp_path / "shared").read_bytes() == (tmp_path / "plain").read_bytes()


def test_an_open_file_keeps_all_that_the_script_writes_into_it(tmp_path):
    (main, _), path = start(tmp_path), tmp_path / "model"
    with open(path, "wb") as file, io.BytesIO() as alone:
        for value in range(2):
            file.write(header := b"long" * 9999)
            main.save(torch.save, value, file)
            alone.write(header)
            torch.save(value, alone)
        assert path.read_bytes() == alone.getvalue()


@pytest.mark.parametrize("options", [{}, {"starts_late": True}, {"rank": 2, "local": 2, "is_main": True}, {"rank": 2}])
def test_a_script_that_has_lost_its_variables_keeps_the_file_that_it_replaces(tmp_path, caplog, options):
    write("best", path := tmp_path / "model")
    main, other = start(tmp_path, **options)
    for files in other, main, main:
        files.save(write, "worse", path)
    assert [kept.read_text() for kept in tmp_path.glob("model.*")] == ["best"] * bool(options)
    assert path.read_text() == "worse" and caplog.text.count("is now model.old1") == bool(options)


@pytest.mark.parametrize("old, is_behind", [("", False), ("", True), ("best", False)])
def test_a_file_that_the_script_has_open_gets_the_model(tmp_path, old, is_behind):
    write(old, path := tmp_path / "model")
    main, _ = start(tmp_path, starts_late=True, is_behind=is_behind)
    with open(path) as file:
        main.save(write, "new", path)
        assert file.read() == "new"
    assert [kept.read_text() for kept in tmp_path.glob("model.*")] == [old] * bool(old)


@pytest.mark.parametrize("operation, usual", [("copy", shutil.copyfile), ("move", os.rename)])
def test_the_new_place_of_a_saved_file_comes_home_too(tmp_path, monkeypatch, operation, usual):
    monkeypatch.setattr(environment, "settings", Settings(folder=str(tmp_path), is_main=True))
    monkeypatch.setattr(saved_folders, "_noted", set())
    for name in ("config.toml", "training-began"):
        write("", tmp_path / name)
    os.utime(tmp_path / "config.toml", (1, 1))
    (volume := tmp_path / "volume").mkdir()
    main, _ = start(tmp_path)
    main.save(write, "model", tmp_path / "last")
    getattr(main, operation)(usual, tmp_path / "last", volume / "best")
    assert volume / "best" in saved_folders.results(tmp_path)


def test_a_saved_buffer_is_a_saved_file_and_each_write_notes_whose_weights_it_has(tmp_path):
    def saved(value):
        torch.save(value, buffer := io.BytesIO())
        return buffer.getvalue()

    write("", tmp_path / "training-began")
    words = memoryview(bytearray(StatusBoard.BYTES)).cast("q")
    main, other = worker(tmp_path, StatusBoard(words, True)), worker(tmp_path, StatusBoard(words, False))
    idle = worker(tmp_path, StatusBoard(words, False), is_behind=True)
    for files, name in (other, "shared"), (main, "shared"), (other, "own"), (idle, "old"), (idle, "shared"):
        files.write_bytes(pathlib.Path.write_bytes, tmp_path / name, saved(files is main))
    idle.write_bytes(pathlib.Path.write_bytes, tmp_path / "log", b"text")
    notes = [path.read_text().split("\0") for path in tmp_path.glob("saved-files/*")]
    assert {os.path.basename(path): kind for path, kind, *_ in notes} == {
        "shared": "main",
        "own": "other",
        "old": "stale",
    }
    assert torch.load(tmp_path / "shared") is True


@pytest.mark.parametrize("is_trained, kind", [(False, "stale"), (True, "main")])
def test_a_main_worker_that_is_behind_saves_a_result_unless_it_has_its_initial_weights(tmp_path, is_trained, kind):
    write("", tmp_path / "training-began")
    main, _ = start(tmp_path, is_behind=True, is_trained=is_trained)
    main.save(write, "model", tmp_path / "best")
    assert [path.read_text().split("\0")[1] for path in tmp_path.glob("saved-files/*")] == [kind]


def test_an_audit_replaces_no_file_and_leaves_only_those_that_a_real_step_saves(tmp_path):
    (folder := tmp_path / "out").mkdir()
    write("older", folder / "older")
    is_auditing = True
    main, other = start(tmp_path, audits=lambda: is_auditing)
    for name in ["older", "extra", "main", "other"] * 2:
        other.save(write, "audit", folder / "tmp")
        other.move(os.replace, folder / "tmp", folder / name)
        assert (folder / name).read_text()
    is_auditing = False
    main.save(write, "main", folder / "main")
    other.save(write, "other", folder / "other")
    other.audits.remove()
    assert {path.name: path.read_text() for path in folder.iterdir()} == {
        name: name for name in ("older", "main", "other")
    }


def test_a_saved_file_has_the_bytes_that_it_has_alone(tmp_path):
    torch.save(1, path := tmp_path / "model.pt")
    alone = path.read_bytes()
    start(tmp_path)[0].save(torch.save, 1, path)
    assert path.read_bytes() == alone


def test_a_further_machine_has_one_local_main_worker_and_waits_for_it(tmp_path, monkeypatch):
    def on_worker(local, function):
        settings = Settings(rank=2 + local, local=local, locals=2, folder=str(tmp_path))
        with monkeypatch.context() as patch:
            patch.setattr(environment, "settings", settings)
            patch.setattr(accelerator, "current", lambda: Session(settings))
            return function()

    def script():
        state.on_local_main_process(write)("extracted", tmp_path / "data")
        state.wait_for_everyone()
        return state.is_local_main_process, state.is_main_process, (tmp_path / "data").read_text()

    state, first = type("PartialState", (), {})(), []
    accelerator.follow_main_worker(type(state))
    on_worker(1, saving.local_board).sleep = lambda _: first.append(on_worker(0, script))
    assert on_worker(1, script) == (False, False, "extracted") and first == [(True, False, "extracted")]


def test_a_script_that_passes_through_trained_epochs_replaces_no_older_file(tmp_path):
    write("best", path := tmp_path / "model")
    main, _ = start(tmp_path, is_resumed=True, is_behind=True)
    main.save(write, "untrained", path)
    main.save(write, "untrained", tmp_path / "tmp")
    main.move(os.replace, tmp_path / "tmp", path)
    assert [kept.read_text() for kept in tmp_path.glob("model*")] == ["best"]


def test_a_new_main_worker_keeps_the_best_file_even_if_it_has_saved_there_before(tmp_path, monkeypatch):
    (_, other), path = start(tmp_path), tmp_path / "model"
    monkeypatch.setattr(saving, "is_alive", lambda _: False)
    monkeypatch.setattr(Settings, "is_main_now", False)
    other.save(write, "early", path)
    write("best", path)
    os.utime(path, (3, 3))
    monkeypatch.setattr(Settings, "is_main_now", True)
    other.save(write, "worse", path)
    assert [kept.read_text() for kept in sorted(tmp_path.glob("model*"))] == ["worse", "best"]


def test_restarts_keep_a_bounded_number_of_renamed_files(tmp_path):
    for number in range(8):
        main, _ = start(tmp_path, starts_late=number > 0)
        for text in "early", str(number):
            main.save(write, text, tmp_path / "tmp")
            main.move(os.replace, tmp_path / "tmp", tmp_path / "model")
    assert [kept.read_text() for kept in sorted(tmp_path.glob("model*"))] == list("701236")


def test_a_restarted_script_keeps_the_best_file_that_it_removes_first(tmp_path):
    start(tmp_path)[0].save(write, "best", best := tmp_path / "best.pt")
    main, _ = start(tmp_path, starts_late=True)
    main.save(write, "worse", tmp_path / "last.pt")
    main.remove(os.unlink, best)
    main.copy(os.link, tmp_path / "last.pt", best)
    assert [path.read_text() for path in sorted(tmp_path.glob("best*"))] == ["worse", "best"]


def test_other_users_can_neither_read_nor_redirect_a_save(tmp_path, monkeypatch):
    def write_in_private(text, path):
        assert not pathlib.Path(path).parent.stat().st_mode & 0o077
        write(text, path)

    (main, _), link, target = start(tmp_path), tmp_path / "model.part", tmp_path / "target"
    tmp_path.chmod(0o777)
    link.symlink_to("target")
    main.save(write_in_private, "own", link)
    saving.write("redirected", tmp_path / "model")
    os.lchown(link, os.geteuid() or 1, -1)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    with pytest.raises(PermissionError, match="another user's"):
        main.save(write, "redirected", link)
    assert target.read_text() == "own"
