"""The main worker lists the folders into which its script saves, so that a launcher can download those files.

It lists folders, because a script renames what it has saved, and writes more files of its model beside it. A folder's
results are its regular files that have changed since the machine entered the run, except for hidden ones. Other
programs write into /tmp and the home folder too, so there it lists the file itself.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterator
from pathlib import Path

from paceline._base import environment, saved_files
from paceline._base.process import logger

_LIST = "saved-folders"  # File in the run's folder. A zero byte ends each path.
_noted: set[str] = set()


def note_file(file: object) -> None:
    """Takes a path or an open file, and ignores a buffer."""
    path = file if isinstance(file, (str, os.PathLike)) else getattr(file, "name", None)
    if not isinstance(path, (str, os.PathLike)):
        return
    if run := _run_folder():
        name = os.path.realpath(os.fsdecode(path))
        folder = os.path.dirname(name)
        _note(run, name if _is_common(folder) else folder)
        _note_result(name)


def note_folder(folder: object) -> None:
    """Call it after the save. Adapters, pipelines and pooling layers go into sub-folders."""
    if not isinstance(folder, (str, os.PathLike)):
        return
    if run := _run_folder():
        _note_result(os.path.realpath(folder))
        for place in [Path(folder), *Path(folder).glob("[!.]*/")]:
            with contextlib.suppress(OSError):
                if any(_results_in(place, run)):
                    _note(run, os.path.realpath(place))


def results(run: Path) -> set[Path]:
    """Returns the results in all listed folders. `_launch/ssh/workspace.py` does the same in a shell."""
    listing = os.fsdecode((run / _LIST).read_bytes()) if (run / _LIST).exists() else ""
    return {path for folder in listing.split("\0")[:-1] for path in _results_in(Path(folder), run)}


def _is_common(folder: str) -> bool:
    is_sticky = os.path.isdir(folder) and bool(os.stat(folder).st_mode & stat.S_ISVTX)
    return is_sticky or folder == os.path.realpath(os.path.expanduser("~"))


def _results_in(folder: Path, run: Path) -> Iterator[Path]:
    began = (run / "config.toml").stat().st_mtime_ns
    for path in folder.glob("[!.]*") if folder.is_dir() else [folder]:
        if os.access(path, os.R_OK) and not path.is_symlink() and path.is_file() and path.stat().st_ctime_ns > began:
            yield path


def _run_folder() -> Path | None:
    """Returns None on other workers, and before the training, when a script saves only its caches."""
    if not (environment.settings and environment.settings.is_main_now):
        return None
    run = Path(environment.settings.folder_now())
    return run if os.path.exists(run / "training-began") else None


def _note_result(path: str) -> None:
    assert environment.settings
    saved_files.note_result(environment.settings, path)


def _note(run: Path, folder: str) -> None:
    if folder in _noted:
        return
    _noted.add(folder)
    try:
        with open(run / _LIST, "ab") as listing:
            listing.write(os.fsencode(folder) + b"\0")
    except OSError as error:
        machine = environment.machine_name()
        logger.warning(
            "paceline: warning: the files in %s stay on %s, because the run cannot list them: %s",
            folder,
            machine,
            error,
        )
