"""What a worker does and says because it has a GPU. Stand-ins replace the functions of `torch.cuda`."""

import os

import pytest
import torch
from fake_run import FakeRun
from paceline._adapters.loops import LoaderLoop
from paceline._base import advice, wsl
from paceline._base.backend import Effect

GB = 1 << 30


@pytest.mark.parametrize("is_wsl", [True, False])
def test_wsl_limits_each_gpu_to_its_free_memory_when_cuda_starts(tmp_path, monkeypatch, is_wsl):
    def memory(gpu):
        if gpu == 0:
            raise RuntimeError("CUDA error: busy or unavailable")
        return {1: (7 * GB, 8 * GB), 2: (16 * GB, 16 * GB), 3: (7 * GB, 8 * GB), 4: (0, 8 * GB)}[gpu]

    limits, queued = {3: 0.5}, []  # The user has set this limit.
    monkeypatch.setattr(wsl, "_DEVICE", tmp_path if is_wsl else tmp_path / "absent")
    monkeypatch.setattr(torch.cuda, "_initialized", False)
    monkeypatch.setattr(torch.cuda, "_queued_calls", queued)
    monkeypatch.setattr(torch.cuda, "device_count", lambda: 5)
    monkeypatch.setattr(torch.cuda, "mem_get_info", memory)
    monkeypatch.setattr(torch.cuda, "get_per_process_memory_fraction", lambda gpu: limits.get(gpu, 1.0), raising=False)
    monkeypatch.setattr(
        torch.cuda, "set_per_process_memory_fraction", lambda fraction, gpu: limits.update({gpu: fraction})
    )
    wsl.limit_gpu_memory()
    assert limits == {3: 0.5}
    for call, _ in queued:
        call()
    assert limits == ({1: 6.75 / 8, 2: 15.75 / 16, 3: 0.5, 4: 0} if is_wsl else {3: 0.5})


@pytest.mark.parametrize(
    "has_gpu, cores, caller, kinds",
    [(True, 1, "script", {"few_cores"}), (True, 2, "Trainer", {"shared_batch"}), (False, 1, "Trainer", set())],
)
def test_gpus_that_share_a_core_or_a_frameworks_batch_get_a_note(monkeypatch, has_gpu, cores, caller, kinds):
    def script(session):
        model = torch.nn.Linear(1, 1)
        optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
        session.add(model, optimizer)
        LoaderLoop(session, loader := torch.utils.data.DataLoader(torch.ones(8, 1), batch_size=4), 1)
        for batch in loader:
            optimizer.zero_grad()
            model(batch).mean().backward()
            optimizer.step()

    monkeypatch.setattr("paceline._step.gpu_notes.is_cuda_initialized", lambda: has_gpu)
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(cores)))
    monkeypatch.setattr(advice, "caller", caller)
    run = FakeRun(lambda step: [2, 2])
    run.train(script, 2, locals=2)
    assert {kind for effect, kind in run.findings if effect is Effect.NOTE} == kinds
