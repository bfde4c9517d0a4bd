"""A pytest plugin that keeps `make test` short. It fails a session in which too many tests without the mark `full` start a run."""

import concurrent.futures
import contextlib
import os
import pathlib
import threading

import pytest

MOST_LIVE_TESTS = 40
STARTS_A_RUN = ("starts_a_run", True)


def has_coordinator(pid):
    """Returns whether this process or one of its descendants is the coordinator of a run."""
    process = pathlib.Path(f"/proc/{pid}")
    with contextlib.suppress(OSError):  # The process may have ended.
        children = [child for listing in process.glob("task/*/children") for child in listing.read_text().split()]
        return b"paceline\0coordinator\0" in (process / "cmdline").read_bytes() or any(map(has_coordinator, children))
    return False


def sees_coordinator(test_ended):
    while not test_ended.wait(0.2):
        if has_coordinator(os.getpid()):
            return True
    return False


def has_run_folder(folder):
    return folder is not None and any("processes.json" in files for _, _, files in os.walk(folder))


class RunBudget:
    def __init__(self, most=MOST_LIVE_TESTS):
        self.most = most
        self.live_tests = set()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self, item):
        """Looks for two signs. A short run may end between two looks at the processes, and `paceline doctor` leaves no folder."""
        if item.get_closest_marker("full"):
            return (yield)
        test_ended = threading.Event()
        with concurrent.futures.ThreadPoolExecutor(1) as watcher:
            seen = watcher.submit(sees_coordinator, test_ended)
            try:
                return (yield)
            finally:
                test_ended.set()
                if seen.result() or has_run_folder(item.funcargs.get("tmp_path")):
                    item.user_properties.append(STARTS_A_RUN)  # The report carries it to pytest's main process.

    def pytest_runtest_logreport(self, report):
        if STARTS_A_RUN in report.user_properties:
            self.live_tests.add(report.nodeid)

    def pytest_sessionfinish(self, session):
        if len(self.live_tests) > self.most:
            session.exitstatus = session.exitstatus or pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter):
        count = f"{len(self.live_tests)} tests of `make test` started a run, and at most {self.most} may."
        if len(self.live_tests) > self.most:
            terminalreporter.line("\n".join(sorted(self.live_tests)))
            terminalreporter.line(f"FAILED: {count} Mark some with @pytest.mark.full, or test without processes.", red=True)
        elif self.live_tests:
            terminalreporter.line(count)
