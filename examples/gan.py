"""A generative adversarial network, with two models and two optimizers. It learns to generate points on a circle.

python examples/gan.py
paceline run -np 2 examples/gan.py
"""

import argparse
import math

import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import paceline

DEVICE = "cuda" if torch.cuda.is_available() else "cpu"


def network(inputs, outputs):
    return nn.Sequential(nn.Linear(inputs, 64), nn.ReLU(), nn.Linear(64, 64), nn.ReLU(), nn.Linear(64, outputs))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--epochs", type=int, default=20)
    args = parser.parse_args()

    torch.manual_seed(1)
    angles = 2 * math.pi * torch.rand(6400)
    loader = DataLoader(TensorDataset(torch.stack([angles.cos(), angles.sin()], 1)), batch_size=64, shuffle=True)
    generator, critic = network(8, 2).to(DEVICE), network(2, 1).to(DEVICE)
    of_generator = torch.optim.Adam(generator.parameters(), lr=1e-3, betas=(0.5, 0.999))
    of_critic = torch.optim.Adam(critic.parameters(), lr=1e-3, betas=(0.5, 0.999))

    paceline.prepare(generator, critic, of_generator, of_critic, loader, depends_on_iteration_count=False)

    judge = nn.functional.binary_cross_entropy_with_logits
    for epoch in range(args.epochs):
        for (points,) in loader:
            real = points.to(DEVICE)
            drawn = generator(torch.randn(len(real), 8, device=DEVICE))
            yes, no = real.new_ones(len(real), 1), real.new_zeros(len(real), 1)
            of_critic.zero_grad()
            critic_loss = judge(critic(real), yes) + judge(critic(drawn.detach()), no)
            critic_loss.backward()
            of_critic.step()
            of_generator.zero_grad()
            loss = judge(critic(drawn), yes)
            loss.backward()
            of_generator.step()
            paceline.log({"loss": loss, "critic_loss": critic_loss})
        with torch.no_grad():
            radius = generator(torch.randn(1000, 8, device=DEVICE)).norm(dim=1)
        print(f"epoch {epoch + 1}: points at {radius.mean():.2f} from the centre, +- {radius.std():.2f}", flush=True)
    paceline.save(generator.state_dict(), "gan.pt")


if __name__ == "__main__":
    main()
