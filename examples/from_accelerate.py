"""A sentence classifier, migrated from Hugging Face Accelerate to Paceline.

    python examples/from_accelerate.py
    paceline run -np 2 examples/from_accelerate.py

docs/how-to/examples.md shows the changes.
"""

import argparse

import torch
import transformers
from torch.utils.data import DataLoader

import paceline

WORDS = 200
DEVICE = "cuda" if torch.cuda.is_available() else "cpu"


def sentences(count):
    """Sentences of random words. The label says which of the words 0 and 1 comes first."""
    words = torch.randint(2, WORDS, (count, 16))
    places = torch.stack([torch.randperm(16)[:2] for _ in range(count)])
    rows = torch.arange(count)
    words[rows, places[:, 0]], words[rows, places[:, 1]] = 0, 1
    labels = (places[:, 0] > places[:, 1]).long()
    return [{"input_ids": w, "labels": label} for w, label in zip(words.to(DEVICE), labels.to(DEVICE))]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--epochs", type=int, default=3)
    parser.add_argument("--samples", type=int, default=4096)
    args = parser.parse_args()

    transformers.set_seed(1)
    config = transformers.DistilBertConfig(
        vocab_size=WORDS, max_position_embeddings=16, dim=64, hidden_dim=128, n_layers=2, n_heads=2, num_labels=2
    )
    model = transformers.DistilBertForSequenceClassification(config).to(DEVICE)
    optimizer = torch.optim.AdamW(model.parameters(), lr=1e-3)
    train = DataLoader(sentences(args.samples), batch_size=32, shuffle=True)
    test = DataLoader(sentences(1024), batch_size=256)
    steps = args.epochs * len(train)
    scheduler = transformers.get_linear_schedule_with_warmup(optimizer, steps // 10, steps)

    model, optimizer, train, scheduler = paceline.prepare(
        model, optimizer, train, scheduler, depends_on_iteration_count=False
    )

    for epoch in range(args.epochs):
        model.train()
        for batch in train:
            loss = model(**batch).loss
            loss.backward()
            optimizer.step()
            scheduler.step()
            optimizer.zero_grad()
            paceline.log({"loss": loss})
        if paceline.is_main():
            model.eval()
            with torch.no_grad():
                correct = sum((model(**batch).logits.argmax(-1) == batch["labels"]).sum().item() for batch in test)
            print(f"epoch {epoch + 1}: test accuracy {correct / 1024:.1%}", flush=True)
    if paceline.is_main():
        model.save_pretrained("from_accelerate")


if __name__ == "__main__":
    main()
