"""Scripts whose hosts have their own data. Each run must end at the weights of a plain loop over the same stream."""

import json
import re
import signal

import pytest
import safetensors.torch
import torch
from conftest import run_script
from open_runs import OpenRun
from paceline._worker import PartitionedStream

SIZES = {"east": 5, "north": 44, "south": 121}  # `east` has no sample in most steps.
# Each site has its own class, and its own share of ignored labels. So the sites must count by their labels.
JOB = f"""
import torch

def site(name):
    number, size = list({SIZES}).index(name), {SIZES}[name]
    generator = torch.Generator().manual_seed(number)
    inputs = torch.randn(size, 6, 4, generator=generator) + number
    is_ignored = torch.rand(size, 6, generator=generator) < 0.3 * number
    is_ignored[:, 0] = False
    return torch.utils.data.TensorDataset(inputs, torch.full((size, 6), number).masked_fill(is_ignored, ignored))

torch.manual_seed(0)
model = torch.nn.Sequential(torch.nn.Linear(4, 8), torch.nn.Tanh(), torch.nn.Linear(8, 3))
optimizer = torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.9)
scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.99)

def train(batches):
    for number, (inputs, labels) in enumerate(batches, 1):
        (torch.nn.functional.cross_entropy(model(inputs).transpose(1, 2), labels) / accumulation).backward()
        if number % accumulation == 0:
            torch.nn.utils.clip_grad_norm_(model.parameters(), 0.5)
            optimizer.step()
            scheduler.step()
            optimizer.zero_grad()
"""
CODE = ["--code", "frc:s=1", "--accept-difference=counter"]
SCRIPT = """
import os, pathlib, paceline

accumulation, ignored = {accumulation}, {ignored}
{job}
names = {names}
train_set = paceline.partitioned({{name: site(name) for name in names}} if isinstance(names, list) else site(names))
loader = torch.utils.data.DataLoader(train_set, batch_size=15, shuffle=True, num_workers={processes})
paceline.prepare(
    model, optimizer, loader, scheduler, gradient_accumulation_steps=accumulation, depends_on_iteration_count=True
)
for epoch in paceline.epochs({epochs}):
    train(loader)
    if paceline.is_main() and epoch == 0:  # As after a validation on its own data.
        optimizer.param_groups[0]["lr"] /= 2
"""
BY_RANK = f"[list({SIZES})[paceline.rank()]]"


def script(names, epochs=2, accumulation=1, ignored=-100, processes=0):
    return SCRIPT.format(job=JOB, **locals())


def check_weights(folder, accumulation=1, ignored=-100):
    """Returns the run's summary."""
    summary = json.loads((folder / "summary.json").read_text())
    exec(JOB, job := {"accumulation": accumulation, "ignored": ignored})
    whole = torch.utils.data.ConcatDataset(map(job["site"], SIZES))
    stream, size = PartitionedStream(1, list(SIZES.values())), len(whole)
    batches = [
        stream.samples(begin, min(begin + 15, end))
        for end in range(size, size * (summary["batches"] + 1), size)
        for begin in range(end - size, end, 15)
    ]
    job["train"](torch.utils.data.DataLoader(whole, batch_sampler=batches[:12]))
    job["optimizer"].param_groups[0]["lr"] /= 2
    job["train"](torch.utils.data.DataLoader(whole, batch_sampler=batches[12 : accumulation * summary["batches"]]))
    weights = safetensors.torch.load_file(folder / summary["model_file"])
    torch.testing.assert_close(weights, dict(job["model"].state_dict()), rtol=0, atol=2e-5)
    return summary


@pytest.mark.parametrize(
    "workers, names, options",
    [
        (3, BY_RANK, {}),
        (3, BY_RANK, {"accumulation": 2, "ignored": 0, "processes": 1}),
        pytest.param(1, list(SIZES), {}, marks=pytest.mark.full),
    ],
    ids=["tokens", "accumulation", "one worker"],
)
def test_each_step_is_that_of_one_machine(tmp_path, workers, names, options):
    (tmp_path / "train.py").write_text(script(names, **options))
    done = run_script("train.py", options=["-np", workers, "--sync", "bsp"], cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    assert "170 samples, in these partitions: east (5), north (44), south (121)" in done.stderr
    accumulation = options.get("accumulation", 1)
    summary = check_weights(tmp_path / "runs/latest", accumulation, options.get("ignored", -100))
    assert summary["batches"] == 24 // accumulation


@pytest.mark.full
@pytest.mark.parametrize("method", [["--sync", "bsp"], CODE], ids=["bsp", "frc"])
def test_the_steps_stay_the_same_when_fast_scripts_take_over_partitions(tmp_path, method):
    """The main script is slow, and begins with the largest partition."""
    (tmp_path / "train.py").write_text(script(list(SIZES), epochs=4))
    options = ["-np", 4, *method, "--step-floor-ms", "900,60,900,60"]
    done = run_script("train.py", options=options, cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    assert check_weights(tmp_path / "runs/latest")["batches"] == 48
    logs = "".join(path.read_text() for path in (tmp_path / "runs/latest/logs").glob("coordinator*"))
    # If the first groups have left a worker spare, the first regrouping has the second reason, and may be the last.
    assert re.search("training begins.* new groups .*: (a step should take|they employ more workers)", logs, re.S)


class PrivateRun(OpenRun):
    """Each host gets the names of its partitions in a variable."""

    def __init__(self, hosts, folder, text):
        self.hosts, self.folder, self.processes = hosts, folder, {}
        (folder / "train.py").write_text(text)
        self._words = ["--step-floor-ms", 60, folder / "train.py"]

    def begin(self, holdings, *options):
        machines = ["--open", "--min-machines", len(holdings), "--set=cluster.lost_after=6"]
        self.start(0, "run", *machines, *options, *self._words, **self._variables(0, holdings[0]))
        self.key = self.wait_for("an invitation", lambda: re.search(r"paceline join (\S+)", self.errors(0)))[1]
        for i, names in list(enumerate(holdings))[1:]:
            self.bring(i, names)

    def bring(self, i, names, **variables):
        self.start(i, "join", self.key, *self._words, **self._variables(i, names), **variables)

    def _variables(self, i, names):
        return {"NAMES": names, "PACELINE_NAME": names if " " not in names else f"host{i}"}

    def wait_for_updates(self):
        before = self.wait_for("the status", lambda: self.status(0).get("version"))
        self.wait_for("more updates", lambda: (self.status(0).get("version") or 0) > before + 15)


@pytest.mark.full
def test_a_partition_without_a_name_belongs_to_its_host(hosts, tmp_path):
    run = PrivateRun(hosts, tmp_path, script("os.environ['NAMES']"))
    run.begin(["south", "east", "north"], "--sync", "bsp")
    assert run.exit_codes(0, 1, 2) == [0, 0, 0]
    assert check_weights(run.run_folder(0))["batches"] == 24


@pytest.mark.full
@pytest.mark.parametrize("hosts", [5], indirect=True)
def test_a_code_outlasts_a_freeze_a_death_and_a_resume_and_refuses_other_data(hosts, tmp_path):
    text = script("os.environ['NAMES'].split()", epochs=1000)
    text = text.replace("+ number\n", "+ number + float(os.environ.get('SHIFT', 0))\n")
    run = PrivateRun(hosts, tmp_path, text)
    run.begin(["east north", "south ", "east north", "south "], *CODE)
    run.wait_for_updates()
    hosts.send_signal(2, signal.SIGSTOP)
    run.wait_for_updates()
    hosts.send_signal(2, signal.SIGCONT)
    hosts.power_off(1)
    run.wait_for_updates()

    run.bring(4, "south ", SHIFT="1")
    assert run.exit_codes(4) != [0]
    assert "of partition 'south' is not the same on host4" in run.errors(4)
    run.processes[0].send_signal(signal.SIGINT)
    assert run.exit_codes(0, 2, 3)[0] == 130
    steps = check_weights(run.run_folder(0))["batches"]

    hosts.plug(1, "up")
    resume = "--resume", run.run_folder(0).resolve(), "--accept-difference=counter"
    run.begin(["east north", "south "], *resume, "--max-steps", steps + 20)
    assert run.exit_codes(0)[0] == 0
    assert check_weights(run.run_folder(0))["batches"] == steps + 20
