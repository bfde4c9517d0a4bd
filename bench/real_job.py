"""One job of bench/real_jobs.py, under an unchanged Trainer: python real_job.py JOB STEPS [TEXT]. No line is for Paceline.

With DDP=1 and torchrun's variables, each of two processes takes half the batch, and DDP makes the same steps over Gloo.
"""

import ctypes
import gzip
import itertools
import os
import pathlib
import sys
import time
from pydoc_data.topics import topics

import live
import torch
import transformers
from torch import nn

IMAGES = pathlib.Path("/usr/share/datasets/fashion-mnist")  # From the package dataset-fashion-mnist.
GPT, RESNET = "distilbert/distilgpt2", "microsoft/resnet-50"
# The batch size, the learning rate, and the number of held-out samples.
SETTINGS = {"lora": (8, 1e-3, 16), "gpt": (8, 5e-5, 16), "resnet": (64, 1e-3, 256), "vgg": (32, 3e-3, 64)}
M_TRIM_THRESHOLD, M_MMAP_MAX = -1, -4


class Vgg(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        layers, channels = [], 3
        for width, depth in ((64, 2), (128, 2), (256, 3), (512, 3), (512, 3)):
            for _ in range(depth):
                layers += [nn.Conv2d(channels, width, 3, padding=1), nn.ReLU()]
                nn.init.kaiming_normal_(layers[-2].weight)
                channels = width
            layers.append(nn.MaxPool2d(2))
        dense = [nn.Linear(25088, 4096), nn.ReLU(), nn.Linear(4096, 4096), nn.ReLU(), nn.Linear(4096, 10)]
        self.body = nn.Sequential(*layers, nn.AdaptiveAvgPool2d(7), nn.Flatten(), *dense)

    def forward(self, pixel_values: torch.Tensor, labels: torch.Tensor) -> dict:
        return {"loss": nn.functional.cross_entropy(self.body(pixel_values), labels)}


def image_rows() -> list[dict]:
    def read(name: str, header: int) -> torch.Tensor:
        data = gzip.decompress((IMAGES / f"t10k-{name}-ubyte.gz").read_bytes())
        return torch.frombuffer(bytearray(data[header:]), dtype=torch.uint8)

    images = nn.functional.interpolate(read("images-idx3", 16).view(-1, 1, 28, 28) / 128 - 1, size=64).expand(-1, 3, -1, -1)
    return [{"pixel_values": image, "labels": label} for image, label in zip(images, read("labels-idx1", 8).long())]


def text_rows(path: str) -> list[dict]:
    text = pathlib.Path(path).read_text() if path else " ".join(" ".join(topics.values()).split())
    tokens = transformers.AutoTokenizer.from_pretrained(GPT)(text[:400_000], verbose=False).input_ids
    rows = torch.tensor(tokens).unfold(0, 64, 64)
    return [{"input_ids": row, "labels": row} for row in rows[torch.randperm(len(rows))]]


def model_of(job: str) -> nn.Module:
    if job == "vgg":
        return Vgg()
    if job == "resnet":
        return transformers.AutoModelForImageClassification.from_pretrained(RESNET, num_labels=10, ignore_mismatched_sizes=True)
    model = transformers.AutoModelForCausalLM.from_pretrained(GPT)
    if job == "gpt":
        return model
    import peft

    return peft.get_peft_model(model, peft.LoraConfig(r=8, target_modules="all-linear", fan_in_fan_out=True))


def main(job: str, steps: int, text: str = "") -> None:
    times = []

    class Stopwatch(transformers.TrainerCallback):
        def on_step_end(self, *_: object, **__: object) -> None:
            times.append(time.perf_counter())

    # The allocator keeps freed memory, as that of a GPU does. Fresh pages make timings noisy.
    ctypes.CDLL(None).mallopt(M_TRIM_THRESHOLD, 2**31 - 1)
    ctypes.CDLL(None).mallopt(M_MMAP_MAX, 0)
    torch.set_num_threads(1)
    transformers.set_seed(1)
    rows = image_rows() if job in ("resnet", "vgg") else text_rows(text)
    model = model_of(job)
    batch, rate, held_out = SETTINGS[job]
    options = {"per_device_train_batch_size": batch}
    if job == "vgg":
        options |= {"optim": "sgd", "max_grad_norm": 0}
    if "DDP" in os.environ:
        options |= {"per_device_train_batch_size": batch // 2, "ddp_backend": "gloo", "ddp_find_unused_parameters": False}
    quiet = {"save_strategy": "no", "logging_strategy": "no", "report_to": [], "disable_tqdm": True}
    arguments = transformers.TrainingArguments("trainer", max_steps=steps, learning_rate=rate, use_cpu=True, **quiet, **options)
    trainer = transformers.Trainer(model, arguments, train_dataset=rows[held_out:][: batch * steps], callbacks=[Stopwatch()])
    live.wait_for_all()
    times.append(time.perf_counter())
    trainer.train()
    seconds = time.perf_counter() - times[0]
    with torch.no_grad():
        loss = model.eval()(**torch.utils.data.default_collate(rows[:held_out]))["loss"].item()
    live.report(train=seconds, loss=loss, each=[round(end - begin, 3) for begin, end in itertools.pairwise(times)])


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), *sys.argv[3:])
