"""Scripts that capture CUDA graphs. A stand-in for `torch.cuda` says when a capture is open.

A capture forbids reading from the device, so the run's own reads fail in it.
"""

import pytest
from conftest import run_script

SCRIPT = """
import contextlib, torch, paceline
from unittest import mock

@contextlib.contextmanager
def capture():
    forbidden = RuntimeError("CUDA error: operation not permitted when stream is capturing")
    with (
        mock.patch("torch.cuda.is_initialized", lambda: True),
        mock.patch("torch.cuda.is_current_stream_capturing", lambda: True),
        mock.patch("paceline._base.transfers.number", side_effect=forbidden),
        mock.patch("paceline._step.watchers.backward_writes.checksums", side_effect=forbidden),
    ):
        yield

model, loader = torch.nn.Linear(4, 1), torch.utils.data.DataLoader(torch.ones(32, 4), 8)
optimizer, noise = torch.optim.SGD(model.parameters(), 0.1), torch.ones(4, requires_grad=True)
with capture():
    {before}
paceline.prepare(model, optimizer, loader)
for batch in loader:
    optimizer.zero_grad()
    model(batch).mean().backward()
    with capture():
        {inside}
    optimizer.step()
    print("trained")
"""


def run(folder, engine, before="pass", inside="pass"):
    (folder / "train.py").write_text(SCRIPT.format(before=before, inside=inside))
    return run_script("train.py", options=["-n", 1, *engine], cwd=folder)


@pytest.mark.repetitive
@pytest.mark.parametrize("engine", [[], ["--sync", "dssp"]], ids=["lockstep", "servers"])
@pytest.mark.parametrize("place", ["before", "inside"])
@pytest.mark.parametrize(
    "line, call",
    [
        ("torch.nn.functional.cross_entropy(model(noise), torch.tensor(0)).backward()", "backward()"),
        ("optimizer.step()", "SGD.step()"),
    ],
    ids=["pass", "step"],
)
def test_a_captured_step_is_refused_before_it_trains(tmp_path, engine, place, line, call):
    done = run(tmp_path, engine, **{place: line})
    assert done.returncode != 0 and "trained" not in done.stdout
    assert f"the script captures {call} in a CUDA graph" in done.stderr and "Traceback" not in done.stderr, done.stderr


def test_a_graph_may_hold_a_part_of_the_model_or_optimize_an_input(tmp_path):
    graphed_callable = "torch.autograd.grad(model(noise), model.weight)"
    done = run(tmp_path, [], before=f"{graphed_callable}; noise.sum().backward(); torch.optim.SGD([noise]).step()")
    assert done.returncode == 0 and "trained" in done.stdout, done.stderr
