"""Does quantization cost learning?

Two workers train whole batches under ElasticBSP. The main script always pulls exact weights, so a step floor makes it
the slower worker.
"""

import pathlib
import statistics
import sys

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
import live
import tasks
import torch

STEPS, SEEDS, FLOORS_MS = 400, (1, 2, 3), "50,25"
TASKS = {
    "cnn": "CNN with batch norm, SGD",
    "gpt": "small GPT with embeddings, AdamW",
    "lora": "LoRA in bfloat16, AdamW",
}


def work(name: str, seed: int) -> None:
    import paceline

    task = tasks.Task(name)
    model = task.model(seed).to(torch.bfloat16 if name == "lora" else torch.float32)
    optimizer = task.optimizer(model)
    scheduler = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: tasks.schedule(step, STEPS))
    loader = torch.utils.data.DataLoader(torch.utils.data.Subset(task.train, task.order(seed, STEPS)), task.batch)
    paceline.prepare(model, optimizer, loader, scheduler, depends_on_iteration_count=False)
    live.wait_for_all()
    for inputs, targets in loader:
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(model(inputs).float(), targets).backward()
        optimizer.step()
        scheduler.step()
    if paceline.is_main():
        live.report(loss=task.loss(model.float()))


def final_loss(name: str, compression: str, seed: int) -> float:
    options = [
        "--sync",
        "elastic_bsp",
        "--split-batches",
        "off",
        "--step-floor-ms",
        FLOORS_MS,
        "--set",
        f"sync.compression={compression}",
    ]
    (report,) = live.train([live.Run([__file__, name, seed], [live.Machine(options=options, workers=2)])])
    assert report["summary"]["compression"] == compression
    return report["loss"]


def main() -> None:
    torch.set_num_threads(1)
    tasks.pretrained()
    rows = []
    for name, title in TASKS.items():
        plain, quantized = (
            [final_loss(name, compression, seed) for seed in SEEDS] for compression in ("float32", "int4")
        )
        change = statistics.mean(quantized) / statistics.mean(plain) - 1
        rows.append(
            [title, *(", ".join(f"{loss:.4f}" for loss in losses) for losses in (plain, quantized)), f"{change:+.2%}"]
        )
        print(*rows[-1], sep=" | ", flush=True)
    print(live.table(["task", "`float32`", "`int4`", "change of the mean"], rows))


if __name__ == "__main__":
    work(sys.argv[1], int(sys.argv[2])) if sys.argv[1:] else main()
