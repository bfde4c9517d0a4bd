"""The page of a run, in a real browser."""

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import time

import pytest
from conftest import DEADLINE, FORCE_SHARING, PACELINE, hear_ctrl_c, wait_for

pytestmark = pytest.mark.full

HOSTILE = "</script><!--<img/src/onerror=alert(1)>"
ON_HOSTILE_HOST = [
    "unshare",
    "--uts",
    "--map-root-user",
    sys.executable,
    "-c",
    f"import os, socket, sys; socket.sethostname({HOSTILE!r}); os.execv(sys.argv[1], sys.argv[1:])",
]

# The script trains until somebody stops the run. The killed worker never comes back, because that would end its alert.
SCRIPT = f"""
import os, pathlib, signal
if os.path.exists("killed"):
    signal.pause()
import torch
import paceline

torch.manual_seed(0)
x = torch.randn(3200, 8)
loader = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(x, (x.sum(1) > 0).long()), batch_size=32)
model = torch.nn.Linear(8, 2)
model, optimizer, loader = paceline.prepare(model, torch.optim.SGD(model.parameters(), lr=0.01), loader)
if not paceline.is_main():
    pathlib.Path(f"{{os.getpid()}}.pid").touch()
while True:
    for inputs, labels in loader:
        optimizer.zero_grad()
        loss = torch.nn.functional.cross_entropy(model(inputs), labels)
        loss.backward()
        optimizer.step()
        paceline.log({{{HOSTILE!r}: 1.0}})
"""

# Counts the pixels of the lanes that have the colour of computing.
COMPUTING_PIXELS = """canvas => {
  const colour = getComputedStyle(document.querySelector(".legend .computing")).backgroundColor;
  const { data } = canvas.getContext("2d").getImageData(0, 0, canvas.width, canvas.height);
  return data.filter((_, i) => i % 4 === 0 && `rgb(${data[i]}, ${data[i + 1]}, ${data[i + 2]})` === colour).length;
}"""


@pytest.fixture
def run(tmp_path):
    (tmp_path / "train.py").write_text(SCRIPT)
    options = ["-n", "3", "--split-batches", "on", *FORCE_SHARING, "--step-floor-ms", "100,100,150"]
    path = f"{os.path.dirname(sys.executable)}:{os.environ['PATH']}"
    with open(tmp_path / "output", "w") as output:
        process = subprocess.Popen(
            [*ON_HOSTILE_HOST, PACELINE, "run", *options, "train.py"],
            cwd=tmp_path,
            env=os.environ | {"PATH": path},
            stdout=output,
            stderr=output,
            preexec_fn=hear_ctrl_c,
            start_new_session=True,
        )
    yield process
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
    print((tmp_path / "output").read_text())


def open_page(browser, address, **options):
    """Returns the page, and a list that collects its errors."""
    page = browser.new_page(**options)
    page.set_default_timeout(1000 * DEADLINE)
    errors = []
    page.on("console", lambda message: errors.append(message.text) if message.type == "error" else None)
    page.on("pageerror", lambda error: errors.append(error.stack))
    page.on(
        "request",
        lambda request: None if request.url.startswith(address[: address.rindex("/")]) else errors.append(request.url),
    )
    page.goto(address)
    return page, errors


def loss_points(page):
    return int(
        re.match(r"loss: (\d+)", page.locator('[data-metric="loss"] .plot[aria-label]').get_attribute("aria-label"))[1]
    )


def shows_hostile_names_as_text(page):
    return (
        HOSTILE in page.inner_text("#machines")
        and HOSTILE in page.inner_text("#curves")
        and page.locator("img").count() == 0
    )


def test_the_page_follows_a_run_and_its_report_needs_no_network(tmp_path, browser, run):
    address = wait_for(
        "the page's address", lambda: re.search(r"(http://\S+=).+\n", (tmp_path / "output").read_text())
    )[1]
    page, errors = open_page(browser, address + (tmp_path / "runs/latest/action-token").read_text())
    first = loss_points(page)
    wait_for("a longer curve", lambda: loss_points(page) > first + 3)
    wait_for("three machines", lambda: page.locator("#machines tbody tr").count() == 3)
    wait_for("the lanes", lambda: page.locator("canvas.lanes").evaluate(COMPUTING_PIXELS) > 1000)
    wait_for("the hostile names", lambda: shows_hostile_names_as_text(page))

    (tmp_path / "killed").touch()
    os.kill(int(wait_for("a worker's pid", lambda: next(tmp_path.glob("*.pid"), None)).stem), signal.SIGKILL)
    killed = time.monotonic()
    alert = page.locator("#alerts > .banner.bad")
    alert.wait_for()
    print(f"the alert appeared {time.monotonic() - killed:.1f} s after the worker was killed")
    assert HOSTILE in alert.inner_text() and alert.locator(".fix").inner_text()
    page.locator("#machines tr.absent").wait_for()
    page.set_viewport_size({"width": 340, "height": 800})
    assert alert.evaluate("banner => banner.scrollWidth <= banner.clientWidth"), "a long host name wraps"
    assert errors == []

    page.on("dialog", lambda dialog: dialog.accept())
    page.click("#stop")
    wait_for("the run's end", lambda: page.inner_text("h1") and run.poll() is not None)
    assert loss_points(page) > first, "the page keeps its curves after the server has gone"

    report = (tmp_path / "runs/latest/report.html").resolve().as_uri()
    page, errors = open_page(
        browser, report, offline=True, color_scheme="dark", viewport={"width": 390, "height": 800}
    )
    assert page.inner_text("h1") == "Stopped" and loss_points(page) > first
    assert shows_hostile_names_as_text(page) and not page.is_visible("#stop")
    assert page.evaluate("document.documentElement.scrollWidth") == 390
    lanes = page.locator("canvas.lanes")
    assert lanes.evaluate(COMPUTING_PIXELS) > 100
    for _ in range(4):  # The last window is far shorter than a tenth of a second.
        window = lanes.get_attribute("aria-label")
        lanes.press("+")
        wait_for(f"a zoom into {window!r}", lambda window=window: lanes.get_attribute("aria-label") != window)
    assert errors == []

    summary = tmp_path / "runs/latest/summary.json"
    resumed = {"samples": 1200, "seconds": 2, "ledger": {"unit": "batches", "trained": 40, "before": 30}}
    stated = json.loads(summary.read_text())
    resumed |= {"run_seconds": 2, "time": stated["time"] | {"run_seconds": 2}}
    summary.write_text(json.dumps(stated | resumed))
    subprocess.run([PACELINE, "report", "latest"], cwd=tmp_path, check=True, timeout=DEADLINE)
    page, _ = open_page(browser, (tmp_path / "report.html").as_uri())
    assert page.inner_text(".figure:has-text('samples/s') .value") == "150", "the earlier run's samples do not count"
