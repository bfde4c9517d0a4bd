"""What people get wrong: one clear sentence, the right exit code, and JSON that is only JSON."""

import json
import os
import shutil
import subprocess

import pytest
from conftest import QUICK


def refused(run, code, *words):
    """Ends with that code; the sentence and the error object say these words."""
    assert run.end() == code, run.errors() + run.logs()
    error = json.loads(run.output())["error"]
    assert error["code"] == code
    said = " ".join(str(error[k]) for k in ("where", "what", "fix"))
    sentence = run.errors().strip().splitlines()[-1]
    for word in words:
        assert word in said and word in sentence, (word, said, sentence)


def test_what_the_user_wrote_wrong(train):
    run = train("elastic_bps")
    refused(run, 2, "elastic_bsp")
    assert not run.runs.exists()


@pytest.mark.full
def test_missing_data(train, tmp_path):
    refused(train(data=tmp_path / "nothing"), 3, "nothing")


@pytest.mark.full
def test_data_with_a_wrong_checksum(train, tmp_path, data):
    torn = tmp_path / "torn"
    shutil.copytree(data, torn)
    with (torn / "train-images-idx3-ubyte").open("r+b") as images:
        images.seek(1000)
        images.write(b"paceline")
    run = train(data=torn)
    refused(run, 3, "train-images-idx3-ubyte")
    assert run.left_over() == []


def test_a_run_folder_that_is_a_file(train, tmp_path):
    (tmp_path / "file").write_text("")
    refused(train(**QUICK, **{"run.dir": str(tmp_path / "file")}), 5, str(tmp_path / "file"))


def read_only_folder(tmp_path):
    """A folder that nobody can write, and the command that makes it so for its children."""
    folder = tmp_path / "fixed"
    folder.mkdir()
    if os.geteuid() != 0:
        folder.chmod(0o555)
        return folder, []
    mounts = ["unshare", "--mount", "sh", "-c", f'mount -t tmpfs -o ro none "{folder}" && exec "$@"', "sh"]
    if subprocess.run([*mounts, "true"], capture_output=True, check=False).returncode == 0:
        return folder, mounts
    return "/sys/kernel/paceline", []  # root that may not mount: no folder is made there either


def test_a_read_only_run_folder(train, tmp_path):
    folder, wrap = read_only_folder(tmp_path)
    refused(train(wrap=wrap, **QUICK, **{"run.dir": str(folder)}), 5, str(folder))
