"""What `--on` sends to a host, and what `paceline fetch` takes from it."""

import io
import os
import subprocess
import tarfile

import pytest

from paceline._launch.ssh.fetch import unpack
from paceline._launch.ssh.files import Files
from paceline._launch.ssh.host import HostError
from paceline._launch.ssh.launch import token_for_hosts
from paceline._launch.ssh.settings import read_hosts
from paceline.errors import InvalidArgument

KEY = "-----BEGIN OPENSSH PRIVATE KEY-----\nabc"


@pytest.fixture
def root(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    write(tmp_path / "project", "train.py")
    return tmp_path / "project"


def write(root, *names, text="", time=None):
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
        os.utime(root / name, time and (time, time))


def chosen(root):
    return Files(root, root / "runs")


def test_secrets_environments_and_outside_links_stay_unless_the_user_says_otherwise(root):
    write(root, ".env", ".hydra/a", "env/pyvenv.cfg", "env/a.py", "runs/a", "src/runs/a.py", "../big/a", "../big/.netrc")
    write(root, "deploy", "../big/key", text=KEY)
    for name, target in {"data": "../big", "settings": ".env", "loop": ".", "main.py": "train.py", "broken": "nothing"}.items():
        (root / name).symlink_to(target)
    files = chosen(root)
    assert set(files.sizes) == {"train.py", "main.py", "src/runs/a.py"}
    assert "!/data " in files.advice("No such file or directory: 'data/a'")
    assert "../big/a is outside" in files.advice("No such file or directory: '../big/a'")
    write(root, ".pacelineignore", text="!/data\n!.hydra\nsrc/\n")
    assert set(chosen(root).sizes) == {"train.py", "main.py", "data/a", ".hydra/a"}


def test_outputs_stay_but_inputs_that_were_edited_during_a_run_travel(root):
    write(root, "data.json")
    chosen(root).confirm({"a": []}, False)
    write(root, "runs/1/config.toml", time=100)
    write(root, "out/checkpoint-5/model.pt", "best.pt", "data.json", "new.py", time=150)
    write(root, "runs/1/summary.json", time=200)
    write(root, "later.json", time=250)
    files = chosen(root)
    assert set(files.sizes) == {"train.py", "data.json", "new.py", "later.json"} and files.folders == ["out"]


def test_a_home_folder_is_refused(root, monkeypatch):
    monkeypatch.setenv("HOME", str(root))
    with pytest.raises(InvalidArgument, match="home folder"):
        chosen(root)


@pytest.mark.parametrize("has_repository", [False, True])
def test_ignored_files_and_large_transfers_need_consent_for_each_host(root, capsys, has_repository):
    def asks(*hosts):
        with pytest.raises(InvalidArgument, match="--yes"):
            chosen(root).confirm(dict.fromkeys(hosts, []), False)
        chosen(root).confirm(dict.fromkeys(hosts, []), True)
        chosen(root).confirm(dict.fromkeys(hosts, []), False)
        return capsys.readouterr().err

    if has_repository:
        subprocess.run(["git", "init", "-q", root], check=True)
    write(root, ".gitignore", "data/a", text="data/\n")
    chosen(root).confirm({"one": ["data"]}, False)  # The host has its own.
    assert "data/a" in asks("one")
    assert "data/a" in asks("one", "two")
    write(root, "data/passwords")
    assert "data/passwords" in asks("one")
    os.truncate(root / "train.py", 3 * 10**9)
    asks("one")


def test_a_host_cannot_write_outside_the_fetched_folder(tmp_path):
    def fetch(folder, *members):
        stream = io.BytesIO()
        with tarfile.open(fileobj=stream, mode="w") as archive:
            for name, kind, target in members:
                member = tarfile.TarInfo(name)
                member.type, member.linkname, member.mode = kind, str(target), 0o4777
                archive.addfile(member)
        unpack(io.BytesIO(stream.getvalue()), tmp_path / folder, print)

    write(tmp_path, "mine", text="mine")
    for folder, name in {"a": "files/../../new", "b": f"{tmp_path}/new"}.items():
        with pytest.raises(HostError, match="outside"):
            fetch(folder, (name, tarfile.REGTYPE, ""))
    tricks = [("up", tarfile.SYMTYPE, ".."), ("same", tarfile.LNKTYPE, tmp_path / "mine"), ("pipe", tarfile.FIFOTYPE, "")]
    fetch("c", *tricks, *((name, tarfile.REGTYPE, "") for name in ("up/new", "same", "./ssh.json")))
    assert sorted(os.listdir(tmp_path)) == ["a", "b", "c", "mine"] and (tmp_path / "mine").read_text() == "mine"
    assert sorted(os.listdir(tmp_path / "c")) == [".gitignore", "same", "up"] and (tmp_path / "c/same").stat().st_mode == 0o100600
    fetch("d", *((name, tarfile.REGTYPE, "") for name in ("files/.git/config", "files/a/.GIT", "files/bare/HEAD")))
    assert {path.name for path in tmp_path.glob("d/files/**/*")} == {".git.fetched", "config", "a", ".GIT.fetched", "bare", "HEAD.fetched"}


def test_a_hosts_error_cannot_stall_the_search_for_advice(root):
    write(root, ".env")
    assert "!/.env" in chosen(root).advice("." * 20_000 + " no such file: .env.")


@pytest.mark.parametrize("newest, given", [("12345678new", "12345678new"), ("after-a-removal", "12345678old")])
def test_a_host_gets_the_new_token_only_after_an_expiry(tmp_path, newest, given):
    (tmp_path / "join-token").write_text(f"0.0.0.0:7077/{newest}\ndesk 10.0.0.1:7077\n")
    assert token_for_hosts(tmp_path, "12345678old") == given


@pytest.mark.parametrize(
    "text, error",
    [
        ("", "must begin with a host"),
        ("gpus = [0]", "must begin with a host"),
        ("[a]\n[a]", "line 2"),
        ("[lab.example.org]", "dots in quotes"),
        ("[a]\ngpus = 2", "host a: gpus has a wrong value"),
        ("[a]\ngpus = [true]", "gpus has a wrong value"),
        ("[a]\ncache = 'relative'", "cache has a wrong value"),
        ("[a]\nenv = {'A;B' = ''}", "no name of a variable"),
        ("[a]\ndata = {'../up' = '/a'}", "cannot link"),
        ("[a]\ndata = {a = '/a', 'a/b' = '/b'}", "cannot link 'a/b'"),
    ],
)
def test_a_wrong_file_of_hosts_is_refused(tmp_path, text, error):
    write(tmp_path, "hosts.toml", text=text)
    with pytest.raises(InvalidArgument, match=f"hosts.toml.*{error}"):
        read_hosts(f"{tmp_path}/hosts.toml")
