"""Trainings under Trainer, Lightning and Accelerate, which choose the GPU themselves: `frameworks.py NAME`."""

import functools
import sys

import torch
from common import (
    BATCH,
    DEVICE,
    WIDTH,
    WORDS,
    LanguageModel,
    cross_entropy,
    save_result,
    sentences,
    transformer,
    weights_of,
)
from torch.utils.data import DataLoader

HELD_OUT = 64  # Samples of a validation.
HAS_FLOAT16 = DEVICE == "cuda"  # The frameworks refuse float16 on a CPU.


def next_token_loss(model, tokens):
    return cross_entropy(model(tokens[:, :-1]), tokens[:, 1:])


def with_trainer(has_lora=False, **options):
    import transformers

    config = transformers.LlamaConfig(
        vocab_size=WORDS,
        hidden_size=WIDTH,
        intermediate_size=2 * WIDTH,
        num_hidden_layers=2,
        num_attention_heads=4,
        tie_word_embeddings=True,
    )
    model = transformers.LlamaForCausalLM(config)
    if has_lora:
        import peft

        adapters = peft.LoraConfig(r=8, target_modules="all-linear", task_type="CAUSAL_LM")
        model = peft.get_peft_model(model.bfloat16(), adapters)
    rows, first_weights = [{"input_ids": row, "labels": row} for row in sentences()], weights_of(model)
    arguments = transformers.TrainingArguments(
        "out",
        use_cpu=DEVICE == "cpu",
        per_device_train_batch_size=BATCH // 2,
        per_device_eval_batch_size=BATCH // 2,
        gradient_accumulation_steps=2,
        num_train_epochs=1,
        learning_rate=1e-3,
        adam_epsilon=1e-5,
        eval_strategy="steps",
        eval_steps=12,
        save_steps=12,
        load_best_model_at_end=True,
        logging_steps=6,
        report_to=[],
        disable_tqdm=True,
        dataloader_num_workers=1,
        **options,
    )
    trainer = transformers.Trainer(model, arguments, train_dataset=rows, eval_dataset=rows[:HELD_OUT])
    trainer.train()
    trainer.evaluate()
    save_result(weights_of(model) - first_weights)


def with_lightning(precision):
    import lightning

    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.network = LanguageModel(transformer())

        def training_step(self, tokens, _number):
            return next_token_loss(self.network, tokens)

        def validation_step(self, tokens, _number):
            self.log("held_out_loss", next_token_loss(self.network, tokens))

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), lr=0.05, momentum=0.9)

    model, tokens = Module(), sentences()
    first_weights = weights_of(model)
    trainer = lightning.Trainer(
        accelerator=DEVICE,
        max_epochs=2,
        precision=precision,
        gradient_clip_val=2.0,
        enable_progress_bar=False,
        enable_model_summary=False,
        logger=False,
    )
    trainer.fit(model, DataLoader(tokens[: len(tokens) // 2], BATCH), DataLoader(tokens[:HELD_OUT], BATCH))
    save_result(weights_of(model) - first_weights)


def with_accelerate(precision):
    import accelerate

    accelerator = accelerate.Accelerator(cpu=DEVICE == "cpu", mixed_precision=precision, gradient_accumulation_steps=2)
    model = LanguageModel(transformer())
    first_weights = weights_of(model)
    optimizer = torch.optim.SGD(model.parameters(), lr=0.05, momentum=0.9)
    model, optimizer, loader = accelerator.prepare(model, optimizer, DataLoader(sentences(), BATCH // 2))
    for tokens in loader:
        with accelerator.accumulate(model):
            accelerator.backward(next_token_loss(model, tokens))
            if accelerator.sync_gradients:
                accelerator.clip_grad_norm_(model.parameters(), 2.0)
            optimizer.step()
            optimizer.zero_grad()
    save_result(weights_of(model) - first_weights)


TRAININGS = {
    "trainer_bf16": functools.partial(with_trainer, bf16=True),
    "trainer_fp16": functools.partial(with_trainer, fp16=HAS_FLOAT16),
    "trainer_lora": functools.partial(with_trainer, has_lora=True, bf16=True, gradient_checkpointing=True),
    "trainer_compile": functools.partial(with_trainer, bf16=True, torch_compile=True),
    "lightning_fp16": functools.partial(with_lightning, "16-mixed" if HAS_FLOAT16 else "32-true"),
    "lightning_bf16": functools.partial(with_lightning, "bf16-mixed"),
    "accelerate_fp16": functools.partial(with_accelerate, "fp16" if HAS_FLOAT16 else "no"),
}

if __name__ == "__main__":
    torch.manual_seed(0)
    TRAININGS[sys.argv[1]]()
