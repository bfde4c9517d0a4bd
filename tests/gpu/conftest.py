"""Fixtures of the GPU tests, and the table of what they have measured."""

import fcntl
import os
import pathlib

import pytest

pytest.register_assert_rewrite(f"{__package__}.runs")

from .runs import DEVICE, Process, Run  # noqa: E402


def pytest_ignore_collect(config):
    """Hides this folder from the other test suites."""
    return None if config.rootpath.resolve() == pathlib.Path(__file__).resolve().parent else True


def pytest_collection_modifyitems(config, items):
    if DEVICE == "cpu":
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("needs_cuda")])
        items[:] = [item for item in items if not item.get_closest_marker("needs_cuda")]


@pytest.fixture
def processes():
    """The processes of a test. A failed test shows their output, and none of them outlives the test."""
    started = []
    yield started
    for process in started:
        process.kill()


@pytest.fixture
def start(tmp_path, processes):
    """start(OPTIONS, "habits.py", "bf16") starts `paceline run`, by default in a new folder."""

    def start_run(options, *script, folder=None, **environment):
        processes.append(Run(folder or tmp_path / f"run-{len(processes)}", options, script, environment))
        return processes[-1]

    return start_run


@pytest.fixture
def plain(tmp_path_factory, processes):
    """plain("habits.py", "bf16") returns the script's result under plain Python. All tests share one run of it."""
    shared = tmp_path_factory.getbasetemp()
    if "PYTEST_XDIST_WORKER" in os.environ:
        shared = shared.parent

    def result_of(*script):
        folder = shared / "-".join(["plain", *map(str, script)])
        with open(f"{folder}.lock", "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not (folder / Process.RESULT).exists():
                processes.append(Process.of_script(folder, script))
                assert processes[-1].wait() == 0, "the script fails without Paceline"
        return Process.result_in(folder)

    return result_of


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    if report.when == "call":
        started = getattr(item, "funcargs", {}).get("processes", [])
        report.user_properties += [("fact", fact) for process in started for fact in process.facts]
        if report.failed:
            report.sections += [("output", process.describe()) for process in started]
    return report


def pytest_terminal_summary(terminalreporter):
    """Shows how near each case is to its limits, also if it has passed."""
    reports = [*terminalreporter.getreports("passed"), *terminalreporter.getreports("failed")]
    for report in sorted(reports, key=lambda report: report.nodeid):
        if facts := [value for name, value in report.user_properties if name == "fact"]:
            name, _, parameters = report.nodeid.partition("::test_")[2].partition("[")
            case = f"{name[:20]}[{parameters}" if parameters else name
            terminalreporter.line(f"{report.outcome} {case} ({report.duration:.0f} s): {', '.join(facts)}")
