"""An unchanged script for Lightning Fabric trains in a run what it trains alone.

Its workers apply only registered patches.
"""

import json

import pytest
from conftest import FORCE_SHARING, run_script

pytestmark = pytest.mark.full

SCRIPT = """
import copy, sys, unittest, lightning, torch
from torch.utils.data import DataLoader

data, first = torch.randn(150, 4), torch.nn.Linear(4, 4)

def train(fabric=None, prepare=None):
    torch.manual_seed(1)
    model, validation = copy.deepcopy(first), DataLoader(data, 8)
    loader = DataLoader(data, 8, sampler=torch.randperm(150).tolist())
    optimizer = torch.optim.SGD(model.parameters(), 0.05, momentum=0.5)
    if fabric:
        model, optimizer = fabric.setup(model, optimizer)
        validation, loader = fabric.setup_dataloaders(validation, loader)
    scheduler, sizes = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.97), []
    if prepare:
        prepare(model, optimizer, loader)
    for epoch in range(2):
        assert sum(map(len, validation)) == 150
        for batch in loader:
            optimizer.zero_grad()
            (fabric.backward if fabric else torch.Tensor.backward)((model(batch) - batch).square().mean())
            optimizer.step()
            scheduler.step()
            sizes.append(len(batch))
    if fabric:
        assert sum(sizes) < 300 and sys.modules["paceline"].Session.current().components.schedulers == [scheduler]
    if fabric and not prepare:
        unittest.TestCase().assertRaisesRegex(
            ValueError, "attached by itself", sys.modules["paceline"].prepare, model, optimizer, loader
        )
    return model.state_dict()

alone = train()
fabric = lightning.Fabric(accelerator="cpu", strategy="ddp", devices=2)
fabric.launch()
fabric.save("model.pt", train(fabric))
torch.testing.assert_close(torch.load("model.pt"), alone)

import paceline
torch.testing.assert_close(train(fabric, paceline.prepare), alone)
fabric.print("trained twice")

def is_ours(value):
    value = value.fget if type(value) is property else value.func if type(value).__name__ == "partial" else value
    module = value.__globals__.get("__name__") if type(value) is type(is_ours) else type(value).__module__
    return str(module).startswith("paceline.")

modules = [module for name, module in list(sys.modules.items()) if module and not name.startswith(("paceline", "__"))]
classes = {id(kind): kind for module in modules for kind in vars(module).values() if issubclass(type(kind), type)}
found = {
    id(value): name for owner in [*modules, *classes.values()] for name, value in vars(owner).items() if is_ours(value)
}
assert "backward" in found.values()
unregistered = {name for key, name in found.items() if key not in map(id, registered)}
assert not unregistered, unregistered
"""

# A worker imports the package with PyTorch, so the registry must be there before.
SPY = """
import importlib.util, os, sys
path = os.path.join(os.path.dirname(importlib.util.find_spec("paceline").origin), "_patches/__init__.py")
spec = importlib.util.spec_from_file_location("paceline._patches", path)
spec.loader.exec_module(patches := sys.modules.setdefault(spec.name, importlib.util.module_from_spec(spec)))
registered, replace = [], patches.Patch.replace
patches.Patch.replace = lambda *args: registered.append(args[-1]) or replace(*args)
"""


@pytest.mark.cold
def test_fabric_needs_no_line_and_prepare_takes_over(tmp_path):
    (tmp_path / "train.py").write_text(SPY + SCRIPT)
    done = run_script(
        tmp_path / "train.py", options=["-np", 2, *FORCE_SHARING, "--step-floor-ms", "50,70"], cwd=tmp_path
    )
    assert done.returncode == 0 and done.stdout.count("trained twice") == 1, done.stderr
    summary = json.loads((tmp_path / "runs/latest/summary.json").read_text())
    assert summary["batches"] == 76 and not summary["failures"], done.stderr
    assert [difference["kind"] for difference in summary["differences"]] == ["devices"]
    assert (tmp_path / "runs/latest/saved-folders").read_text() == f"{tmp_path}\0"
