"""The jobs and the fleets that the benchmark measures."""

from collections.abc import Sequence
from typing import NamedTuple

WAYS = {"alone": "one machine", "ddp": "DDP", "paceline": "Paceline"}


class Job(NamedTuple):
    title: str
    model: str = ""  # Name on the Hugging Face Hub.
    options: tuple[str, ...] = ()  # Options of `paceline run`.
    script: str = "trainer_jobs.py"


JOBS = {
    "lora": Job("DistilGPT-2, LoRA", "distilbert/distilgpt2"),
    "resnet": Job("ResNet-50", "microsoft/resnet-50"),
    "gpt": Job("DistilGPT-2", "distilbert/distilgpt2"),
    "sft": Job("small Llama, unequal lengths"),
    "recipe": Job("SmolLM2, TRL, unequal lengths", "HuggingFaceTB/SmolLM2-135M-Instruct"),
    "classify": Job("MiniLM, LoRA", "sentence-transformers/all-MiniLM-L6-v2"),
    "contrastive": Job(
        "MiniLM, LoRA, contrastive loss",
        "sentence-transformers/all-MiniLM-L6-v2",
        ("--sync", "elastic_bsp", "--split-batches", "off"),
    ),
    "cnn": Job("small ResNet"),
    "loop": Job("small CNN, plain loop", script="plain_loop.py"),
}


class Change(NamedTuple):
    """A host's new slowdown, from a second of the training on."""

    host: int
    second: int
    slowdown: int


class Row(NamedTuple):
    job: str
    steps: int
    # Each host's time over that of a core. The first host is the fastest, and has the main worker.
    slowdowns: tuple[int, ...]
    changes: tuple[Change, ...] = ()
    # A machine's speed drifts, so Paceline runs between the two others.
    ways: tuple[str, ...] = ("alone", "paceline", "ddp")

    def hosts(self, way: str) -> tuple[int, ...]:
        return self.slowdowns[:1] if way == "alone" else self.slowdowns

    def key(self, way: str) -> str:
        """Names a cell in results.json. Rows with the same job, steps and first host share their run alone."""
        hosts = self.hosts(way)
        changes = [f"{host}:{slowdown}@{second}" for host, second, slowdown in self.changes if host < len(hosts)]
        return " ".join([self.job, str(self.steps), ",".join(map(str, hosts)), *changes, way])


# The default rows are an unequal fleet that can gain, equal hosts, a second host that cannot help, and a batch that
# must stay whole. In the larger fleets all hosts are slow, so that two cores can carry them.
DEFAULT_ROWS = {
    # A user of DDP would leave the slow host out, but DDP cannot divide eight micro-batches among three hosts.
    "sft-four": Row("sft", 50, (3, 3, 3, 9), ways=("alone", "paceline")),
    "sft-equal": Row("sft", 60, (1, 1)),
    # The second host cannot help with exact steps: the exchange takes longer than its part saves.
    "gpt-slower": Row("gpt", 6, (1, 3)),
    # DDP would divide the batch, and change the loss.
    "contrastive-slower": Row("contrastive", 200, (1, 2), ways=("alone", "paceline")),
}
ROWS = DEFAULT_ROWS | {
    "lora-slower": Row("lora", 8, (1, 3)),
    "resnet-slower": Row("resnet", 8, (1, 3)),
    "lora-equal": Row("lora", 8, (1, 1)),
    "resnet-equal": Row("resnet", 8, (1, 1)),
    "gpt-equal": Row("gpt", 6, (1, 1)),
    "recipe-equal": Row("recipe", 24, (1, 1)),
    "recipe-slower": Row("recipe", 24, (1, 2)),
    "sft-slower": Row("sft", 100, (1, 3)),
    "loop-slower": Row("loop", 100, (1, 3)),
    "classify-four": Row("classify", 100, (3, 3, 3, 9)),
    "cnn-four": Row("cnn", 100, (3, 3, 3, 9)),
    "loop-four": Row("loop", 100, (3, 3, 3, 9)),
    # DDP cannot divide eight micro-batches among six hosts.
    "sft-six": Row(
        "sft", 100, (2, 4, 4, 10, 10, 20), (Change(host=1, second=25, slowdown=8),), ways=("alone", "paceline")
    ),
}


def runs_of(rows: Sequence[Row], ways: Sequence[str]) -> list[tuple[Row, str]]:
    """Returns one run for each cell. A shared cell comes once."""
    return list({row.key(way): (row, way) for row in rows for way in row.ways if way in ways}.values())
