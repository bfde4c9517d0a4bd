"""NCCL needs GPUs, so a stand-in plays its part."""

import os
import threading
from unittest import mock

import torch
from conftest import DEADLINE, wait_for

from paceline._run.group import Group, Invitation


def test_a_call_that_the_run_has_given_up_is_aborted_without_the_script(monkeypatch):
    aborted = threading.Event()
    monkeypatch.setattr(torch.distributed, "ProcessGroupNCCL", lambda *_: mock.Mock(abort=aborted.set), raising=False)
    monkeypatch.setattr(os, "environ", dict(os.environ))
    invitation = Invitation(1, 0, 1, "NCCL", True)
    group = Group(invitation, torch.device("cpu"), lambda: invitation, print)
    wait_for("the proof", lambda: group.backend)
    group.has_outcome = mock.Mock(side_effect=[False, True])
    group.calls.append(mock.Mock(is_completed=aborted.is_set))
    assert aborted.wait(DEADLINE) and group.has_outcome.call_count == 2
    group.close()
