"""What a host that lies can do to the first machine: with its archives, and with its output."""

import collections
import contextlib
import io
import itertools
import os
import shutil
import subprocess
import tarfile
import tracemalloc
import types

import pytest

from paceline._launch.ssh import terminal
from paceline._launch.ssh.fetch import fetch_from, unpack
from paceline._launch.ssh.host import HostError
from paceline._launch.ssh.output import Output

MB = 10**6


def header(name, size=0, kind=tarfile.REGTYPE):
    member = tarfile.TarInfo(name)
    member.size, member.type = size, kind
    return member.tobuf(tarfile.GNU_FORMAT)


def entry(name, content=b"", kind=tarfile.REGTYPE):
    return header(name, len(content), kind) + content + bytes(-len(content) % 512)


def fetch(run, results, outside=b""):
    """Fetches these archives from a host that claims they are tiny. Returns the new folder."""
    workspace = types.SimpleNamespace(
        run=run.name,
        state=lambda: (True, ""),
        results=lambda: {run.name: 1},
        has_main_worker=lambda: True,
        pack=lambda: io.BytesIO(results + bytes(1024)),
        outside=lambda: collections.Counter({"/out": 1} if outside else {}),
        pack_outside=lambda: io.BytesIO(outside + bytes(1024)),
        moved=list,
        drop_results=(run.parent / "dropped").touch,
    )
    fetch_from(types.SimpleNamespace(name="box", say=print), workspace, run, print)
    return run.with_name(f"{run.name}-box")


@pytest.fixture
def run(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "sync", lambda: None)
    (tmp_path / "1").mkdir()
    (tmp_path / "1/config.toml").write_text('cluster = { trust = "owner", workers = 0 }')
    return tmp_path / "1"


def bytes_below(folder):
    return sum(path.stat().st_size for path in folder.rglob("*") if path.is_file())


def test_a_host_cannot_write_outside_the_fetched_folder(tmp_path):
    def fetch(folder, *members):
        stream = io.BytesIO()
        with tarfile.open(fileobj=stream, mode="w") as archive:
            for name, kind, target in members:
                member = tarfile.TarInfo(name)
                member.type, member.linkname, member.mode = kind, str(target), 0o4777
                archive.addfile(member)
        unpack(io.BytesIO(stream.getvalue()), tmp_path / folder, print)

    (tmp_path / "mine").write_text("mine")
    for folder, name in {"a": "files/../../new", "b": f"{tmp_path}/new"}.items():
        with pytest.raises(HostError, match="outside"):
            fetch(folder, (name, tarfile.REGTYPE, ""))
    tricks = [
        ("up", tarfile.SYMTYPE, ".."),
        ("same", tarfile.LNKTYPE, tmp_path / "mine"),
        ("pipe", tarfile.FIFOTYPE, ""),
    ]
    fetch("c", *tricks, *((name, tarfile.REGTYPE, "") for name in ("up/new", "same")))
    assert sorted(os.listdir(tmp_path)) == ["a", "b", "c", "mine"] and (tmp_path / "mine").read_text() == "mine"
    assert (
        sorted(os.listdir(tmp_path / "c")) == [".gitignore", "same", "up"]
        and (tmp_path / "c/same").stat().st_mode == 0o100600
    )
    fetch("d", *((name, tarfile.REGTYPE, "") for name in ("files/.git/config", "files/a/.GIT", "files/bare/HEAD")))
    assert {path.name for path in tmp_path.glob("d/files/**/*")} == {
        ".git.fetched",
        "config",
        "a",
        ".GIT.fetched",
        "bare",
        "HEAD.fetched",
    }


def test_a_fetched_folder_has_the_settings_of_this_machine_and_no_address_of_the_host(run):
    names = [
        "config.toml",
        "follows",
        "ssh.json",
        "join-token",
        "owner.key",
        "report.html",
        "unknown",
        "checkpoints/last.json",
    ]
    places = ["./", "earlier/a/2/", "files/"]
    folder = fetch(run, b"".join(entry(place + name, b"evil") for place in places for name in names))
    for place in folder, folder / "earlier/a/2":
        assert (place / "config.toml").read_text() == (run / "config.toml").read_text() and (
            place / "follows"
        ).read_text() == "1"
        assert [name for name in names if (place / name).exists()] == [
            "config.toml",
            "follows",
            "checkpoints/last.json",
        ]
        assert (place / "unknown.fetched").read_text() == "evil"
    assert (folder / "files/config.toml").read_text() == "evil", "the script's own files stay as they are"


def test_the_model_comes_home_if_the_runs_folder_is_gone(run):
    shutil.rmtree(run)
    folder = fetch(run, entry("config.toml") + entry("checkpoints/final.safetensors"))
    assert (folder / "checkpoints/final.safetensors").exists() and not (folder / "config.toml").exists()


@pytest.mark.parametrize("form", ["gnu", "posix"])
def test_a_sparse_file_is_refused(run, tmp_path, form):
    (tmp_path / "hole").touch()
    os.truncate(tmp_path / "hole", MB)
    bomb = subprocess.run(
        ["tar", "-cS", f"--format={form}", "-f-", "hole"], cwd=tmp_path, capture_output=True, check=True
    ).stdout
    with pytest.raises(HostError, match="sparse"):
        fetch(run, b"", bomb)
    assert bytes_below(tmp_path / "1-box") < 1000


def test_a_fetch_leaves_a_reserve_on_the_disk_and_the_results_on_the_host(run, tmp_path, monkeypatch):
    monkeypatch.setattr(shutil, "disk_usage", lambda _: types.SimpleNamespace(free=9 * MB - bytes_below(tmp_path)))
    with pytest.raises(HostError, match="less than 4.5 MB free; make room"):
        fetch(
            run,
            entry("files/model", bytes(2 * MB)),
            b"".join(entry(f"out/{number}", bytes(MB)) for number in range(5)),
        )
    assert sorted(os.listdir(tmp_path / "1-box/outside/out")) == ["0", "1"] and not (tmp_path / "dropped").exists()


def test_a_fetch_has_a_limit_on_any_disk(run, monkeypatch):
    monkeypatch.setattr(shutil, "disk_usage", lambda _: types.SimpleNamespace(free=10**18))
    with pytest.raises(HostError, match="more than 1.0 TB"):
        fetch(run, header("files/model", 2 * 10**12))


@pytest.mark.parametrize(
    "names", [[f"files/{number}" for number in range(101)], [f"files/{number}/a/b/c/d" for number in range(21)]]
)
def test_a_fetch_leaves_half_of_the_inodes(run, tmp_path, monkeypatch, names):
    disk = types.SimpleNamespace(f_files=1000, f_favail=200, f_blocks=MB, f_bfree=MB, f_bavail=MB, f_frsize=4096)
    monkeypatch.setattr(os, "statvfs", lambda _: disk)
    with pytest.raises(HostError, match="more than 100 files"):
        fetch(run, b"".join(map(entry, names)))
    assert os.listdir(tmp_path) == ["1"]


def pax(key, value):
    return tarfile.TarInfo.create_pax_global_header({key: value})


ARCHIVES = {
    "long name": lambda: entry("a") + entry("b", b"a" * 3 * MB, tarfile.GNUTYPE_LONGNAME) + entry("c"),
    "long first header": lambda: entry("a", b"a" * 3 * MB, tarfile.XHDTYPE) + entry("b"),
    "chain of headers": lambda: entry("a", b"a", tarfile.GNUTYPE_LONGNAME) * 2000 + entry("b"),
    "deep path": lambda: entry("a/" * 1500 + "b"),
    "wrong number": lambda: pax("GNU.sparse.size", "x") + entry("a"),
    "many entries": lambda: b"".join(entry(f"{number}" + "a" * 4000, kind=tarfile.DIRTYPE) for number in range(1000)),
    "many attributes": lambda: b"".join(
        pax(f"key{number}", "a" * 8000) + entry("a", kind=tarfile.DIRTYPE) for number in range(500)
    ),
}


@pytest.mark.parametrize("kind", ARCHIVES)
def test_no_archive_takes_much_memory(tmp_path, kind):
    stream = io.BytesIO(ARCHIVES[kind]() + bytes(1024))
    tracemalloc.start()
    try:
        with contextlib.nullcontext() if kind.startswith("many") else pytest.raises(HostError):
            unpack(stream, tmp_path / "part", print)
        assert tracemalloc.get_traced_memory()[1] < 2 * MB
    finally:
        tracemalloc.stop()


def show(out=(), err=()):
    """Shows the output of a host, which arrives in these chunks."""
    workspace = types.SimpleNamespace(
        follow=lambda _, name: [chunk.encode() for chunk in (out if name == "out" else err)]
    )
    Output("box", has_errors=True).follow(workspace)


FORGERIES = ["paceline\033[m: evil\n", "pace\033[1mline: evil", "xaceline: evil\rp\n", "\033[1A\rpaceline: evil\r\n"]


@pytest.mark.parametrize("text", [*FORGERIES, "p\N{CYRILLIC SMALL LETTER A}celine: evil\n"])
def test_each_line_of_a_host_begins_with_its_name(capfd, text):
    for cut in range(len(text)):
        show(err=[text[:cut], text[cut:]])
        said = capfd.readouterr().err
        assert "evil" in said and "\033" not in said and said.endswith("\n")
        assert all(line.startswith("[box] ") for line in said.splitlines() if line), said


def test_redirected_output_stays_as_it_is_unless_a_line_could_pass_for_a_message(capfd):
    show(out=['{"path": "paceline', ': "}\n', "\n", "end"])
    assert capfd.readouterr().out == '{"path": "paceline: "}\n\nend\n'
    for text, size in itertools.product(FORGERIES, [1, 100]):
        show(out=[text[at : at + size] for at in range(0, len(text), size)])
        assert not any(line.startswith("p") for line in capfd.readouterr().out.splitlines())


def test_a_progress_bar_appears_at_once_and_routine_notices_never(capfd):
    def chunks(_, name):
        for text in ["\r10%", "\r20%"] if name == "out" else []:
            yield text.encode()
            assert capfd.readouterr().out == f"\r[box] {text[1:]}"

    Output("box", has_errors=False).follow(types.SimpleNamespace(follow=chunks))
    show(
        err=[
            "paceline: joined the",
            " run 1\n",
            "paceline: worker 0 on this machine is the main worker from now on: its script\n",
        ]
    )
    assert capfd.readouterr().err == ""


def test_a_message_that_quotes_a_host_stays_one_message(capfd):
    terminal.say("box: links are left out: a\npaceline: evil\n\033[mpaceline: evil\rpaceline: evil")
    assert [line for line in capfd.readouterr().err.splitlines() if not line.startswith("  ")] == [
        "paceline: box: links are left out: a"
    ]
