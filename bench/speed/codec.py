"""Does the low-rank codec cost learning? This writes the table of docs/explanation/codec.md.

Two live workers train under `--code frc:s=0`. They send the same messages as two pairs under `frc:s=1`, with half
the computation. The fine-tuning downloads a model of 90 MB from Hugging Face.
"""

import pathlib
import statistics
import sys
from pydoc_data.topics import topics

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
import live
import tasks
import torch
from torch import Tensor, nn
from torch.nn import functional
from torch.utils.data import DataLoader, Subset, TensorDataset

SEEDS, WORKERS = (1, 2, 3), 2
PRETRAINED = "sentence-transformers/all-MiniLM-L6-v2"
TOPICS = 8  # Classes of the fine-tuning.


def convolution(inputs: int, outputs: int, size: int, stride: int) -> nn.Module:
    return nn.Sequential(nn.Conv2d(inputs, outputs, size, stride, size // 2, bias=False), nn.BatchNorm2d(outputs))


class Residual(nn.Module):
    def __init__(self, inputs: int, outputs: int) -> None:
        super().__init__()
        self.main = nn.Sequential(convolution(inputs, outputs, 3, 2), nn.ReLU(), convolution(outputs, outputs, 3, 1))
        self.shortcut = convolution(inputs, outputs, 1, 2)

    def forward(self, x: Tensor) -> Tensor:
        return functional.relu(self.main(x) + self.shortcut(x))


class Classifier(nn.Module):
    """The first two layers of a pretrained encoder, with frozen embeddings and a new head."""

    def __init__(self) -> None:
        import transformers

        super().__init__()
        self.encoder = transformers.AutoModel.from_pretrained(PRETRAINED, num_hidden_layers=2, add_pooling_layer=False)
        self.encoder.embeddings.requires_grad_(False)
        self.head = nn.Linear(self.encoder.config.hidden_size, TOPICS)

    def forward(self, x: Tensor) -> Tensor:
        return self.head(self.encoder(x).last_hidden_state.mean(1))


class Transformer(tasks.Task):
    title, steps = "Transformer, AdamW", 300

    def __init__(self) -> None:
        self.name, self.rate, self.batch = "gpt", 4e-3, 18
        self.train, self.test = tasks.text(backwards=False)

    def model(self, seed: int) -> nn.Module:
        torch.manual_seed(seed)
        return tasks.Gpt(width=128)


class ResNet(tasks.Task):
    title, steps = "ResNet, SGD", 300

    def __init__(self) -> None:
        self.name, self.rate, self.batch = "cnn", 0.05, 48
        self.train, self.test = tasks.fashion()

    def model(self, seed: int) -> nn.Module:
        torch.manual_seed(seed)
        blocks = (convolution(1, 16, 3, 2), nn.ReLU(), Residual(16, 48), Residual(48, 96))
        return nn.Sequential(*blocks, nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(96, 10))


class FineTuning(tasks.Task):
    """Finds the chapter of Python's language reference from which 16 tokens come."""

    title, steps = "fine-tuning of MiniLM, AdamW", 60

    def __init__(self) -> None:
        import transformers

        self.name, self.rate, self.batch = "encoder", 3e-4, 18
        tokenizer = transformers.AutoTokenizer.from_pretrained(PRETRAINED)
        chapters = sorted(topics.values(), key=len)[-TOPICS:]
        windows = [torch.tensor(tokenizer(text, verbose=False).input_ids).unfold(0, 16, 16)[:250] for text in chapters]
        inputs = torch.cat(windows)
        labels = torch.cat([torch.full([len(rows)], label) for label, rows in enumerate(windows)])
        is_test = torch.arange(len(inputs)) % 4 == 0
        self.train, self.test = TensorDataset(inputs[~is_test], labels[~is_test]), (inputs[is_test], labels[is_test])

    def model(self, seed: int) -> nn.Module:
        torch.manual_seed(seed)
        return Classifier()


TASKS = {"transformer": Transformer, "resnet": ResNet, "fine_tuning": FineTuning}


def work(name: str, seed: int) -> None:
    import paceline

    task = TASKS[name]()
    model = task.model(seed)
    optimizer = task.optimizer(model)
    scheduler = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: tasks.schedule(step, task.steps))
    loader = DataLoader(Subset(task.train, task.order(seed, task.steps)), task.batch)
    paceline.prepare(model, optimizer, loader, scheduler, depends_on_iteration_count=False)
    live.wait_for_all()
    for inputs, targets in loader:
        optimizer.zero_grad()
        functional.cross_entropy(model(inputs), targets).backward()
        optimizer.step()
        scheduler.step()
    if paceline.is_main():
        trained = sum(parameter.numel() for parameter in model.parameters() if parameter.requires_grad)
        live.report(loss=task.loss(model), model_bytes=4 * trained)


def train(name: str, compression: str, seed: int) -> tuple[float, int]:
    """Returns the held-out loss, and the bytes of all pushes and pulls.

    The main script also gets the exact weights in each step, in case it saves them. That copy crosses no network on
    the servers' host, so it does not count.
    """
    machine = live.Machine(options=["--code", "frc:s=0", "--compression", compression], workers=WORKERS)
    (report,) = live.train([live.Run([__file__, name, seed], [machine])])
    moved = report["summary"]["bytes"]
    copies = 0 if compression == "float32" else TASKS[name].steps * report["model_bytes"]
    return report["loss"], moved["pushed"] + moved["pulled"] - copies


def rows_of(name: str) -> list[list[str]]:
    compressions = ["float32", "lowrank:4", *["lowrank:0"] * (name == "transformer")]
    runs = {compression: [train(name, compression, seed) for seed in SEEDS] for compression in compressions}
    plain_losses, plain_bytes = zip(*runs["float32"])
    rows = []
    for compression, results in runs.items():
        losses, moved = zip(*results)
        rows.append(
            [
                f"{TASKS[name].title}, {TASKS[name].steps} steps",
                f"`{compression}`",
                ", ".join(f"{loss:.4f}" for loss in losses),
                f"{statistics.mean(losses) / statistics.mean(plain_losses) - 1:+.1%}",
                f"1/{sum(plain_bytes) / sum(moved):.1f}",
            ]
        )
        print(*rows[-1], sep=" | ", flush=True)
    return rows


def main() -> None:
    head = ["task", "compression", "held-out losses", "change of the mean", "bytes"]
    rows = [row for name in TASKS for row in rows_of(name)]
    live.publish("docs/explanation/codec.md", "losses", live.table(head, rows))


if __name__ == "__main__":
    work(sys.argv[1], int(sys.argv[2])) if sys.argv[1:] else main()
