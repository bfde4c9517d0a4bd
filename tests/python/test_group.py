"""NCCL needs GPUs, so a stand-in plays its part."""

import os
import threading
from unittest import mock

import pytest
import torch
from conftest import DEADLINE, wait_for

from paceline._engines.group import Group, Invitation


def group_with(monkeypatch, backend, may_spread=False, **variables):
    monkeypatch.setattr(torch.distributed, "ProcessGroupNCCL", lambda *_: backend, raising=False)
    monkeypatch.setattr(os, "environ", os.environ | variables)
    invitation = Invitation(1, 0, 1, "NCCL", True, may_spread=may_spread)
    return Group(invitation, torch.device("cpu"), lambda: invitation, print)


def test_a_call_that_the_run_has_given_up_is_aborted_without_the_script(monkeypatch):
    aborted = threading.Event()
    group = group_with(monkeypatch, mock.Mock(abort=aborted.set))
    wait_for("the proof", lambda: group.backend)
    group.has_outcome = mock.Mock(side_effect=[False, True])
    group.calls.append(mock.Mock(is_completed=aborted.is_set))
    assert aborted.wait(DEADLINE) and group.has_outcome.call_count == 2
    group.close()


def test_a_group_that_loses_a_peer_while_it_forms_is_aborted(monkeypatch):
    waits, aborted = threading.Event(), threading.Event()

    def connect(_):
        waits.set()
        aborted.wait()
        raise RuntimeError("NCCL communicator was aborted")

    group = group_with(monkeypatch, mock.Mock(allreduce=connect, abort=aborted.set))
    assert waits.wait(DEADLINE) and os.environ["TORCH_NCCL_USE_COMM_NONBLOCKING"] == "1"
    group.close()
    assert aborted.wait(DEADLINE)


@pytest.mark.parametrize(
    "options, interface",
    [({}, "lo"), ({"NCCL_SOCKET_IFNAME": "ib0"}, "ib0"), ({"PACELINE_CLUSTER": "job"}, None), ({"may_spread": True}, None)],
)
def test_a_local_group_leaves_the_network_to_later_machines(monkeypatch, options, interface):
    group = group_with(monkeypatch, mock.Mock(), **options)
    wait_for("the proof", lambda: group.backend)
    group.close()
    assert os.environ.get("NCCL_SOCKET_IFNAME") == interface
