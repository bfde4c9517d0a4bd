import json

import paceline
import torch

torch.manual_seed(0)
rows = torch.arange(64)
data = torch.utils.data.TensorDataset(rows, rows * 7 % 12, (rows * 37 % 17).unsqueeze(1) / 8 - 1)
loader = torch.utils.data.DataLoader(data, batch_size=8, shuffle=True)
model = torch.nn.Sequential(torch.nn.Embedding(12, 2, sparse=True), torch.nn.Linear(2, 1))
optimizer = torch.optim.Adagrad(model.parameters(), lr=0.1)
scheduler = torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.95)
average = torch.optim.swa_utils.AveragedModel(model)
paceline.prepare(model, optimizer, loader, scheduler, depends_on_iteration_count=False)
paceline.register_average(average)


@torch.no_grad()
def look():
    states = optimizer.state_dict()["state"].values()
    return {
        "step": paceline.steps(),
        "rate": scheduler.get_last_lr()[0],
        "optimizer": [{key: value.flatten().tolist() for key, value in state.items()} for state in states],
        "prediction": model(torch.arange(3)).flatten().tolist(),
        "averaged_steps": int(average.n_averaged),
        "averaged_prediction": average(torch.arange(3)).flatten().tolist(),
    }


seen = {}
for epoch in paceline.epochs(4):
    for rows, items, targets in loader:
        optimizer.zero_grad()
        torch.nn.functional.mse_loss(model(items), targets).backward()
        optimizer.step()
        scheduler.step()
        average.update_parameters(model)
        if not seen:
            seen["first"] = look() | {"epoch": epoch, "rows": rows.tolist()}
if paceline.is_main():
    with open("seen.json", "w") as file:
        json.dump(seen | {"last": look()}, file)
