"""NCCL needs GPUs, so a stand-in plays its part."""

import datetime
import os
import queue
import threading
from unittest import mock

import pytest
import torch
from conftest import DEADLINE, wait_for

from paceline import _compat
from paceline._base.environment import Settings
from paceline._engines.group import Group, Invitation
from paceline._patches import torchrun


def group_with(monkeypatch, backend, may_spread=False, **variables):
    monkeypatch.setattr(torch.distributed, "ProcessGroupNCCL", lambda *_: backend, raising=False)
    monkeypatch.delattr(torch.distributed, "ProcessGroupNCCL2", raising=False)
    monkeypatch.setattr(os, "environ", os.environ | variables)
    invitation = Invitation(1, 0, 1, "NCCL", True, may_spread=may_spread)
    return Group(invitation, torch.device("cpu"), lambda: invitation, print, print, print)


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
    assert waits.wait(DEADLINE)
    group.close()
    assert aborted.wait(DEADLINE)


def test_a_test_all_reduce_that_blocks_the_script_is_aborted_when_the_run_ends_the_group(monkeypatch):
    aborted = threading.Event()
    backend = mock.Mock(abort=aborted.set, allreduce=lambda _: mock.Mock(is_completed=aborted.is_set))
    group = group_with(monkeypatch, backend)
    wait_for("the test all-reduce", lambda: group.calls)
    group._invitation = lambda: Invitation(0, 0, 0, "", False)
    assert aborted.wait(DEADLINE)
    group.close()


@pytest.mark.parametrize(
    "version, variables, expected",
    [
        ("2.4.0", {}, "NCCL"),
        ("2.14.1", {}, "NCCL"),
        ("2.15.0+cu130", {}, "NCCL2"),
        ("2.15.0", {"TORCH_DIST_USE_NCCL2": "0"}, "NCCL"),
    ],
)
def test_a_group_has_the_default_class_and_mode_of_its_pytorch(monkeypatch, version, variables, expected):
    classes, news = {"NCCL": mock.Mock(), "NCCL2": mock.Mock()}, queue.Queue()
    for name, stand_in in classes.items():
        monkeypatch.setattr(torch.distributed, f"ProcessGroup{name}", stand_in, raising=False)
    monkeypatch.setattr(torch, "__version__", type(torch.__version__)(version))
    monkeypatch.setattr(os, "environ", os.environ | variables)
    invitation = Invitation(1, 0, 1, "NCCL", True)
    group = Group(invitation, torch.device("cpu"), lambda: invitation, print, lambda: news.put("formed"), print)
    assert news.get(timeout=DEADLINE) and group.backend is classes[expected].return_value
    assert "TORCH_NCCL_USE_COMM_NONBLOCKING" not in os.environ
    group.close()


@pytest.mark.parametrize("variables", [{}, {"TORCH_DIST_USE_NCCL2": "0"}])
def test_a_group_that_connects_in_its_constructor_has_a_deadline(monkeypatch, variables):
    """PyTorch 2.16 has only this class. A blocking communicator would ignore the timeout."""
    nccl2, news = mock.Mock(), queue.Queue()
    for name in ("ProcessGroupNCCL", "ProcessGroupNCCL2"):
        monkeypatch.setattr(torch.distributed, name, nccl2, raising=False)
    monkeypatch.setattr(torch, "__version__", type(torch.__version__)("2.16.0"))
    monkeypatch.setattr(os, "environ", os.environ | variables)
    invitation = Invitation(1, 0, 1, "NCCL", True)
    group = Group(invitation, torch.device("cpu"), lambda: invitation, print, lambda: news.put("formed"), news.put)
    assert news.get(timeout=DEADLINE) == "formed"
    group.close()
    options = nccl2.call_args.args[3]
    assert (options.config.blocking, options._timeout) == (0, datetime.timedelta(seconds=30))
    nccl2.return_value.set_timeout.assert_called_once_with(datetime.timedelta(minutes=10))


@pytest.mark.parametrize(
    "options, interface",
    [
        ({}, "lo"),
        ({"NCCL_SOCKET_IFNAME": "ib0"}, "lo"),
        ({"NCCL_SOCKET_IFNAME": "ib0", "may_spread": True}, "ib0"),
        ({"may_spread": True}, None),
    ],
)
def test_a_local_group_leaves_the_network_to_later_machines(monkeypatch, options, interface):
    group = group_with(monkeypatch, mock.Mock(), **options)
    wait_for("the proof", lambda: group.backend)
    group.close()
    assert os.environ.get("NCCL_SOCKET_IFNAME") == interface


@pytest.mark.parametrize(
    "settings, interface",
    [
        (Settings(locals=2), "lo"),
        (Settings(locals=2, may_spread=True), None),
        (Settings(locals=2, policy="dssp"), None),
        (Settings(locals=1), None),
    ],
)
def test_the_scripts_own_group_starts_nccl_on_loopback_if_a_local_group_may_follow(monkeypatch, settings, interface):
    handlers = dict(_compat.rendezvous_handlers())
    monkeypatch.setattr(_compat, "rendezvous_handlers", lambda: handlers)
    monkeypatch.setattr(torchrun, "DistributedDataParallel", mock.Mock())
    monkeypatch.setattr(torch.distributed, "is_nccl_available", lambda: True)
    monkeypatch.setattr(os, "environ", {})
    torchrun.install(settings)
    assert not os.environ
    handlers["env"]("env://?world_size=1")
    assert os.environ.get("NCCL_SOCKET_IFNAME") == interface


@pytest.mark.parametrize(
    "backends, variables, expected",
    [
        ("cuda:nccl", {}, "may listen on the network"),
        ("cuda:nccl", {"NCCL_SOCKET_IFNAME": "lo"}, "formed"),
        ("cpu:gloo,cuda:gloo", {}, "formed"),
    ],
)
def test_no_local_group_forms_after_nccl_has_chosen_the_network(monkeypatch, backends, variables, expected):
    monkeypatch.setattr(torch.distributed, "ProcessGroupNCCL", mock.Mock(), raising=False)
    monkeypatch.delattr(torch.distributed, "ProcessGroupNCCL2", raising=False)
    monkeypatch.setattr(torch.distributed, "is_initialized", lambda: True)
    monkeypatch.setattr(torch.distributed, "get_backend_config", lambda: backends)
    monkeypatch.setattr(os, "environ", dict(variables))
    invitation, news = Invitation(1, 0, 1, "NCCL", True), queue.Queue()
    group = Group(invitation, torch.device("cpu"), lambda: invitation, print, lambda: news.put("formed"), news.put)
    assert expected in news.get(timeout=DEADLINE)
    group.close()


def test_a_store_for_other_machines_refuses_loopback():
    invitation, problems = Invitation(1, 0, 2, "Gloo", False), queue.Queue()
    Group(invitation, torch.device("cpu"), lambda: invitation, print, print, problems.put, "localhost")
    assert "--advertise" in problems.get(timeout=DEADLINE)
