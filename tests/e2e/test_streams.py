"""A live run trains each sample of a stream once, although it does not know where an epoch ends."""

import collections

import pytest
from conftest import NO_TAKEOVER, run_script

SCRIPT = """
import random, sys
import torch
import paceline

class Numbers(torch.utils.data.IterableDataset):
    def __iter__(self):
        numbers = random.sample(range(1000 * self.epoch, 1000 * self.epoch + LENGTHS[self.epoch]), LENGTHS[self.epoch])
        return iter(torch.tensor(numbers).split(8) if case == "ready-made" else numbers)

LENGTHS = [203, 160, 181]
rank, case = paceline.rank(), sys.argv[1]
model, loader = (
    torch.nn.Linear(1, 1),
    torch.utils.data.DataLoader(Numbers(), batch_size=None if case == "ready-made" else 8),
)
optimizer = torch.optim.SGD(model.parameters(), lr=0.01)
paceline.prepare(model, optimizer, loader)
session = paceline.Session.current()
for epoch in paceline.epochs(3):
    loader.dataset.epoch = epoch
    for batch in loader:
        model(batch[:, None].float().sin()).square().mean().backward()
        optimizer.step()
        optimizer.zero_grad()
        if session.window.parts and not session.step.is_aborted:
            with open("seen", "a") as file:
                file.write("".join(f"{sample}\\n" for sample in batch.tolist()))
    paceline.save(epoch, "epoch.pt")
    if not session.cursor.is_behind and torch.load("epoch.pt") < epoch:
        print("an old file")
if rank == 0:
    print("steps", paceline.steps())
"""


@pytest.mark.full
@pytest.mark.parametrize(
    "options, case",
    [
        # The others would train a late worker's unmerged samples again, and its script has counted them already.
        (["--split-batches", "on", "--merge", *NO_TAKEOVER], "samples"),
        (["--split-batches", "on", *NO_TAKEOVER], "ready-made"),
        (["--sync", "bsp"], "samples"),
    ],
)
def test_each_sample_of_a_stream_is_trained_once(tmp_path, options, case):
    (tmp_path / "train.py").write_text(SCRIPT)
    done = run_script("train.py", case, options=["-np", 2, *options], cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    assert "steps 69" in done.stdout and "an old file" not in done.stdout + done.stderr
    seen = collections.Counter(map(int, (tmp_path / "seen").read_text().split()))
    assert seen == dict.fromkeys([*range(203), *range(1000, 1160), *range(2000, 2181)], 1)
