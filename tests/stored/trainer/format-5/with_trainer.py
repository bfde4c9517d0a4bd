import json

import paceline
import torch
import transformers


class Model(torch.nn.Linear):
    def forward(self, inputs, labels):
        return {"loss": torch.nn.functional.mse_loss(super().forward(inputs), labels)}


torch.manual_seed(0)
x = (torch.arange(192.0) * 37 % 17).reshape(64, 3) / 8 - 1
data = [{"inputs": row, "labels": row.sum(0, keepdim=True)} for row in x]
model = Model(3, 1)
args = transformers.TrainingArguments(
    "out",
    num_train_epochs=4,
    learning_rate=0.03,
    logging_steps=4,
    eval_strategy="epoch",
    save_strategy="no",
    metric_for_best_model="loss",
    report_to="none",
    use_cpu=True,
)
trainer = transformers.Trainer(model, args, train_dataset=data, eval_dataset=data[:8])
trainer.train()
if paceline.is_main():
    states = trainer.optimizer.state_dict()["state"].values()
    seen = {
        "step": trainer.state.global_step,
        "evaluations": [log["eval_loss"] for log in trainer.state.log_history if "eval_loss" in log],
        "optimizer": [{key: value.flatten().tolist() for key, value in state.items()} for state in states],
        "prediction": torch.nn.functional.linear(x[:3], model.weight, model.bias).flatten().tolist(),
    }
    with open("seen.json", "w") as file:
        json.dump(seen, file)
