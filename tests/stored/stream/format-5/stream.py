import json

import paceline
import torch


class Stream(torch.utils.data.IterableDataset):
    def __iter__(self):
        for row in range(64):
            yield row, torch.tensor([row * 37 % 17 / 8 - 1]), torch.tensor([row % 3 / 2])


torch.manual_seed(0)
loader = torch.utils.data.DataLoader(Stream(), batch_size=8)
model = torch.nn.Linear(1, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.01, momentum=0.9)
paceline.prepare(model, optimizer, loader, depends_on_iteration_count=False)


@torch.no_grad()
def look():
    return {
        "step": paceline.steps(),
        "optimizer": [state["momentum_buffer"].item() for state in optimizer.state_dict()["state"].values()],
        "prediction": model(torch.ones(1)).item(),
    }


seen = {}
for epoch in paceline.epochs(4):
    for rows, inputs, targets in loader:
        optimizer.zero_grad()
        torch.nn.functional.mse_loss(model(inputs), targets).backward()
        optimizer.step()
        if not seen and paceline.steps():  # A resumed loop may begin with a dummy batch.
            seen["first"] = look() | {"epoch": epoch, "rows": rows.tolist()}
if paceline.is_main():
    with open("seen.json", "w") as file:
        json.dump(seen | {"last": look()}, file)
