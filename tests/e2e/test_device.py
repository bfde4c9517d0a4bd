"""Scripts on the simulated accelerator of tests/device.

It cannot show races between streams, sparse gradients or a second device.
"""

import json
import statistics
import subprocess
import sys

import pytest
import torch
from conftest import BUILD, FORCE_SHARING, NO_TAKEOVER, ROOT
from test_split_batches import run

pytestmark = [pytest.mark.full, pytest.mark.usefixtures("sim_device")]

# Each worker leaves a line for each step: the step, a checksum of the weights, the loss, Paceline's waits, and the
# bytes for each weight.
SCRIPT = """
import json, zlib
import sim_device, torch, paceline
from paceline._state import chunks, tensors
from torch import nn

tensors._BUCKET, chunks._CHUNK = 3000, 2500
device = "cpu" if paceline.rank() in {on_cpu} else "sim"

class Narrow(nn.Linear):
    def forward(self, x):
        return super().forward(x.bfloat16()).float()

torch.manual_seed(0)
x = torch.randn(40 * 32, 64)
loader = torch.utils.data.DataLoader(torch.utils.data.TensorDataset(x, x[:, :4].argmax(1)), 32)
middle = [Narrow(64, 64, dtype=torch.bfloat16), nn.BatchNorm1d(64)] if {is_mixed} else [nn.Linear(64, 64)]
model = nn.Sequential(nn.Linear(64, 64), nn.Tanh(), *middle, nn.Linear(64, 64), nn.Linear(64, 4)).to(device)
optimizer = torch.optim.SGD(model.parameters(), 0.125, foreach=False)
scaler = torch.amp.GradScaler(device, enabled={is_mixed}, growth_interval=7)
paceline.prepare(model, optimizer, loader, scaler, depends_on_iteration_count=False)
for inputs, labels in loader:
    sim_device.moved["to device"] -= inputs.nbytes + labels.nbytes
    optimizer.zero_grad(set_to_none=not {is_mixed})
    loss = nn.functional.cross_entropy(
        model(inputs.to(device, non_blocking=True)), labels.to(device, non_blocking=True)
    )
    paceline.log(dict(loss=loss))  # After the update it would cost a wait once a second.
    scaler.scale(loss).backward()
    scaler.step(optimizer)
    scaler.update()
    waits, moved = (
        [caller for caller in sim_device.waits.elements() if "train.py" not in caller],
        sim_device.moved.total(),
    )
    with sim_device.stream(sim_device.Stream()):  # These reads must not spare Paceline a wait.
        weights = torch.cat([parameter.detach().cpu().float().flatten() for parameter in model.parameters()])
        line = dict(
            step=paceline.steps(),
            sum=zlib.crc32(weights.numpy()),
            loss=loss.item(),
            waits=waits,
            bytes=moved / len(weights),
        )
    with open(f"steps-{{paceline.rank()}}", "a") as file:
        print(json.dumps(line), file=file)
    sim_device.waits.clear()
    sim_device.moved.clear()
model.cpu()  # Lightning does so after each training.
"""


def train(folder, *options, on_cpu=(), is_mixed=False):
    """Returns the summary, the weights, and the lines of two workers by their steps."""
    script = SCRIPT.format(on_cpu=on_cpu, is_mixed=is_mixed)
    _, summary, weights = run(folder, script, "-n", 2, "--step-floor-ms", "500,500", *NO_TAKEOVER, *options)
    lines = (map(json.loads, (folder / f"steps-{rank}").read_text().splitlines()) for rank in range(2))
    return summary, weights, *({record["step"]: record for record in own} for own in lines)


def assert_trained_as_alone(weights):
    plain = (
        SCRIPT.format(on_cpu=[0], is_mixed=False).split("    waits, moved")[0].replace("import sim_device,", "import")
    )
    exec(
        "\n".join(line for line in plain.splitlines() if "sim_device" not in line and "_CHUNK" not in line),
        alone := {},
    )
    torch.testing.assert_close(weights, dict(alone["model"].state_dict()))


def shared_steps(first, second):
    steps = [first[step] for step in second if step > 8]
    assert len(steps) > 10
    return steps


def last_loss(*workers):
    """Batch norm raises the loss of a small part, so the better worker counts."""
    return min(statistics.mean(own[step]["loss"] for step in sorted(own)[-8:]) for own in workers)


def assert_few_waits(steps):
    """A periodic check may add one wait each. The audits of the first and the last steps add more."""
    waits = sorted((step["waits"] for step in steps[:-8] if step["step"] > 20), key=len)
    assert len(waits[len(waits) // 2]) <= 3 and len(waits[-2]) <= 8, waits


def test_a_plain_loop_gives_the_weights_of_one_process_with_three_waits_in_a_step(tmp_path):
    summary, weights, first, second = train(tmp_path, *FORCE_SHARING, "--exact")
    assert summary["exact"] and not summary["failures"]
    assert_trained_as_alone(weights)
    assert_few_waits(shared_steps(first, second))


def test_blocking_copies_beside_a_cpu(tmp_path, monkeypatch):
    monkeypatch.setenv("PACELINE_BLOCKING_COPIES", "1")
    summary, weights, *_ = train(tmp_path, *FORCE_SHARING, on_cpu=[1])
    assert summary["mode"] == "synchronous"
    assert_trained_as_alone(weights)


def test_a_device_and_a_cpu_keep_the_same_bits_with_mixed_dtypes_and_a_scaler(tmp_path):
    *_, first, second = train(tmp_path, *FORCE_SHARING, on_cpu=[1], is_mixed=True)
    steps = shared_steps(first, second)
    assert all(step["sum"] == second[step["step"]]["sum"] for step in steps)
    assert last_loss(first, second) < 0.8
    assert statistics.median(step["bytes"] for step in steps) < 7
    assert_few_waits(steps)


def test_a_device_merges_with_a_cpu(tmp_path):
    summary, _, first, second = train(tmp_path, "--merge", on_cpu=[1], is_mixed=True)
    steps = shared_steps(first, second)
    assert summary["mode"] == "local" and last_loss(first, second) < 0.8
    assert_few_waits(steps)


# The script prints what Paceline adds to a steady step of a lone worker: operators on the device, and waits.
ALONE = """
import sys, traceback
import sim_device, torch, paceline
from torch.utils._python_dispatch import TorchDispatchMode

class Counter(TorchDispatchMode):
    count = 0

    def __torch_dispatch__(self, operator, _, args=(), kwargs=None):
        files = (frame.f_code.co_filename for frame, _ in traceback.walk_stack(sys._getframe(1)))
        caller = next((file for file in files if not file.startswith(torch.__path__[0])), "")
        Counter.count += any(part in caller for part in ("/watchers/", "/_state/", "/transfers.py"))
        return operator(*args, **kwargs or {})

class Descent(torch.optim.Optimizer):
    def step(self):
        for parameter in self.param_groups[0]["params"]:
            parameter.data -= self.param_groups[0]["lr"] * parameter.grad

model, loader = torch.nn.Linear(4, 4).to("sim"), torch.utils.data.DataLoader(torch.ones(8 * 140, 4), 8)
optimizer = Descent(model.parameters(), dict(lr={rate}))
labels = torch.zeros(8, dtype=torch.long, device="sim")
paceline.prepare(model, optimizer, loader)
for step, batch in enumerate(loader):
    if step == 65:
        counter = Counter().__enter__()
        sim_device.waits.clear()
    if step == 65 + 60:
        counter.__exit__(None, None, None)
        print(Counter.count / 60, sim_device.waits.total() / 60)
    optimizer.zero_grad()
    torch.nn.functional.cross_entropy(model(batch.to("sim", non_blocking=True)), labels).backward()
    optimizer.step()
"""


@pytest.mark.parametrize("rate", ["0.1", "torch.tensor(0.1).to('sim')"], ids=["number", "tensor"])
def test_a_lone_worker_adds_few_operators_and_waits_only_for_its_loss_and_the_step_before(tmp_path, rate):
    printed, *_ = run(tmp_path, ALONE.replace("{rate}", rate), "-n", 1)
    operators, waits = map(float, printed)
    print(operators, waits)
    assert operators < 32 and waits < 3


# The first layer stays on the CPU, and the device draws as dropout would.
TWO_DEVICES = """
import sim_device, torch, paceline

draws = torch.zeros(1, dtype=torch.uint8)
sim_device.get_rng_state = lambda _device: draws
model = torch.nn.Sequential(torch.nn.Linear(4, 4), torch.nn.Linear(4, 1).to("sim"))
optimizer, loader = torch.optim.SGD(model.parameters(), 0.1), torch.utils.data.DataLoader(torch.randn(160, 4), 8)
paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
for batch in loader:
    optimizer.zero_grad()
    draws += 1
    model[1](model[0](batch).to("sim")).square().mean().backward()
    optimizer.step()
"""


def test_the_run_admits_draws_on_the_second_device_of_a_model(tmp_path):
    _, summary, _ = run(tmp_path, TWO_DEVICES, "-n", 2, *FORCE_SHARING, *NO_TAKEOVER)
    assert [difference["kind"] for difference in summary["differences"]] == ["random_draws"]


COPIES = """
import sim_device, torch
from paceline import doctor
from paceline._base import transfers
from paceline._state.base import Base, MergeTask
from paceline._state.tensors import FlatModel

def merge():
    torch.manual_seed(0)
    model, sent = FlatModel([torch.nn.Linear(300, 300).to("sim")]), []
    base = Base(model)
    base.adopt()
    model.parameters[0].data.mul_(1.5)
    base.merge(MergeTask(120, [], 4, None, sent.append))
    sim_device.moved.clear()
    base.merge(MergeTask(120, [(4, 0.5, -1), (4, 0.5, 0)], 4, lambda _, room: room.copy_(sent[0]), sent.append))
    return model, sim_device.moved.total(), sent[1], base.hash()

model, crossed, message, shared = merge()
assert crossed == 3 * message.nbytes, "two messages cross to the device, and the next one comes back"
sim_device.free_bytes = 4 * model.size
_, crossed, same_message, same_shared = merge()
assert crossed == 8 * model.size and same_message.equal(message) and same_shared == shared, (
    "without room, the host merges"
)
sim_device.free_bytes = 1 << 34

later = []
model.copier.start(lambda: 1 / 0, model.parameters)
try:
    model.copier.run(lambda: later.append("job"), model.parameters)
except ZeroDivisionError:
    later.append("error")
assert later == ["error"]

assert doctor.compare_copies("merges", False) == "right"
transfers.Mark.wait = lambda _: None
assert (
    "wrong values" in doctor.compare_copies("gradients", False) and doctor.compare_copies("gradients", True) == "right"
)
"""


def run_code(code, monkeypatch):
    """PyTorch aborts if Python shuts down before a device's thread has freed the last backward pass."""
    monkeypatch.setenv("PYTHONPATH", str(BUILD / "python"), prepend=":")
    subprocess.run([sys.executable, "-c", f"{code}\nimport os\nos._exit(0)"], check=True)


# The backend stands in for NCCL, with a second worker that has the same gradient.
ALL_REDUCE = """
import collections
from unittest import mock
import sim_device, torch
from paceline._base.backend import Assignment, ReducedFlags
from paceline._engines import collective
from paceline._state import tensors
from paceline._step.gradients import GradientAverager

tensors._BUCKET = collective._MAX_SEGMENT = 1000
weights = torch.nn.ParameterList(
    torch.zeros(1000, dtype=dtype, device="sim") for dtype in [torch.bfloat16, torch.float32] * 10
)
model, sent, norms = tensors.FlatModel([weights]), collections.Counter(), []
engine = mock.Mock(reduced_flags=ReducedFlags, await_mean=lambda count_open: None if count_open() else 6.0)
group = mock.Mock(calls=[], types=[], totals=(0, 0), device=weights[0].device)
group.backend.allreduce = lambda values: sent.update({values[0].mul_(2).dtype: values[0].nbytes})
exchange, gradients = (
    collective.CollectiveExchange(engine, group, model, False),
    GradientAverager(model, [], False),
)
assignment = Assignment(0, "synchronous", [], collective=lambda: exchange, is_compared=True)
gradients.begin(engine, check_norm=norms.append, assignment=assignment)
gradients.weight = 3
loss = sum(own.float().sum() for own in weights)
sim_device.waits.clear()
loss.backward()
gradients.check_norm(is_scaled=False)
assert sim_device.waits.total() == 2, (
    f"one for the backward pass, and one for the header of the mean: {sim_device.waits}"
)
gradients.norms.report()
assert (sent[torch.bfloat16], sent[torch.float32]) == (20_000, 40_000 + 4 * 21) and all(
    (own.grad.cpu() == 1).all() for own in weights
)
assert round(norms[0] ** 2) == round(engine.offer.call_args.args[1] ** 2) == 20_000

group.backend.allreduce = lambda values: values[0].add_(1)
exchange.ready(0, 1)
assert "different types" in str(group.fail.call_args)
"""


def test_an_all_reduce_keeps_16_bits_and_waits_for_no_segment(monkeypatch):
    run_code(ALL_REDUCE, monkeypatch)


# The means of the eight buckets arrive one by one.
EARLY_MEANS = """
from unittest import mock
import sim_device, torch
from paceline._base.backend import Assignment, ReducedFlags
from paceline._state import tensors
from paceline._step.gradients import GradientAverager

tensors._BUCKET = 8
weights = torch.nn.ParameterList(torch.zeros(8, device="sim") for _ in range(8))
model, vector = tensors.FlatModel([weights]), torch.zeros(9 + 64)

def arrivals():
    vector.mul_(2)
    return range(9 + 56, 0, -8)

exchange = mock.Mock(
    vector=vector, flat=model.view(vector[9:]), arrivals=arrivals, await_mean=lambda: 1.0, reduced_flags=ReducedFlags
)
gradients = GradientAverager(model, [], False)
gradients.begin(exchange, assignment=Assignment(0, "synchronous", []))
loss = sum(own.sum() for own in weights)
sim_device.waits.clear()
loss.backward()
assert sim_device.waits.total() == 2, f"one for the backward pass, and one after the commit: {sim_device.waits}"
assert all((own.grad.cpu() == 2).all() for own in weights)
"""


def test_an_early_mean_costs_no_wait(monkeypatch):
    run_code(EARLY_MEANS, monkeypatch)


def test_only_messages_cross_and_doctor_finds_a_missing_wait(monkeypatch):
    run_code(COPIES, monkeypatch)


def test_many_tensors_need_few_operators_on_the_device(monkeypatch):
    monkeypatch.setenv("TEST_DEVICE", "sim")
    subprocess.run(
        [sys.executable, "-m", "pytest", "-p", "sim_device", ROOT / "tests/python/test_bulk.py"], check=True
    )


@pytest.mark.nightly
def test_doctor_reports_on_the_device(paceline, tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text(
        (ROOT / "tests/e2e/quick_start/sitecustomize.py").read_text() + "import sim_device"
    )
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=":")
    done = paceline("doctor", env={"PACELINE_PYTHON": sys.executable})
    print(done.out)
    assert (
        done.code == 0
        and "trainings on sim pass" in done.out
        and done.out.count("default copies right, blocking copies right") == 2
    ), done


TRAINER = """
import sim_device, torch, transformers

transformers.set_seed(1)
config = transformers.LlamaConfig(
    vocab_size=16, hidden_size=8, intermediate_size=8, num_hidden_layers=1, num_attention_heads=1,
    attn_implementation="eager",
)
rows = [dict(input_ids=tokens, labels=tokens.masked_fill(tokens < 4, -100)) for tokens in torch.randint(16, [160, 12])]
args = transformers.TrainingArguments(
    "out", gradient_accumulation_steps=2, learning_rate=2e-3, adam_epsilon=1e-3, report_to="none"
)
trainer = transformers.Trainer(transformers.LlamaForCausalLM(config), args, train_dataset=rows)
loss = trainer.train().training_loss
assert trainer.model.device.type == "sim"
torch.save([loss, [parameter.detach().cpu() for parameter in trainer.model.parameters()]], "result")
"""


def test_a_trainer_gives_the_weights_of_one_process(tmp_path, monkeypatch):
    monkeypatch.setenv("ACCELERATE_TORCH_DEVICE", "sim")
    _, summary, _ = run(
        tmp_path, TRAINER, "-n", 2, *FORCE_SHARING, "--exact", "--step-floor-ms", "600,600", *NO_TAKEOVER
    )
    shared = torch.load(tmp_path / "result")
    subprocess.run([sys.executable, "train.py"], cwd=tmp_path, check=True)
    assert summary["exact"] and all(summary["steps"])
    torch.testing.assert_close(shared, torch.load(tmp_path / "result"), rtol=1e-4, atol=1e-5)
