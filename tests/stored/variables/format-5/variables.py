import json
import math

import paceline
import torch

torch.manual_seed(0)
x = (torch.arange(192.0) * 37 % 17).reshape(64, 3) / 8 - 1
loader = torch.utils.data.DataLoader(x, batch_size=8)
model = torch.nn.Linear(3, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.5)
state = paceline.state(step=0, best=math.inf, history=[], note="", total=torch.zeros(2))
first = {"step": state.step, "history": list(state.history), "note": state.note, "total": state.total.tolist()}
paceline.prepare(model, optimizer, loader)


def loss_of(rows):
    return (model(rows) - rows.sum(1, keepdim=True)).square().mean()


for epoch in paceline.epochs(4):
    for rows in loader:
        optimizer.param_groups[0]["lr"] = 0.02 * (1 - state.step / 32)
        optimizer.zero_grad()
        loss_of(rows).backward()
        optimizer.step()
        state.step += 1
        state.total += 1
    state.history.append({"epoch": epoch, "loss": loss_of(x).item()})
    state.best, state.note = min(state.best, state.history[-1]["loss"]), f"epoch {epoch}"
if paceline.is_main():
    with open("seen.json", "w") as file:
        json.dump({"first": first, "last": vars(state) | {"total": state.total.tolist()}}, file)
