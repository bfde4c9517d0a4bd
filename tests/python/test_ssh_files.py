"""What `--on` sends to a host."""

import os
import shutil
import subprocess

import pytest

from paceline._launch.ssh.files import Files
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
    write(
        root, ".env", ".hydra/a", "env/pyvenv.cfg", "env/a.py", "runs/a", "src/runs/a.py", "../big/a", "../big/.netrc"
    )
    write(root, "deploy", "../big/key", text=KEY)
    for name, target in {
        "data": "../big",
        "settings": ".env",
        "loop": ".",
        "main.py": "train.py",
        "broken": "nothing",
    }.items():
        (root / name).symlink_to(target)
    files = chosen(root)
    assert set(files.sizes) == {"train.py", "main.py", "src/runs/a.py"}
    assert "!/data " in files.advice("No such file or directory: 'data/a'")
    assert "../big/a is outside" in files.advice("No such file or directory: '../big/a'")
    write(root, ".pacelineignore", text="!/data\n!.hydra\nsrc/\n")
    assert set(chosen(root).sizes) == {"train.py", "main.py", "data/a", ".hydra/a"}


def test_a_maze_of_links_is_refused(root):
    for level in range(12):
        write(root, f"{level}/file", f"{level + 1}/file")
        for name in "ab":
            (root / f"{level}/{name}").symlink_to(f"../{level + 1}")
    with pytest.raises(InvalidArgument, match="links lead to this folder"):
        chosen(root)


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


@pytest.mark.parametrize("fault", ["refusal", "check-ignore", "no git"])
def test_if_git_fails_each_new_file_needs_consent(root, capsys, monkeypatch, fault):
    subprocess.run(["git", "init", "-q", root.parent], check=True)
    write(root.parent, ".gitignore", "project/secrets.yaml", "project/package/keys.py", text="secrets.yaml\nkeys.py\n")
    passes = f'[ "$1" = check-ignore ] || exec {shutil.which("git")} "$@"' if fault == "check-ignore" else ""
    write(root.parent, "bin/git", text=f"#!/bin/sh\n{passes}\necho dubious ownership >&2; exit 128")
    (root.parent / "bin/git").chmod(0o600 if fault == "no git" else 0o700)
    monkeypatch.setenv("PATH", str(root.parent / "bin"))
    with pytest.raises(InvalidArgument, match="--yes"):
        chosen(root).confirm({"one": []}, False)
    said = capsys.readouterr().err
    assert "secrets.yaml" in said and ("git does not run" if fault == "no git" else "dubious ownership") in said
    chosen(root).confirm({"one": []}, True)
    chosen(root).confirm({"one": []}, False)
    assert Files(root, root / "runs", "package").of_package() == []


def test_without_a_repository_the_gitignore_of_each_folder_counts(root, capsys):
    write(root, "library/.gitignore", "library/token", "token", text="/token")
    with pytest.raises(InvalidArgument, match="--yes"):
        chosen(root).confirm({"one": []}, False)
    assert capsys.readouterr().err.splitlines()[1:] == ["  library/token (6 bytes)"]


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
        ("[a]\nenv = {'A;B' = ''}", "invalid variable name"),
        ("[a]\ndata = {'../up' = '/a'}", "cannot link"),
        ("[a]\ndata = {a = '/a', 'a/b' = '/b'}", "cannot link 'a/b'"),
    ],
)
def test_a_wrong_file_of_hosts_is_refused(tmp_path, text, error):
    write(tmp_path, "hosts.toml", text=text)
    with pytest.raises(InvalidArgument, match=f"hosts.toml.*{error}"):
        read_hosts(f"{tmp_path}/hosts.toml")
