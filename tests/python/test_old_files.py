"""A resumed script keeps each older file that it changes, once, and no other file."""

import errno
import os
import pathlib
import runpy
import shutil
import sys

import pytest
from paceline._patches import old_files

LOG = pathlib.Path("log")


def contents():
    return {str(path): path.read_text() for path in pathlib.Path().rglob("*") if path.is_file()}


def older(path, text="old"):
    path = pathlib.Path(path)
    with old_files.of_run(os.path.abspath("../run")).paused():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        os.utime(path, (1, 1))
    return path


@pytest.fixture
def old(tmp_path, monkeypatch):
    """Watches this process. The working directory has an older log."""
    for folder in "run", "script":
        (tmp_path / folder).mkdir()
    monkeypatch.chdir(tmp_path / "script")
    old_files.of_run.cache_clear()
    older(LOG)
    watched = old_files.of_run(str(tmp_path / "run"))
    watched.watch(since=2 * 10**9)
    yield watched
    watched.close()


def test_an_append_needs_no_copy_but_the_file_stays_an_older_one(old):
    with LOG.open("a") as file:
        file.write(" more")
    assert contents() == {"log": "old more"}
    LOG.rename("moved")
    for text in "12":
        pathlib.Path("moved").write_text(text)
    assert contents() == {"moved": "2", "moved.old1": "old more"}


@pytest.mark.parametrize("has_links", [True, False])
@pytest.mark.parametrize("moment", ["copyfile", "_publish"])
def test_two_workers_that_change_one_file_keep_its_true_content_once(old, tmp_path, monkeypatch, moment, has_links):
    def after_other_worker(*args):
        monkeypatch.setattr(old_files, moment, original)
        other = old_files.OldFiles(str(tmp_path / "run"))
        other.keep(os.path.abspath(LOG), since=2 * 10**9)
        LOG.write_text("other")
        other.close()
        return original(*args)

    def refuse(*_):
        raise OSError(errno.EPERM, "no links")

    original = getattr(old_files, moment)
    monkeypatch.setattr(old_files, moment, after_other_worker)
    if not has_links:
        monkeypatch.setattr(old_files, "link", refuse)
    LOG.write_text("own")
    assert contents() == {"log": "own", "log.old1": "old"}


@pytest.mark.parametrize("is_saved", [True, False])
@pytest.mark.parametrize(("text", "warnings"), [("other", 1), ("old", 0)])
def test_a_worker_names_the_copy_that_another_worker_has_made(old, tmp_path, caplog, text, warnings, is_saved):
    """Users see only the main worker's output."""
    other, name = old_files.OldFiles(str(tmp_path / "run")), os.path.abspath(LOG)
    with old.paused():
        other.keep(name, since=2 * 10**9)
        LOG.write_text(text)
    for _ in range(2):
        old.keep(name) if is_saved else LOG.write_text(text)
    assert caplog.text.count("is now log.old1") == warnings
    other.close()


def test_a_second_resume_keeps_both_versions(old):
    older("log.old1", "first")
    LOG.write_text("new")
    assert contents() == {"log": "new", "log.old1": "first", "log.old2": "old"}


def test_a_file_that_gets_the_same_bytes_again_needs_no_copy_and_no_warning(old, caplog):
    LOG.write_text("old")
    assert os.listdir() == ["log"] and not caplog.text
    LOG.write_text("new")
    assert contents() == {"log": "new", "log.old1": "old"} and caplog.text.count("is now log.old1") == 1


def test_a_large_file_that_is_opened_for_updates_is_not_copied(old, monkeypatch):
    monkeypatch.setattr(old_files, "_MAX_UPDATED_BYTES", 2)
    LOG.open("r+").close()
    assert contents() == {"log": "old"}


def test_a_script_can_still_empty_a_folder(old):
    older("tree/file")
    shutil.rmtree("tree")
    for _ in range(2):
        os.remove(*os.listdir())
    assert not os.listdir()


def test_the_files_of_python_of_libraries_and_of_the_run_get_no_copy(old, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("HF_HOME", "hub")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))  # It has the script's folder too.
    for name in "../run/note", "../.config/tool/settings", "hub/refs/main", "../results/log":
        older(name).write_text("new")
    older("lock", "").write_text("pid")
    monkeypatch.setattr(sys, "dont_write_bytecode", False)
    monkeypatch.setattr(sys, "pycache_prefix", None)
    monkeypatch.syspath_prepend(os.getcwd())
    older("edited_module.py", "")
    compiled = older(f"__pycache__/edited_module.{sys.implementation.cache_tag}.pyc")
    runpy.run_module("edited_module")
    assert compiled.read_bytes() != b"old"
    assert list(tmp_path.rglob("*.old?")) == [tmp_path / "results/log.old1"]
