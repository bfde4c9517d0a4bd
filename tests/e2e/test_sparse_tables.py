"""Scripts with sparse embeddings on the parameter server. Under `bsp` they must end at plain Python's weights."""

import json
import re
import signal

import pytest
import safetensors.torch
import torch
from conftest import run_script
from open_runs import OpenRun
from paceline._worker import PartitionedStream

ROWS, BATCH, EPOCH_STEPS = 20_000, 32, 10
# The margin gives many touched rows a gradient of exactly 0, and SparseAdam still moves those.
JOB = f"""
import torch
from torch import nn, optim

torch.manual_seed(0)
model = nn.ModuleDict({{
    "users": nn.Embedding({ROWS}, 4, sparse=True),
    "head": nn.Linear(4, 1),
    "words": nn.EmbeddingBag(300, 4, sparse=True),
}})
tables, head = [model.users.weight, model.words.weight], list(model.head.parameters())
optimizers = {{optimizers}}
schedulers = [optim.lr_scheduler.ExponentialLR(optimizer, 0.99) for optimizer in optimizers]
count = {BATCH * EPOCH_STEPS}
data = torch.utils.data.TensorDataset(97 * torch.randint(200, (count,)), torch.randint(300, (count, 3)))

def train(batches):
    for users, words in batches:
        user = model.users(users)
        score = model.head(user).squeeze(1) + (user * model.words(words)).sum(1)
        (1 - score * (users % 2 * 2 - 1)).relu().mean().backward()
        for optimizer, scheduler in zip(optimizers, schedulers):
            optimizer.step()
            optimizer.zero_grad()
            scheduler.step()
        {{after_step}}
"""
SCRIPT = """
import paceline
{job}
loader = torch.utils.data.DataLoader({data}, batch_size={batch})
paceline.prepare(model, *optimizers, *schedulers, loader, depends_on_iteration_count=False)
for epoch in paceline.epochs({epochs}):
    train(loader)
paceline.save([optimizer.state_dict() for optimizer in optimizers], "optimizers.pt")
"""
OPTIMIZERS = {
    "sgd": "[optim.SGD([dict(params=tables, momentum=0), dict(params=head)], lr=0.3, momentum=0.5)]",
    "adagrad": "[optim.Adagrad(model.parameters(), lr=0.1, lr_decay=0.01, initial_accumulator_value=0.01)]",
    "two": "[optim.SparseAdam(tables, lr=0.03, eps=1e-4), optim.Adam(head, lr=0.01, eps=1e-4)]",
}


def job(optimizers, after_step=""):
    return JOB.replace("{optimizers}", OPTIMIZERS.get(optimizers, optimizers)).replace("{after_step}", after_step)


def script(text, epochs=3, data="data"):
    return SCRIPT.format(job=text, epochs=epochs, data=data, batch=BATCH)


def run(folder, text, *options):
    (folder / "train.py").write_text(text)
    return run_script("train.py", options=["-np", 2, "--dashboard", "off", *options], cwd=folder)


def batches_in_order(steps):
    return [range(BATCH * (step % EPOCH_STEPS), BATCH * (step % EPOCH_STEPS + 1)) for step in range(steps)]


def check_weights(folder, text, batches=batches_in_order):
    """Returns the run's summary, and the variables of the job in plain Python."""
    summary = json.loads((folder / "summary.json").read_text())
    exec(text, plain := {})
    plain["train"](torch.utils.data.DataLoader(plain["data"], batch_sampler=batches(summary["batches"])))
    weights = safetensors.torch.load_file(folder / summary["model_file"])
    expected = {name: plain["model"].state_dict()[name] for name in weights}
    torch.testing.assert_close(weights, expected, rtol=0, atol=2e-5)
    return summary, plain


@pytest.mark.parametrize("optimizers", OPTIMIZERS)
def test_bsp_ends_at_the_weights_and_the_state_of_plain_python_and_sends_only_rows(tmp_path, optimizers):
    done = run(tmp_path, script(job(optimizers)), "--sync", "bsp")
    assert done.returncode == 0, done.stderr
    summary, plain = check_weights(tmp_path / "runs/latest", job(optimizers))
    assert summary["batches"] == 30
    states = [saved["state"] for saved in torch.load(tmp_path / "optimizers.pt")]
    expected = [optimizer.state_dict()["state"] for optimizer in plain["optimizers"]]
    torch.testing.assert_close(states, expected, rtol=1e-3, atol=1e-5)
    row_bytes, model_bytes = 30 * BATCH * 4 * (4 + 16), (ROWS + 300) * 16
    assert summary["bytes"]["pushed"] < 1.2 * row_bytes
    assert summary["bytes"]["pulled"] < 2 * (model_bytes + 3 * row_bytes)


def test_a_registered_count_survives_between_two_optimizers(tmp_path):
    text = job("two").replace("optimizer.step()", "state.calls += 1; optimizer.step()")
    done = run(tmp_path, script(f"state = paceline.state(calls=1){text}") + "print(state.calls)", "--sync", "bsp")
    assert done.stdout.split() == ["61"], done.stderr


def test_tables_stay_exact_beside_compressed_dense_layers(tmp_path):
    """The head does not move, so its compression cannot change the gradients of the tables."""
    text = job("[optim.SGD([dict(params=tables), dict(params=head, lr=0)], lr=0.3)]")
    done = run(tmp_path, script(text), "--sync", "bsp", "--compression", "int4")
    assert done.returncode == 0, done.stderr
    check_weights(tmp_path / "runs/latest", text)


@pytest.mark.parametrize(
    "gradient",
    [
        "score = score + 0.1 * model.words.weight.square().mean()",
        "model.tied = nn.Linear(4, 300, bias=False); model.tied.weight = model.words.weight",
    ],
    ids=["penalty", "tied"],
)
def test_a_table_with_a_dense_gradient_is_sent_whole_and_the_run_says_so(tmp_path, gradient):
    place = "tables, head =" if "tied" in gradient else "(1 - score"
    indent = "" if "tied" in gradient else " " * 8
    text = job("adagrad").replace(place, f"{gradient}\n{indent}{place}")
    done = run(tmp_path, script(text), "--sync", "bsp")
    assert done.returncode == 0, done.stderr
    assert done.stderr.count("the table words.weight gets a dense gradient too") == 1
    check_weights(tmp_path / "runs/latest", text)


@pytest.mark.parametrize(
    "text, options, reason",
    [
        (job("[optim.SGD(model.parameters(), lr=0.1, momentum=0.9)]"), [], "users.weight, but momentum would move"),
        (job("[optim.Adagrad(model.parameters(), weight_decay=0.1)]"), [], "weight_decay would move every row"),
        (job("sgd").replace("300, 4,", "300, 4, max_norm=1,"), [], "words.weight, but its max_norm"),
        (job("[optim.SparseAdam(tables), optim.SGD(model.parameters())]"), [], "users.weight has two"),
        (job("sgd"), ["--code", "frc:s=1"], "cannot send the rows of the sparse table users.weight"),
        (job("sgd", "model.users.weight.data[users] *= 0.9"), [], "has changed the parameter users.weight"),
        (
            job("two").replace("optimizer.step()", "model.head.bias.sum().backward(); optimizer.step()"),
            [],
            "computes gradients between their steps",
        ),
        (
            job("two").replace("scheduler.step()", "model.head.bias.grad = torch.ones(1)"),
            [],
            "computes gradients between their steps",
        ),
        (job("sgd", "model.users.weight.data[1] = 0"), [], "has changed the parameter users.weight"),
        (job("two").replace("zip(optimizers,", "zip(optimizers[:1],"), [], "Adam has a gradient and has not stepped"),
    ],
    ids=[
        "momentum",
        "weight decay",
        "max_norm",
        "shared",
        "code",
        "edit",
        "alternating",
        "by hand",
        "untouched row",
        "missing step",
    ],
)
@pytest.mark.repetitive
def test_a_refusal_shows_its_reason_and_no_lost_worker(tmp_path, text, options, reason):
    done = run(tmp_path, script(text), *(options or ["--sync", "bsp"]))
    assert done.returncode != 0
    lines = done.stderr.splitlines()
    assert reason in lines[-1], done.stderr
    assert len(lines) == 1 or (len(lines) == 2 and "the model is in" in lines[0]), (
        "only a run that has trained has other news"
    )
    assert not re.search("(is|was) lost", done.stderr)


@pytest.mark.full
@pytest.mark.cold
def test_a_refusal_stays_the_only_news_if_the_script_leaves_a_process(tmp_path):
    child = "import subprocess\nsubprocess.Popen(['tail', '-f', '/dev/null'])\n"
    done = run(tmp_path, child + script(job("sgd", "model.users.weight.data[users] *= 0.9")), "--sync", "bsp")
    assert "has changed the parameter" in done.stderr and "killing" not in done.stderr, done.stderr


@pytest.mark.full
def test_a_checkpoint_reveals_a_change_of_a_row_that_no_batch_touches(tmp_path):
    text = script(job("sgd", "model.users.weight.data[1] *= paceline.steps() < 5"), epochs=100_000)
    done = run(tmp_path, text, "--sync", "bsp", "--set", "run.checkpoint_every=1")
    assert "has changed the parameter users.weight" in done.stderr


def test_lockstep_says_once_that_it_sends_tables_whole(tmp_path):
    done = run(tmp_path, script(job("two")))
    assert done.returncode == 0, done.stderr
    assert done.stderr.count("lockstep sends sparse tables whole in each step") == 1


def test_partitioned_data_gives_the_steps_of_one_machine(tmp_path):
    sizes = {"north": 100, "south": BATCH * EPOCH_STEPS - 100}
    parts = "dict(north=range(100), south=range(100, count))"
    own = f"{{name: torch.utils.data.Subset(data, part) for name, part in [list({parts}.items())[paceline.rank()]]}}"
    text = script(job("two"), data=f"paceline.partitioned({own})").replace("batch_size=", "shuffle=True, batch_size=")
    done = run(tmp_path, text, "--sync", "bsp")
    assert done.returncode == 0, done.stderr
    stream = PartitionedStream(1, list(sizes.values()))

    def batches(steps):
        return [stream.samples(BATCH * step, BATCH * (step + 1)) for step in range(steps)]

    check_weights(tmp_path / "runs/latest", job("two"), batches)


class TableRun(OpenRun):
    """Hosts train a script under `bsp`. Host 0 is the master."""

    def __init__(self, hosts, folder, text):
        self.hosts, self.folder, self.processes = hosts, folder, {}
        (folder / "train.py").write_text(script(text, epochs=100_000))
        self._words = ["--step-floor-ms", 100, folder / "train.py"]

    def begin(self, others, *options):
        machines = ["--open", "--min-machines", 1 + len(others), "--set=cluster.lost_after=6"]
        self.start(0, "run", "--sync", "bsp", *machines, *options, *self._words)
        self.key = self.wait_for("an invitation", lambda: re.search(r"paceline join (\S+)", self.errors(0)))[1]
        for i in others:
            self.join(i)

    def wait_for_updates(self, i):
        before = self.wait_for("the status", lambda: self.status(i).get("version"))
        self.wait_for("more updates", lambda: (self.status(i).get("version") or 0) > before + 10)


@pytest.mark.full
@pytest.mark.parametrize("optimizers", OPTIMIZERS)
def test_the_steps_outlast_a_workers_death_and_a_resume(hosts, tmp_path, optimizers):
    cluster = TableRun(hosts, tmp_path, job(optimizers))
    cluster.begin([1, 2])
    cluster.wait_for_updates(0)
    hosts.power_off(2)
    cluster.wait_for_updates(0)
    cluster.processes[0].send_signal(signal.SIGINT)
    assert cluster.exit_codes(0, 1)[0] == 130
    steps = check_weights(cluster.run_folder(0), job(optimizers))[0]["batches"]

    cluster.begin([1], "--resume", cluster.run_folder(0).resolve(), "--max-steps", steps + 20)
    assert cluster.exit_codes(0)[0] == 0
    assert check_weights(cluster.run_folder(0), job(optimizers))[0]["batches"] == steps + 20


@pytest.mark.full
def test_the_masters_death_loses_no_update(hosts, tmp_path):
    """This optimizer has no state, so a worker's copy of the tables restores everything.

    The run has no checkpoint, so only the workers know the frozen layer.
    """
    text = job("[optim.SGD(tables, lr=0.3)]") + "model.head.requires_grad_(False)\n"
    cluster = TableRun(hosts, tmp_path, text)
    cluster.begin([1, 2], "--set=run.checkpoint_every=0")
    cluster.wait_for_updates(0)
    hosts.power_off(0)
    leader = cluster.wait_for("another leader", lambda: cluster.leader(1))
    cluster.wait_for_updates(leader)
    cluster.ask(leader, "stop", "--key", cluster.run_folder(0) / "owner.key")
    cluster.exit_codes(1, 2)
    assert "goes back" not in cluster.errors(leader)
    check_weights(cluster.run_folder(leader), text)
