"""A recommender with two sparse embedding tables and a small dense head. It learns to predict ratings.

python examples/recommender.py
paceline run -np 2 --sync elastic_bsp examples/recommender.py ratings.tsv

Each line of the file begins with a user's number, an item's number and a rating, separated by tabs, as in
MovieLens 100K. The file may have a header. Without a file, the script makes synthetic ratings.
"""

import argparse
import pathlib

import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import paceline

WIDTH = 16
DEVICE = "cuda" if torch.cuda.is_available() else "cpu"


class Recommender(nn.Module):
    def __init__(self, user_count, item_count, mean_rating):
        super().__init__()
        # With sparse=True, a gradient has only the rows that its batch touches.
        self.users = nn.Embedding(user_count, WIDTH, sparse=True)
        self.items = nn.Embedding(item_count, WIDTH, sparse=True)
        nn.init.normal_(self.users.weight, std=0.05)
        nn.init.normal_(self.items.weight, std=0.05)
        self.head = nn.Sequential(nn.Linear(2 * WIDTH, 32), nn.ReLU(), nn.Linear(32, 1))
        self.mean_rating = mean_rating

    def forward(self, users, items):
        user, item = self.users(users.to(DEVICE)), self.items(items.to(DEVICE))
        return self.mean_rating + (user * item).sum(1) + self.head(torch.cat([user, item], 1)).squeeze(1)


def read_ratings(path):
    rows = [line.split("\t")[:3] for line in path.read_text().splitlines() if line]
    if not rows[0][0].isdigit():
        del rows[0]  # The header.
    return [torch.tensor(column) for column in zip(*((int(u), int(i), float(rating)) for u, i, rating in rows))]


def make_ratings(user_count=1000, item_count=500, count=100_000):
    """Each user and each item has four hidden factors, which determine a rating up to some noise."""
    users, items = torch.randint(user_count, (count,)), torch.randint(item_count, (count,))
    affinity = (torch.randn(user_count, 4)[users] * torch.randn(item_count, 4)[items]).sum(1) / 2
    return users, items, (3 + affinity + 0.3 * torch.randn(count)).clamp(1, 5)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("file", nargs="?", type=pathlib.Path)
    parser.add_argument("--epochs", type=int, default=3)
    args = parser.parse_args()

    torch.manual_seed(1)
    users, items, ratings = read_ratings(args.file) if args.file else make_ratings()
    held_out, train = torch.randperm(len(ratings)).tensor_split([len(ratings) // 10])
    loader = DataLoader(TensorDataset(users[train], items[train], ratings[train]), batch_size=500, shuffle=True)
    model = Recommender(int(users.max()) + 1, int(items.max()) + 1, ratings[train].mean().item()).to(DEVICE)
    of_tables = torch.optim.SparseAdam([model.users.weight, model.items.weight], lr=0.005)
    of_head = torch.optim.Adam(model.head.parameters(), lr=0.003)

    paceline.prepare(model, of_tables, of_head, loader, depends_on_iteration_count=False)

    for epoch in paceline.epochs(args.epochs):
        for user, item, rating in loader:
            model.zero_grad()
            loss = nn.functional.mse_loss(model(user, item), rating.to(DEVICE))
            loss.backward()
            of_tables.step()
            of_head.step()
            paceline.log({"loss": loss})
        if paceline.is_main():
            with torch.no_grad():
                rmse = nn.functional.mse_loss(model(users[held_out], items[held_out]).cpu(), ratings[held_out]).sqrt()
            print(f"epoch {epoch + 1}: held-out RMSE {rmse:.4f}", flush=True)
    paceline.save(model.state_dict(), "recommender.pt")


if __name__ == "__main__":
    main()
