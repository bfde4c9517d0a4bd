"""A worker on another host does not wait for the network: it computes ahead, and pulls no weights that it has."""

import collections
import json
import secrets

import pytest
import torch
from conftest import DEADLINE, NO_TAKEOVER, PACELINE

pytestmark = [pytest.mark.full, pytest.mark.parametrize("hosts", [2], indirect=True)]

SCRIPT = """
import json, os, sys, torch, paceline
epochs, samples = int(sys.argv[1]), int(sys.argv[2])
torch.manual_seed(0)
inputs = torch.randn(samples, 16)
data = torch.utils.data.TensorDataset(torch.arange(samples), inputs, inputs[:, :4].sum(1, keepdim=True))
torch.manual_seed(int(os.environ["MODEL_SEED"]))
model = torch.nn.Sequential(torch.nn.Linear(16, 64), torch.nn.Tanh(), torch.nn.Linear(64, 1))
optimizer = torch.optim.AdamW(model.parameters(), 0.01)
loader = torch.utils.data.DataLoader(data, 16)
paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
for epoch in paceline.epochs(epochs):
    seen = []
    for numbers, x, y in loader:
        optimizer.zero_grad()
        torch.nn.functional.mse_loss(model(x), y).backward()
        optimizer.step()
        seen += numbers.tolist() if paceline.should_step() else []
    with torch.no_grad():
        loss = torch.nn.functional.mse_loss(model(data.tensors[1]), data.tensors[2]).item()
    os.write(os.open("epochs", os.O_WRONLY | os.O_CREAT | os.O_APPEND), f"{json.dumps([seen, loss])}\\n".encode())
"""
TRAINER_SCRIPT = """
import json, torch, transformers
transformers.set_seed(0)
config = transformers.GPT2Config(vocab_size=16, n_positions=8, n_embd=16, n_layer=1, n_head=1)
model = transformers.GPT2LMHeadModel(config)
texts = (torch.randint(16, [1280, 1]) + torch.arange(8)) % 16
args = transformers.TrainingArguments(
    "model", per_device_train_batch_size=16, num_train_epochs=2, learning_rate=0.01, save_strategy="no", use_cpu=True
)
trainer = transformers.Trainer(model, args, train_dataset=[{"input_ids": text, "labels": text} for text in texts])
trainer.train()
with open("epochs", "w") as file:
    json.dump([trainer.state.global_step, model.eval()(texts, labels=texts).loss.item()], file)
"""
MODEL_BYTES = (17 * 64 + 65) * torch.float32.itemsize


def train(hosts, folder, options, arguments, second_seed=0, source=SCRIPT):
    """Returns the run's folder, and each host's samples and loss of each epoch."""
    folder.mkdir(exist_ok=True)
    (folder / "train.py").write_text(source)
    script = [folder / "train.py", *arguments]
    address = f"{hosts.address(0)}:7077/{secrets.token_hex(16)}"
    opening = [PACELINE, "run", "--open", "--min-machines", 2, *NO_TAKEOVER, *options]
    first = hosts.start(0, folder / "0", *opening, *script, PACELINE_JOIN=address, MODEL_SEED="0")
    second = hosts.start(1, folder / "1", PACELINE, "join", address, *script, MODEL_SEED=str(second_seed))
    assert [first.wait(DEADLINE), second.wait(DEADLINE)] == [0, 0], (folder / "0/err").read_text()
    epochs = [[json.loads(line) for line in log.read_text().splitlines()] for log in sorted(folder.glob("*/epochs"))]
    return folder / "0/runs/latest", epochs


def workers_ahead(run):
    decisions = map(json.loads, (run / "decisions.jsonl").read_text().splitlines())
    return {line["push"][0] for line in decisions if line.get("begins_next")}


@pytest.mark.parametrize("method", ["dssp --compression lowrank:4", "elastic_bsp --compression float32"])
def test_a_worker_computes_ahead_and_each_epoch_ends_on_the_weights_of_the_servers(hosts, tmp_path, method):
    hosts.limit(1, megabits=10)
    run, (main, other) = train(hosts, tmp_path, ["--sync", *method.split()], [3, 1600])
    assert workers_ahead(run) == {1}
    assert len(main) == 3
    for (main_samples, main_loss), (other_samples, other_loss) in zip(main, other, strict=True):
        assert collections.Counter(main_samples + other_samples) == collections.Counter(range(1600))
        assert main_loss == other_loss
    assert main[-1][1] < 0.1


def test_a_trainer_computes_ahead_and_makes_its_steps(hosts, tmp_path):
    hosts.limit(1, megabits=10)
    options = ["--sync", "dssp", "--compression", "float32"]
    run, [[main]] = train(hosts, tmp_path, options, [], source=TRAINER_SCRIPT)  # The other script ends in train().
    assert workers_ahead(run) == {1}
    steps, loss = main
    assert steps == 160
    assert loss < 0.5  # It is 2.8 at the start.


def test_a_worker_pulls_the_initial_weights_only_if_it_has_other_ones(hosts, tmp_path):
    pulled, losses = [], []
    for seed in (0, 1):
        run, (main, _) = train(hosts, tmp_path / str(seed), ["--sync", "bsp"], [1, 48], seed)
        pulled.append(json.loads((run / "summary.json").read_text())["bytes"]["pulled"])
        losses.append(main[0][1])
    assert pulled[1] - pulled[0] == MODEL_BYTES
    assert losses[0] == losses[1]
