"""Carries what a framework has decided from one main worker to the next: its best model, its early stopping
and the state of its callbacks.

The main worker makes a record after each evaluation or save, and every replica keeps the newest one. A record never
goes back with the weights, because the files on disk do not. The evaluation that ends a training leaves the entries of
the last record as they are. So a successor repeats that evaluation, and stops too.
"""

from __future__ import annotations

import contextlib
import dataclasses
import hmac
import io
import os
import pathlib
import re
import secrets
import zlib
from collections.abc import Callable
from typing import Any

from paceline._base import environment
from paceline._base.backend import Effect
from paceline._state import state
from paceline._state.replica import Record
from paceline._step.session import Session

_MAX_STATE_BYTES = 1 << 18  # Limit for one decider. A callback may keep a whole model.
_TAIL_BYTES = 1 << 16  # The end of a file of `torch.save` has the checksums of its tensors.
_LEAVES_FOLDER = re.compile(r"^[/~]|^[a-z][\w+]*:\S|(^|/)\.\.(/|$)")


class Decider:
    """A part of a framework that has a state. All files that the state names must be in `folder`."""

    folder: str
    path_keys: tuple[str, ...] = ()  # Keys of the state below which each text is a path.

    def state_dict(self) -> dict[str, object]:
        raise NotImplementedError

    def load_state_dict(self, values: dict[str, Any]) -> None:
        raise NotImplementedError

    def best(self) -> tuple[float | None, str | None]:
        """Returns the best metric so far, and the path of that model."""
        return None, None

    def hide_best(self) -> None:
        """This worker must not load the best model."""


class Decisions:
    """Makes and applies the records of one training."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self.deciders: dict[str, Decider] = {}
        # Whether this is the main worker, and no predecessor has decided at this step.
        self.leads = session.settings.is_main_now
        self.has_changed = False
        self.events: Callable[[], list[str]] = list  # Source of `Record.events`.
        self._own: Record | None = None  # Last record that this process has made.
        self._applied: object = None
        self._lost: dict[str, dict[str, object]] = {}  # Best models that this machine lacks, by decider.

    @property
    def record(self) -> Record | None:
        record = self._session.replica.decisions
        return record if record and record.training == self._session.setup.phase.training else None

    @property
    def is_foreign(self) -> bool:
        """Whether another process has made the last record."""
        return self.record is not None and self.record is not self._own

    def add(self, name: str, decider: Decider) -> None:
        self.deciders[f"{name} {len(self.deciders)}" if name in self.deciders else name] = decider

    def note_change(self) -> None:
        """The framework evaluates or saves at this step."""
        self.has_changed = self.leads

    def publish(self, step: int, epochs: int) -> Record:
        """The framework has evaluated and saved all that is due after this number of steps and of complete epochs."""
        session = self._session
        self._own = Record(session.setup.phase.training, step, epochs, self._entries(), self.events())
        session.share_decisions(self._own)
        self.has_changed = False
        return self._own

    def follow(self) -> None:
        """Applies another process's record when this loop has reached the record's step.

        A worker that is not the main one applies a record only after the run has restored its state.
        """
        cursor, record, is_main = self._session.cursor, self.record, self._session.settings.is_main_now
        self.leads = is_main
        if record is None or record is self._own:
            return
        key = (is_main and record.position, cursor.restores)
        if self._applied == key:
            return
        # At a sync step, this loop has not evaluated or saved the last step yet.
        finished_steps = cursor.progress.step - 1 if cursor.is_at_sync_step else cursor.progress.step
        is_ahead = (finished_steps, cursor.epoch) < (record.step, record.epochs)
        if is_ahead and not cursor.is_done:
            self.leads = False
            return
        self._applied = key
        for name, decider in self.deciders.items():
            try:
                self._apply(name, decider, record.entries[name], keeps_best=self.leads)
            except Exception as problem:  # Values from a peer can make a callback raise anything.
                if is_main:
                    text = f"the new main worker lacks the state of {name:.200}: {problem!s:.300}"
                    self._session.backend.report(Effect.UNCHECKED, "decisions", text)

    def finish(self) -> None:
        """The training is over, and this is the main worker.

        It names each best model that it lacks, and tells the other workers.
        """
        is_late, self.leads = not self.leads, True
        for name, decider in self.deciders.items():
            with contextlib.suppress(LookupError, TypeError, ValueError):  # There is no such model.
                best: Any
                if is_late and self.record:
                    best = self.record.entries[name]["best"]
                else:
                    best = self._still_lost(name, decider)
                text = (
                    f"the best model is {best['path']:.1000} on {best['machine']:.100}, "
                    "and the main worker does not have it"
                )
                self._session.backend.report(Effect.DIFFERENCE, "best_model", f"{text}. Copy it from there")
        record = self.record or Record(self._session.setup.phase.training, 0, 0, {})
        self._own = dataclasses.replace(record, events=self.events(), ending=self._entries())
        self._session.share_decisions(self._own)

    def follow_ending(self) -> None:
        """The main script trains again. This script learns its best model, if this machine has the file."""
        if self.record and self.record.ending:
            for name, decider in self.deciders.items():
                with contextlib.suppress(Exception):  # Values from a peer can make a callback raise anything.
                    self._apply(name, decider, self.record.ending[name], keeps_best=True)

    def _still_lost(self, name: str, decider: Decider) -> dict[str, object] | None:
        best = self._lost.get(name)
        return best if best and best.get("metric") == decider.best()[0] else None

    def _entries(self) -> dict[str, dict[str, object]]:
        return {name: self._entry(name, decider) for name, decider in self.deciders.items()}

    def _entry(self, name: str, decider: Decider) -> dict[str, object]:
        best, (metric, path) = self._still_lost(name, decider), decider.best()
        if path and not best:
            best = {
                "metric": metric,
                "machine": environment.machine_name(),
                "path": os.path.abspath(path),
                "checksum": _checksum(path),
            }
        packed = _pack(decider.state_dict())
        entry = {
            "state": packed and state.load(state.unpack(io.BytesIO(packed))),
            "folder": decider.folder,
            "best": best,
        }
        if packed and not self._session.settings.takes_paths:
            with contextlib.suppress(OSError):  # The next main worker then reports that it lacks this state.
                entry["signature"] = self._signature(name, entry)
        return entry

    def _signature(self, name: str, entry: dict[str, Any]) -> str:
        """Proves that this machine has made the entry. The key outlasts the run, for a resume."""
        header = repr((name, entry["folder"], entry["best"] and [entry["best"]["checksum"]]))
        path = environment.state_folder() / "decisions.key"
        path.parent.mkdir(parents=True, exist_ok=True)
        with open(path, "a+b", opener=lambda file, flags: os.open(file, flags, 0o600)) as key:
            if not key.tell():
                key.write(secrets.token_bytes(32))
            key.seek(0)
            return hmac.new(key.read(32), header.encode() + (_pack(entry["state"]) or b""), "sha256").hexdigest()

    def _apply(self, name: str, decider: Decider, entry: dict[str, Any], keeps_best: bool) -> None:
        if entry["state"] is None:
            raise ValueError(f"it has more than {_MAX_STATE_BYTES} bytes")
        if not self._session.settings.takes_paths and entry.get("signature") != self._signature(name, entry):
            raise ValueError("under --trust owner, this machine takes no checkpoint's name from another one")
        own, values = decider.state_dict(), state.fill_in(entry["state"], None, "the state", takes_texts=True)
        changed = [key for key, value in values.items() if _pack(value) != _pack(own.get(key))]
        values |= {
            key: _relocate(values[key], entry["folder"], decider.folder, key in decider.path_keys) for key in changed
        }
        if self._lost.pop(name, None) or changed:
            # `_relocate` has checked them.
            decider.load_state_dict(state.fill_in(values, own, "the state", takes_texts=True))
        best = entry["best"]
        # An earlier run may have left a file of the same name.
        if best and not (keeps_best and _checksum(decider.best()[1] or "") == best["checksum"]):
            self._lost[name] = dict(best)
            decider.hide_best()


def inside(folder: str, name: str) -> str:
    """Returns the path of a name from a peer. Raises ValueError if it leaves the folder, also through a link."""
    path, root = pathlib.Path(folder, name), pathlib.Path(folder).resolve()
    if ".." in name.split("/") or root not in path.resolve().parents or not path.parent.resolve().is_relative_to(root):
        raise ValueError(f"{name!r} is outside {folder}")
    return os.path.join(folder, name)


def _relocate(value: Any, source: str, folder: str, is_path: bool) -> Any:
    """Moves the paths in a peer's value from its folder `source` to `folder`.

    Raises ValueError if a text may name another file.
    """
    if isinstance(value, dict):
        return type(value)(dict(_relocate(list(value.items()), source, folder, is_path)))
    if isinstance(value, (list, tuple)):
        return type(value)(_relocate(item, source, folder, is_path) for item in value)
    if not isinstance(value, str) or not value:
        return value
    if value.startswith(prefix := os.path.join(source, "")):
        return inside(folder, value.removeprefix(prefix))
    if is_path or _LEAVES_FOLDER.search(value) or os.path.lexists(value):
        raise ValueError(f"{value!r} is outside {folder}")
    return value


def _pack(tree: object) -> bytes | None:
    """Returns None if the tree is too large."""
    file = io.BytesIO()

    def create(size: int) -> io.BytesIO:
        if size > _MAX_STATE_BYTES:
            raise OverflowError
        return file

    with contextlib.suppress(OverflowError):
        state.pack(tree, create)
    return file.getvalue() or None


def _checksum(path: str) -> int | None:
    """Identifies a checkpoint of Lightning, or a folder of `Trainer`. Returns None if it is not on this machine."""
    with (
        contextlib.suppress(OSError),
        open(os.path.join(path, "trainer_state.json") if os.path.isdir(path) else path, "rb") as file,
    ):
        file.seek(max(0, file.seek(0, io.SEEK_END) - _TAIL_BYTES))
        return zlib.crc32(file.read())
    return None
