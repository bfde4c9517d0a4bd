"""What a run says when it goes well, and when it refuses the script."""

import json

import pytest
from conftest import FORCE_SHARING, NO_TAKEOVER, run_script

pytestmark = pytest.mark.full

SCRIPT = """import os, torch, paceline
model = torch.nn.Linear(4, 1)
optimizer = torch.optim.SGD(model.parameters(), 0.1)
loader = torch.utils.data.DataLoader(torch.randn(160, 4), 16)
if "fsdp" in os.environ["WORDS"]:
    from torch.distributed.fsdp import fully_shard
    fully_shard(model)
model, optimizer, loader = paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)
for epoch in paceline.epochs(3):
    for batch in loader:
        optimizer.zero_grad()
        loss = torch.nn.functional.dropout(model(batch), 0.1, "dropout" in os.environ["WORDS"]).square().mean()
        loss.backward()
        optimizer.step()
    paceline.log({"loss": "text" if "text" in os.environ["WORDS"] else loss})
"""


def run(folder, *words, options=("-np", 2, *FORCE_SHARING, *NO_TAKEOVER)):
    (folder / "train.py").write_text(SCRIPT)
    # Other arguments would be an edit.
    done = run_script("train.py", options=list(options), cwd=folder, WORDS=" ".join(words))
    return done, json.loads((folder / "runs/latest/summary.json").read_text())


def assert_refusal(done, text):
    assert done.returncode == 4 and done.stderr.count(text) == 1 and "Traceback" not in done.stderr, done.stderr
    assert done.stderr.splitlines()[-1].startswith(f"paceline: {text}"), done.stderr


def test_a_refusal_comes_once_and_last_and_leaves_no_verdict(tmp_path):
    done, summary = run(tmp_path, "fsdp")
    assert_refusal(done, "train.py:7: Paceline does not work with FSDP")
    assert (summary["verdict"], summary["exact"]) == (None, None)


def test_a_resumed_run_keeps_its_verdict_and_ends_with_labelled_lines(tmp_path):
    done, _ = run(tmp_path, "dropout", "text")
    assert_refusal(done, "train.py:15: paceline.log() got a str")

    done, summary = run(tmp_path, options=["--resume", "latest", "-np", 1])
    assert [line.split()[1] for line in done.stderr.splitlines()[-3:]] == ["steps:", "verdict:", "model:"], done.stderr
    assert "saves its own model, use that one" in done.stderr.splitlines()[-1]
    assert summary["verdict"] == "similar" and "paceline.log" not in done.stderr, done.stderr
