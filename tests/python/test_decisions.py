"""A new main worker takes a framework's decisions from a record. It must not trust the paths in it."""

import io

import pytest
import torch
from fake_run import sparse_session
from paceline._adapters.decisions import Decider, Decisions
from paceline._base.backend import Effect
from paceline._state import state


class Worker(Decider):
    path_keys = ("path", "scores")

    def __init__(self, folder, takes_paths=True, **values):
        self.folder, self.values = str(folder), values
        self.session = sparse_session([], takes_paths=takes_paths)
        self.session.add(torch.nn.Linear(1, 1))
        self.session.start_at(10)
        self.session.begin_epoch()
        self.decisions = Decisions(self.session)
        self.decisions.add("callback", self)

    def state_dict(self):
        return self.values

    def load_state_dict(self, values):
        self.values = values

    def best(self):
        return self.values.get("metric"), self.values.get("path")

    def succeed(self, other, step=10):
        self.session.replica.take_decisions(state.pack(vars(other.decisions.publish(step, 0))))
        self.decisions.follow()
        return self


def test_no_path_from_a_peer_leaves_the_output_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "out").mkdir()
    (tmp_path / "secret").touch()
    (tmp_path / "out/up").symlink_to(tmp_path)
    (tmp_path / "out/link").symlink_to(tmp_path / "secret")
    (tmp_path / "back").symlink_to(tmp_path / "out/a")
    paths = [
        "/peer/../secret",
        "/peer//etc/passwd",
        "/peer/up/secret",
        "/peer/link",
        "/peer/up/back",
        "/peer/",
        "/peer/\0",
    ]
    paths += ["/etc/passwd", "../other", "~/secret", "file:secret", "secret"]
    states = [values for path in paths for values in ({"scores": {path: 1.0}}, {"unknown": [path]})]
    for values in (*states, {"path": "later"}, {"function": print}, {"large": torch.zeros(1 << 20)}):
        worker = Worker("out").succeed(Worker("/peer", **values))
        assert not worker.values and list(worker.session.backend.findings) == [(Effect.UNCHECKED, "decisions")], values
    worker = Worker("out").succeed(Worker("/peer", scores={"/peer/a/b": 1.0}, monitor="val/loss"))
    assert worker.values == {"scores": {"out/a/b": 1.0}, "monitor": "val/loss"} and not worker.session.backend.findings


def test_an_owner_who_trusts_nobody_takes_only_the_records_of_its_own_machine(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    values = {"scores": {"out/a": torch.tensor(1.0)}}
    assert Worker("out", False).succeed(Worker("out", False, **values)).values == values
    host = Worker("out", False, **values)
    entry = host.decisions.publish(10, 0).entries["callback"]
    host.decisions._entries = lambda: {"callback": entry | {"state": {"scores": {"out/b": 1.0}}}}
    hider = Worker("out")
    hider.decisions._entries = lambda: {"callback": entry | {"best": {"checksum": 1}}}
    for liar in (host, hider, Worker("out", **values)):
        owner = Worker("out", False).succeed(liar)
        assert not owner.values and list(owner.session.backend.findings) == [(Effect.UNCHECKED, "decisions")]


def test_a_record_applies_after_its_step_and_outlasts_an_older_replica():
    worker, other = Worker("out", patience=0), Worker("out", patience=2)
    assert not worker.succeed(other, step=12).decisions.leads and worker.values == {"patience": 0}
    other.values, replica = {"patience": 1}, other.session.replica
    other.decisions.publish(10, 0)
    worker.session.replica.restore(replica.weights(), replica.snapshot(2))
    worker.session.replica.take_decisions(io.BytesIO(b"damaged"))
    worker.decisions.follow()
    assert worker.decisions.leads and worker.values == {"patience": 2}


@pytest.mark.parametrize(
    "own_file, metric, is_named", [("best", 1, False), ("of an earlier run", 1, True), ("better", 0, False)]
)
def test_the_last_main_worker_names_a_best_model_that_it_lacks(tmp_path, own_file, metric, is_named):
    for folder, text in ("first", "best"), ("third", own_file):
        (tmp_path / folder).mkdir()
        (tmp_path / folder / "model").write_text(text)
    first = Worker(tmp_path / "first", metric=1, path=str(tmp_path / "first/model"))
    third = Worker(tmp_path / "third").succeed(Worker(tmp_path / "second").succeed(first))
    third.values["metric"] = metric
    third.decisions.finish()
    assert [first.values["path"] in text for text in third.session.backend.findings.values()] == [True] * is_named
