"""`make demo` trains its script in four ways, and prints their table."""

import gzip
import re
import subprocess
import sys

import pytest
from conftest import BIN, ROOT


@pytest.mark.full
def test_the_demo_prints_a_row_for_each_way(tmp_path, data):
    for path in data.glob("*-ubyte"):  # The first 1,280 images make ten batches.
        size = 16 + 1280 * 784 if "images" in path.name else 8 + 1280
        (tmp_path / f"{path.name}.gz").write_bytes(gzip.compress(path.read_bytes()[:size], 1))
    command = [sys.executable, ROOT / "tools/demo", "--paceline", BIN / "paceline", "--floor-ms", "20", "--data", tmp_path]
    demo = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert demo.returncode == 0, demo.stderr
    rows = dict(re.findall(r"^(\w[\w ]*?) +\d+ s +([\d.]+) % +(?:after \d+ s|never; .*|[\d.]+ times sooner)$", demo.stdout, re.M))
    assert list(rows) == ["fastest worker alone", "BSP", "ElasticBSP", "default with faults"]
    assert min(map(float, rows.values())) > 15  # Guessing gives 10 %.
