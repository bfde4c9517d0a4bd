import json

import paceline
import torch

torch.manual_seed(0)
x = (torch.arange(192.0) * 37 % 17).reshape(64, 3) / 8 - 1
data = torch.utils.data.TensorDataset(torch.arange(64), x, x.prod(1, keepdim=True))
loader = torch.utils.data.DataLoader(data, batch_size=8, shuffle=True)
model = torch.nn.Sequential(torch.nn.Linear(3, 2), torch.nn.Tanh(), torch.nn.Linear(2, 1))
optimizer = torch.optim.AdamW(model.parameters(), lr=0.03)
scheduler = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, 40)
scaler = torch.amp.GradScaler("cpu", init_scale=4, growth_interval=7)
average = torch.optim.swa_utils.AveragedModel(model)
paceline.prepare(model, optimizer, loader, scheduler, scaler, depends_on_iteration_count=False)
paceline.register_average(average)


@torch.no_grad()
def look():
    states = optimizer.state_dict()["state"].values()
    return {
        "step": paceline.steps(),
        "rate": scheduler.get_last_lr()[0],
        "scale": scaler.get_scale(),
        "optimizer": [{key: value.flatten().tolist() for key, value in state.items()} for state in states],
        "prediction": model(x[:3]).flatten().tolist(),
        "averaged_steps": int(average.n_averaged),
        "averaged_prediction": average(x[:3]).flatten().tolist(),
    }


seen = {}
for epoch in paceline.epochs(4):
    for rows, inputs, targets in loader:
        optimizer.zero_grad()
        scaler.scale(torch.nn.functional.mse_loss(model(inputs), targets)).backward()
        scaler.step(optimizer)
        scaler.update()
        scheduler.step()
        average.update_parameters(model)
        if not seen:
            seen["first"] = look() | {"epoch": epoch, "rows": rows.tolist()}
if paceline.is_main():
    with open("seen.json", "w") as file:
        json.dump(seen | {"last": look()}, file)
