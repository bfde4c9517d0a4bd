"""The main worker lists the folders into which its script saves."""

import io
import os
import sys
import types

from paceline._adapters import hub
from paceline._base import environment, saved_folders


def test_the_results_are_a_model_with_its_sub_folders_and_no_cache(tmp_path, monkeypatch):
    class Model:
        def save_pretrained(self, save_directory):
            for name in ("config.json", "adapter/weights", ".netrc", ".git/HEAD"):
                write(save_directory / name)

    def write(path):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch()
        return path

    run, out = tmp_path / "run", tmp_path / "out"
    monkeypatch.setattr(environment, "settings", environment.Settings(folder=str(run), is_main=True))
    monkeypatch.setitem(sys.modules, "library", types.SimpleNamespace(Model=Model))
    monkeypatch.setattr(hub, "_BASES", [("library", "Model")])
    os.utime(write(run / "config.toml"), (1, 1))
    saved_folders.note_file(write(tmp_path / "cache/latents.pt"))
    write(run / "training-began")
    hub.note_saves()
    Model().save_pretrained(save_directory=out)
    saved_folders.note_file(io.BytesIO())
    with write(tmp_path / "best/model.pt").open("wb") as file:
        saved_folders.note_file(file)
    assert saved_folders.results(run) == {out / "config.json", out / "adapter/weights", tmp_path / "best/model.pt"}
