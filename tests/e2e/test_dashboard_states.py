"""The dashboard shows the true state of a run and of its workers, in a real browser."""

import contextlib
import json
import os
import re
import select
import signal
import socket
import socketserver
import subprocess
import sys
import threading
import urllib.parse

import pytest
from conftest import DEADLINE, PACELINE, ROOT, endless_script, hear_ctrl_c, wait_for

pytestmark = pytest.mark.full

ENDLESS = ["--set=train.samples=8_000_000", "--set=cluster.lost_after=600"]
OPEN = "--open=127.0.0.1:0"


class Command:
    """A command of `paceline` in the background."""

    def __init__(self, folder, words):
        self.folder, self.log = folder, folder / f"{len(list(folder.glob('*.log')))}.log"
        path = f"{os.path.dirname(sys.executable)}:{os.environ['PATH']}"
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                [PACELINE, *words],
                cwd=folder,
                env=os.environ | {"PATH": path},
                stdout=log,
                stderr=log,
                preexec_fn=hear_ctrl_c,
                start_new_session=True,
            )

    def said(self, pattern):
        return wait_for(pattern, lambda: re.search(pattern, self.log.read_text()))[1]

    def url(self):
        return self.said(r"dashboard: (.+)\n")

    def worker_pid(self, rank):
        processes = json.loads((self.folder / "runs/latest/processes.json").read_text())["processes"]
        return next(child["pid"] for child in processes if (child["role"], child["rank"]) == ("worker", rank))

    def stop(self):
        self.process.send_signal(signal.SIGINT)
        assert self.process.wait(DEADLINE) == 130


@pytest.fixture
def start(tmp_path):
    commands = []

    def run(*words, host="first"):
        (tmp_path / host).mkdir(exist_ok=True)
        commands.append(Command(tmp_path / host, words))
        return commands[-1]

    yield run
    for command in commands:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(command.process.pid, signal.SIGKILL)
        command.process.wait()
        print(command.log.read_text())


@pytest.fixture
def demo(start, data):
    return lambda *words: start("train", ROOT / "examples/demo.toml", f"--set=data.path={data}", *words)


@pytest.fixture
def show(browser):
    errors = []

    def open_page(url):
        page = browser.new_page()
        page.set_default_timeout(1000 * DEADLINE)
        page.on("pageerror", lambda error: errors.append(error.stack))
        page.on("console", lambda message: errors.append(message.text) if "TypeError" in message.text else None)
        page.goto(url)
        return page

    yield open_page
    assert errors == []


@contextlib.contextmanager
def forwarded(url):
    """Yields the URL behind another port of the loopback, as `ssh -L` gives it."""
    target = urllib.parse.urlsplit(url)

    class Forwarder(socketserver.BaseRequestHandler):
        def handle(self):
            with contextlib.suppress(OSError), socket.create_connection((target.hostname, target.port)) as server:
                peers = {self.request: server, server: self.request}
                while chunk := (source := select.select(list(peers), [], [])[0][0]).recv(65536):
                    peers[source].sendall(chunk)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Forwarder) as forwarder:
        forwarder.daemon_threads = True
        threading.Thread(target=forwarder.serve_forever, daemon=True).start()
        try:
            yield target._replace(netloc=f"localhost:{forwarder.server_address[1]}").geturl()
        finally:
            forwarder.shutdown()


def wait_for_step(page, least):
    def step():
        found = re.search(r"step ([\d,]+) of", page.inner_text("#summary"))
        return found and int(found[1].replace(",", ""))

    return wait_for(f"step {least}", lambda: (seen := step() or 0) >= least and seen)


def wait_until(page, expression):
    wait_for(expression, lambda: page.evaluate(expression))


def last_state(page):
    wait_until(page, "!page.live")
    return page.inner_text("h1")


def test_a_stall_under_a_policy_shows_through_a_forwarded_port(demo, show):
    run = demo(*ENDLESS)
    with forwarded(run.url()) as url:
        page = show(url)
        wait_for_step(page, 100)
        pid = run.worker_pid(1)
        os.kill(pid, signal.SIGSTOP)
        try:
            row = page.locator("#machines tbody tr", has_text="worker 1 on")
            row.filter(has_text="late").locator(".state.warn").wait_for()
            page.locator("#stalls tr", has_text="worker 1 on").filter(has_text="still late").wait_for()
            page.locator("#events li", has_text=re.compile("Worker 1 on .* stalled at step")).first.wait_for()
            assert row.locator("[data-name=Speed]").inner_text() == "0 samples/s"
            assert "No alerts" not in page.inner_text("#summary")
            page.locator("h1.warn", has_text=re.compile(r"Training, \d workers? late")).wait_for()
            returns = page.locator("#events li", has_text=re.compile("Worker 1 on .* is back after"))
            earlier = returns.count()  # A busy machine has further stalls.
        finally:
            os.kill(pid, signal.SIGCONT)
        returns.nth(earlier).wait_for()


@pytest.mark.parametrize("state", ["Stopped", "Failed"])
def test_all_hosts_and_watchers_show_how_the_run_has_ended(tmp_path, start, show, state):
    script = tmp_path / "train.py"
    script.write_text(endless_script() + f"        assert not os.path.exists({str(tmp_path / 'fail')!r})\n")
    slowly = ["-n", "1", "--step-floor-ms", "100"]
    run = start("run", OPEN, "--min-machines", "2", *slowly, script)
    address = run.said(r"paceline join (\S+)")
    others = [start("join", address, *slowly, script, host="second"), start("watch", address, host="third")]
    pages = [show(command.url()) for command in [run, *others]]
    for page in pages:
        wait_for_step(page, 5)
    if state == "Stopped":
        run.stop()
    else:
        (tmp_path / "fail").touch()
    assert [last_state(page) for page in pages] == 3 * [state]


@pytest.mark.cold  # The script registers its handler before any import, so the handler runs after the run's end.
def test_no_host_shows_finished_before_the_main_script_has_ended(tmp_path, start, show):
    os.mkfifo(tmp_path / "upload")
    handler = """
import atexit, pathlib

uploads = []
atexit.register(lambda: [pathlib.Path(file).read_text() for file in uploads])
"""
    ending = f"""\
        if paceline.is_main() and os.path.exists({str(tmp_path / "end")!r}):
            uploads.append({str(tmp_path / "upload")!r})
            raise SystemExit(3)
"""
    script = tmp_path / "train.py"
    script.write_text(handler + endless_script() + ending)
    slowly = ["-n", "1", "--step-floor-ms", "100"]
    run = start("run", OPEN, "--min-machines", "2", *slowly, script)
    other = start("join", run.said(r"paceline join (\S+)"), *slowly, script, host="second")
    first_page, other_page = show(run.url()), show(other.url())
    for page in (first_page, other_page):
        wait_for_step(page, 5)
    (tmp_path / "end").touch()
    assert last_state(other_page) == "Trained; the script ends on another host"
    (tmp_path / "upload").write_text("")
    assert last_state(first_page) == "Failed"


def test_both_sites_show_why_the_second_script_has_failed_after_its_loop(tmp_path, start, show):
    failed = str(tmp_path / "failed")
    ending = f"""
if not paceline.is_main():
    __import__("atexit").register(pathlib.Path({failed!r}).write_text, "")
    raise OSError("no room")
open({failed!r}).read()
"""
    os.mkfifo(failed)
    script = tmp_path / "train.py"
    loader = "DataLoader(paceline.partitioned({os.path.basename(os.getcwd()): torch.ones(40, 4)}),"
    loop = endless_script().replace("DataLoader(torch.ones(4000, 4),", loader).replace("10_000", "1")
    script.write_text(loop + ending)
    run = start("run", "--sync", "bsp", OPEN, "--min-machines", "2", "-n", "1", script)
    first_page = show(run.url())
    other = start("join", run.said(r"paceline join (\S+)"), "-n", "1", script, host="second")
    assert last_state(first_page) == "Trained, but a script has failed"
    assert other.process.wait(DEADLINE) == 4
    for page in (first_page, show(start("watch", host="second").url())):
        page.locator("#alerts > .banner.bad", has_text="OSError: no room").first.wait_for()


def test_a_hidden_tab_gets_the_end_with_the_runs_step_of_a_failure(demo, show):
    run = demo(*ENDLESS)
    page = show(run.url())
    before = wait_for_step(page, 200)
    os.kill(run.worker_pid(3), signal.SIGKILL)  # This worker makes a tenth of the steps.
    page.locator("#events li", has_text="was lost").wait_for()
    page.evaluate("Object.defineProperty(document, 'hidden', { value: true })")
    run.stop()
    assert last_state(page) == "Stopped"
    failure = page.inner_text("h3:text('What went wrong') + ul")
    assert before <= int(re.search(r"Worker 3 on .*, step (\d+)", failure)[1]) <= wait_for_step(page, before)


def test_a_resumed_run_continues_the_earlier_one(demo, start, show, data):
    old = demo(*ENDLESS, "--set=train.target_accuracy=0.2", "--set=train.eval_every_samples=1000")
    page = show(old.url())
    wait_until(page, "page.runs[0]?.curves.get('test_accuracy')?.values.some((value) => value > 0.2)")
    old.stop()
    first = (old.folder / "runs/latest").resolve()
    summary = json.loads((first / "summary.json").read_text())

    new = start("train", "--resume", first, f"--set=data.path={data}")
    page = show(new.url())
    wait_for_step(page, summary["batches"] + 50)
    steps = page.evaluate("page.runs[0].curves.get('loss').steps")
    assert steps[0] < summary["batches"] < steps[-1]
    new.stop()

    assert start("report", first, "latest").process.wait(DEADLINE) == 0
    page = show((old.folder / "report.html").as_uri())
    assert page.inner_text("h1") == "Stopped" and "fastest" not in page.locator(".chip").all_inner_texts()
    assert page.evaluate("page.runs[0].summary.seconds_to_target") == summary["seconds_to_target"]
    assert page.evaluate("page.runs[0].figures.seconds") > summary["seconds"]


def test_a_run_waits_for_its_second_site(start, show):
    run = start("run", "--sync", "bsp", OPEN, "--min-machines", "2", ROOT / "examples/private_data.py", "clothes")
    page = show(run.url())
    wait_until(page, "page.runs[0]?.workers.some((worker) => worker.heard_seconds !== null)")
    assert page.inner_text("h1") == "Waiting for 1 of 2 hosts"
    assert set(page.locator("#machines td.machine .note").all_inner_texts()) == {"starting"}
    assert "Speed-up" not in page.inner_text("#summary"), "no machine has all data"


def test_all_views_tell_a_lost_host_from_a_healthy_one_with_its_name(tmp_path, start, show):
    script = tmp_path / "train.py"
    script.write_text(endless_script())
    slowly = ["-n", "1", "--step-floor-ms", "100"]
    run = start("run", OPEN, "--min-machines", "2", "--set=cluster.lost_after=6", *slowly, script)
    other = start("join", run.said(r"paceline join (\S+)"), *slowly, script, host="second")
    page = show(run.url())
    wait_for_step(page, 5)
    names = page.locator("#machines td.machine .state")
    healthy, doomed = (name.split(" on ")[1] for name in names.all_inner_texts())
    assert doomed.startswith(f"{healthy} (")
    os.killpg(other.process.pid, signal.SIGKILL)
    assert f"Worker 1 on {doomed} was lost" in page.inner_text("#alerts > .banner.bad .what")
    assert names.last.inner_text() == f"worker 1 on {doomed}"

    run.stop()
    loss = f"the run has lost the host {doomed}"
    assert run.said(r"hosts: +(.+)") == start("status").said(r"warning: (the run .+)") == loss
    assert last_state(page) == "Stopped"
    for view in (page, show((run.folder / "runs/latest/report.html").as_uri())):
        assert loss[1:] in view.inner_text("h3:text('What went wrong') + ul")


def figure(page, label):
    """Returns the value and the note of a figure at the top of the page."""
    found = page.locator("#summary .figure", has=page.locator(".label", has_text=label))
    return found.locator(".value").inner_text(), found.locator(".note").first.inner_text()


def result(page, name):
    return page.inner_text(f"dt:text-is('{name}') + dd")


def assert_caption_is_result(page, metric, name):
    """The figure above a chart is that of the results. Returns the model that both name."""
    value, _, model = result(page, name).partition(" ")
    caption = page.locator(f'[data-metric="{metric}"] figcaption')
    shown = float(caption.locator(".latest").inner_text())
    assert shown == pytest.approx(float(value), rel=1e-3, abs=1e-4)
    assert caption.locator(".note").text_content() == model.strip("()")
    return model


def seconds_in(text):
    units = {"ms": 0.001, "s": 1, "min": 60}
    return sum(float(count) * units[unit] for count, unit in re.findall(r"([\d.]+) (ms|s|min)\b", text))


def stop_and_compare_views(run, page, show, start):
    """The terminal, `paceline status`, the dashboard and the report agree. Returns the training time."""
    unit = wait_for("a throughput", lambda: figure(page, "Throughput")[1])
    run.stop()
    assert last_state(page) == "Stopped"
    steps, time, seconds = re.search(
        r"(?:steps|batches): +(\d+) in (([\d.]+)s.*), .*workers", run.log.read_text()
    ).groups()
    status = start("status")
    assert status.process.wait(DEADLINE) == 0
    assert status.said(r"\ntime +(.+)") == time
    listed = start("runs")
    assert listed.process.wait(DEADLINE) == 0
    assert listed.log.read_text().split()[-3] == seconds
    part = " (since the resume)" if "resume" in time else ""
    totals = {name: status.said(rf"\n{name} +(.+)") for name in ("pushes", "pushed", "pulled", "steps, by worker")}
    for total in [*totals.values(), run.said(r"shares: +(.+)")]:
        assert re.fullmatch(rf"[^()]+{re.escape(part)}", total)
    for view in (page, show((run.folder / "runs/latest/report.html").as_uri())):
        assert result(view, "time") == time
        assert all(result(view, name) == totals[name] for name in ("pushes", "pushed", "pulled"))
        for section in ("#machines", "#time"):
            assert ("ince the resume" in view.inner_text(section)) == bool(part)
        assert assert_caption_is_result(view, "loss", "training loss") == ""
        assert seconds_in(figure(view, "Training time")[0]) == pytest.approx(float(seconds), abs=0.55)
        assert figure(view, "Progress")[1].replace(",", "").startswith(f"step {steps} of")
        assert figure(view, "Speed-up")[0] == run.said(r"speed-up: +at most ([\d.]+)x") + "×"
        rate, last_unit = figure(view, "Throughput")
        assert last_unit == unit == "samples/s"
        assert float(rate) == pytest.approx(float(status.said(r"throughput +([\d.]+) samples/s")), abs=1)
        assert run.said(r"verdict: +([\w ]+)").strip().capitalize() in view.locator(".choice .chip").all_inner_texts()
    return float(seconds)


def test_all_views_of_a_run_and_of_its_resumption_agree(tmp_path, start, show):
    script = tmp_path / "train.py"
    script.write_text(
        endless_script().replace("optimizer, loader)", "optimizer, loader, depends_on_iteration_count=False)")
    )
    options = ["--sync", "dssp", "-n", "2", "--step-floor-ms", "100", script]
    run = start("run", *options)
    page = show(run.url())
    step = wait_for_step(page, 60)
    earlier = stop_and_compare_views(run, page, show, start)

    run = start("run", "--resume", "latest", *options)
    page = show(run.url())
    wait_until(page, "page.runs[0]?.status.phase === 'training'")
    wait_for_step(page, wait_for_step(page, step) + 20)
    os.kill(int((run.folder / "pid-1").read_text()), signal.SIGKILL)
    moment = page.locator("#events li", has_text="was lost").locator("time").text_content()
    assert (
        page.locator("#alerts .banner", has_text="was lost").locator(".note").text_content().endswith(f"at {moment}")
    )
    so_far = seconds_in(figure(page, "ETA")[1])
    wait_for_step(page, wait_for_step(page, step) + 20)
    assert earlier < so_far < stop_and_compare_views(run, page, show, start)
    loss = re.search(r"Worker 1 .* at ([\d.]+) s", page.inner_text("h3:text('What went wrong') + ul"))
    minutes, seconds = map(int, moment.split(":"))
    assert float(loss[1]) == pytest.approx(60 * minutes + seconds, abs=0.55)


SMALL_TRAINING = """
model.name = "softmax"
data.name = "synthetic"
train = { samples = 1_000_000, batch_size = 8, eval_every_samples = 160 }
optimizer.lr = 1.0
sync.policy = "bsp"
"""


def test_all_views_of_an_early_stop_give_its_reason_and_name_their_model(paceline, tmp_path, show):
    (tmp_path / "run.toml").write_text(SMALL_TRAINING)
    printed = paceline("train", "run.toml", "-np", 2, "--set=train.patience=3").out
    status = dict(re.findall(r"^(\S.*?)  +(.+)", paceline("status").out, re.M))
    page = show((tmp_path / "runs/latest/report.html").as_uri())
    assert page.inner_text("h1") == "Finished early"
    assert status["early stop"].startswith("the test loss has not fallen for 3 evaluations")
    assert status["early stop"][1:] in page.inner_text("#summary")
    assert assert_caption_is_result(page, "test_loss", "test loss") == "(best model)"
    assert assert_caption_is_result(page, "loss", "training loss") == "(last model)"
    for name in ("test accuracy", "training loss"):
        assert re.search(rf"{name}: +(.+)", printed)[1] == status[name] == result(page, name)


def test_a_simulation_has_one_waiting_share_and_counts_the_seeds_at_its_target(paceline, tmp_path, show):
    (tmp_path / "run.toml").write_text(SMALL_TRAINING)
    words = "sim --train run.toml --compare bsp,asp --set=train.samples=320 --seeds 3".split()
    bsp = paceline(*words, "--json").json["policies"][0]
    best = max(point["test_accuracy"] for seed in bsp["by_seed"] for point in seed["evaluations"])
    printed = paceline(*words, f"--set=train.target_accuracy={best}", "--report", "r.html").out
    waiting, seconds, seeds = re.search(
        r"^bsp .* ([\d.]+) \(\S+ to \S+\)% .* ([\d.]+), (\d of 3)", printed, re.M
    ).groups()
    page = show((tmp_path / "r.html").as_uri())
    row = page.locator("#results tr", has=page.locator("th:text-is('time to target')"))
    assert row.locator("td").first.inner_text().endswith(f": {seconds}s, {seeds} seeds")
    assert f"waits {float(waiting):.0f}% " in page.locator("#summary .figure").first.inner_text()
    assert f"{float(waiting):.0f}% waiting" in page.locator("#time .compared").first.inner_text()


def test_the_report_of_a_simulation_has_the_means_and_the_winners_of_its_table(paceline, tmp_path, show):
    words = "sim --compare dssp,lockstep,asp --cluster stalls --seeds 3 --steps 100 --report r.html"
    printed = paceline(*words.split()).out
    page = show((tmp_path / "r.html").as_uri())
    assert page.inner_text("#summary .head .note").endswith("servers · means of seeds 1 to 3")
    rows = re.findall(r"^(\S+) +([\d.]+) \(.*?\) +([\d.]+) +([\d.]+) \(", printed, re.M)
    verdict = " ".join(printed.split("\n\n")[-1].split())
    assert page.inner_text(".description") == verdict
    winners = re.split(", | and ", re.split(" wins | tie ", verdict)[0])
    cards = page.locator("#summary .figure").all()
    times = page.locator("#results tr", has=page.locator("th:text-is('time')")).locator("td").all_inner_texts()
    for (policy, rate, seconds, waiting), card, time in zip(rows, cards, times, strict=True):
        assert float(card.locator(".value").inner_text()) == pytest.approx(float(rate), rel=1e-3)
        shown = re.search(r"waits <?(\d+)%", card.inner_text())[1]
        assert float(shown) == pytest.approx(float(waiting), abs=1)
        assert time == f"{seconds}s"
        assert (card.locator(".chip").count() == 1) == (policy in winners)
    suffix = page.locator("#lanes h2").evaluate("heading => getComputedStyle(heading, '::after').content")
    assert "seed 1" in suffix
