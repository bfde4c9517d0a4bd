"""The script's clock, on a made-up /proc."""

import os
import threading

import pytest

from paceline._base.clock import ScriptClock
from paceline._base.contention import Contention

AGENT, WORKER, LOADER, STRANGER = range(10**7, 10**7 + 4)


@pytest.mark.parametrize(
    "rival, expected", [(AGENT, 6), (WORKER, 6), (os.getpid(), 6), (LOADER, 10), (STRANGER, 10)], ids=range(5)
)
def test_the_time_alone_lacks_only_the_wait_for_a_core_that_the_run_causes(tmp_path, rival, expected):
    def write(own, waited):
        thread = f"self/task/{threading.get_native_id()}"
        for name, parent in {
            AGENT: 1,
            WORKER: AGENT,
            os.getpid(): AGENT,
            thread: AGENT,
            LOADER: os.getpid(),
            STRANGER: 1,
        }.items():
            seconds = own * (name in (os.getpid(), thread)) + waited * (name == rival)
            (tmp_path / str(name)).mkdir(parents=True, exist_ok=True)
            (tmp_path / f"{name}/stat").write_text(f"1 (a) b) R {parent} {'0 ' * 9}{100 * seconds} 0")
        (tmp_path / thread / "schedstat").write_text(f"0 {waited * 10**9} 0")
        (tmp_path / "stat").write_text(f"cpu{min(os.sched_getaffinity(0))} {100 * (own + waited)} 0 0 7\n")

    now = 0
    write(0, 0)
    clock = ScriptClock(lambda: now)
    clock.contention = Contention(AGENT, tmp_path)
    now = 10
    write(1, 4)  # The script has slept for the other 5 seconds.
    clock.switch(True)
    now = 13
    write(1, 7)
    assert clock.take() == pytest.approx(expected)
