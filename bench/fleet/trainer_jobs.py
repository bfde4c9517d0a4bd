"""One job under an unchanged Trainer: trainer_jobs.py JOB STEPS. No line is for Paceline.

Importing peft and TRL takes seconds, so only the jobs that need them import them.
"""

import sys

import samples
import torch
import transformers
from rows import JOBS
from stopwatch import HOST, Stopwatch
from torch import nn
from transformers import Trainer


def main(job: str, steps: int) -> None:
    stopwatch = Stopwatch()

    class Laps(transformers.TrainerCallback):
        def on_step_end(self, *_: object, **__: object) -> None:
            stopwatch.lap()

    transformers.set_seed(1)
    trainer = TRAINERS[job](steps)
    trainer.add_callback(Laps())
    with stopwatch.running():
        trainer.train()
    # The loss does not come from the Trainer's evaluation, because DDP and Paceline divide that.
    held_out = trainer.data_collator(list(trainer.eval_dataset))
    stopwatch.report(lambda: trainer.model.eval()(**held_out)["loss"].item())


def settings(steps: int, rate: float, batch: int, accumulation: int = 1) -> dict:
    """DDP divides the micro-batches of a step, or else its batch."""
    own_batch = batch if accumulation > 1 else HOST.part_of(batch)
    return {
        "output_dir": "trainer",
        "max_steps": steps,
        "learning_rate": rate,
        "per_device_train_batch_size": own_batch,
        "per_device_eval_batch_size": own_batch,
        "gradient_accumulation_steps": HOST.part_of(accumulation) if accumulation > 1 else 1,
        "label_names": ["labels"],
        "save_strategy": "no",
        "report_to": [],
        "disable_tqdm": True,
        "use_cpu": True,
        "ddp_backend": "gloo" if HOST.ddp_size > 1 else None,
        "ddp_find_unused_parameters": False,
    }


def routine(steps: int) -> dict:
    """Returns the settings for a warm-up, logs, two evaluations and two checkpoints."""
    return {
        "warmup_steps": steps // 10,
        "logging_steps": 10,
        "eval_strategy": "steps",
        "eval_steps": steps // 2,
        "save_strategy": "steps",
        "save_steps": steps // 2,
    }


def trainer_of(model: nn.Module, data: list[dict], held_out: int, options: dict, **more: object) -> Trainer:
    arguments = transformers.TrainingArguments(**options)
    count = (
        arguments.max_steps
        * arguments.per_device_train_batch_size
        * arguments.gradient_accumulation_steps
        * HOST.ddp_size
    )
    data = samples.shuffled(data)
    return Trainer(model, arguments, train_dataset=data[held_out:][:count], eval_dataset=data[:held_out], **more)


def image_data(count: int, size: int, channels: int) -> list[dict]:
    images, labels = samples.images(count)
    images = nn.functional.interpolate(images, size=size).expand(-1, channels, -1, -1)
    return [{"pixel_values": image, "labels": label} for image, label in zip(images, labels)]


def token_data(model: str) -> list[dict]:
    tokens = transformers.AutoTokenizer.from_pretrained(model)(
        " ".join(samples.texts("\n\n")), verbose=False
    ).input_ids
    return [{"input_ids": row, "labels": row} for row in torch.tensor(tokens).unfold(0, 64, 64)]


# ---- jobs that only train ----


def lora(steps: int) -> Trainer:
    import peft

    model = transformers.AutoModelForCausalLM.from_pretrained(JOBS["lora"].model)
    model = peft.get_peft_model(model, peft.LoraConfig(r=8, target_modules="all-linear", fan_in_fan_out=True))
    return trainer_of(model, token_data(JOBS["lora"].model), 16, settings(steps, rate=1e-3, batch=8))


def gpt(steps: int) -> Trainer:
    model = transformers.AutoModelForCausalLM.from_pretrained(JOBS["gpt"].model)
    return trainer_of(model, token_data(JOBS["gpt"].model), 16, settings(steps, rate=5e-5, batch=8))


def resnet(steps: int) -> Trainer:
    model = transformers.AutoModelForImageClassification.from_pretrained(
        JOBS["resnet"].model, num_labels=10, ignore_mismatched_sizes=True
    )
    return trainer_of(
        model, image_data(64 * steps + 256, size=64, channels=3), 256, settings(steps, rate=1e-3, batch=64)
    )


# ---- jobs that also evaluate and save ----


def sft(steps: int) -> Trainer:
    """A small Llama learns the bytes of paragraphs."""

    def collate(batch: list[dict]) -> dict:
        rows = [torch.tensor(sample["input_ids"]) for sample in batch]
        labels = nn.utils.rnn.pad_sequence(rows, batch_first=True, padding_value=-100)
        return {"input_ids": labels.clamp(min=0), "labels": labels}

    data = [{"input_ids": list(text.encode("ascii", "replace")[:256])} for text in samples.texts("\n\n")]
    config = transformers.LlamaConfig(
        vocab_size=128,
        hidden_size=160,
        intermediate_size=448,
        num_hidden_layers=3,
        num_attention_heads=4,
        use_cache=False,
    )
    options = settings(steps, rate=2e-3, batch=2, accumulation=8) | routine(steps)
    return trainer_of(transformers.LlamaForCausalLM(config), data, 16 * steps // 20, options, data_collator=collate)


def recipe(steps: int) -> Trainer:
    """A common recipe of TRL: LoRA, and micro-batches of one paragraph."""
    import datasets
    import peft
    import trl

    texts = samples.shuffled(samples.texts("\n\n"))
    options = settings(steps, rate=5e-4, batch=1, accumulation=8) | routine(steps)
    return trl.SFTTrainer(
        JOBS["recipe"].model,
        trl.SFTConfig(max_length=192, bf16=False, gradient_checkpointing=False, **options),
        train_dataset=datasets.Dataset.from_dict({"text": texts[steps:][: 8 * steps]}),
        eval_dataset=datasets.Dataset.from_dict({"text": texts[:steps]}),
        peft_config=peft.LoraConfig(task_type="CAUSAL_LM", r=16, lora_dropout=0.05),
    )


def classify(steps: int) -> Trainer:
    """Adapters of a model with dropout learn from which third of the manual a line comes."""
    import peft

    name, lines = JOBS["classify"].model, samples.texts("\n")
    tokens = transformers.AutoTokenizer.from_pretrained(name)(
        lines, max_length=16, truncation=True, padding="max_length"
    )
    data = [
        {"input_ids": ids, "attention_mask": mask, "labels": 3 * number // len(lines)}
        for number, (ids, mask) in enumerate(zip(tokens.input_ids, tokens.attention_mask))
    ]
    model = transformers.AutoModelForSequenceClassification.from_pretrained(name, num_labels=3)
    model = peft.get_peft_model(model, peft.LoraConfig(task_type="SEQ_CLS", r=16))
    return trainer_of(model, data, 32 * steps // 20, settings(steps, rate=2e-3, batch=32) | routine(steps))


class Pairs(nn.Module):
    """Matches the two halves of each text.

    The other texts of the batch are the negatives, so the batch cannot be divided.
    """

    def __init__(self, encoder: nn.Module) -> None:
        super().__init__()
        self.encoder = encoder

    def forward(self, labels: torch.Tensor) -> dict:
        halves = self.encoder(input_ids=torch.cat(labels.chunk(2, dim=1))).last_hidden_state.mean(1)
        first, second = nn.functional.normalize(halves).chunk(2)
        return {"loss": nn.functional.cross_entropy(20 * first @ second.T, torch.arange(len(first)))}


def contrastive(steps: int) -> Trainer:
    import peft

    name = JOBS["contrastive"].model
    data = [{"labels": text} for row in token_data(name) for text in row["input_ids"].chunk(2)]
    encoder = peft.get_peft_model(transformers.AutoModel.from_pretrained(name), peft.LoraConfig(r=16))
    return trainer_of(Pairs(encoder), data, 256, settings(steps, rate=1e-3, batch=16) | routine(steps))


def cnn(steps: int) -> Trainer:
    """A small ResNet has batch norm, and SGD with momentum."""
    config = transformers.ResNetConfig(
        num_channels=1, hidden_sizes=[64, 128], depths=[3, 2], layer_type="basic", num_labels=10
    )
    model = transformers.ResNetForImageClassification(config)
    options = settings(steps, rate=0.1, batch=128) | routine(steps)
    optimizer = torch.optim.SGD(model.parameters(), options["learning_rate"], momentum=0.9, weight_decay=5e-4)
    held_out = 128 * steps // 20
    return trainer_of(
        model, image_data(128 * steps + held_out, size=28, channels=1), held_out, options, optimizers=(optimizer, None)
    )


TRAINERS = {job.__name__: job for job in (lora, gpt, resnet, sft, recipe, classify, contrastive, cnn)}

if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
