"""Prints 100,000 synthetic impressions: 1 for a click or else 0, and then the features."""

import math
import random

random.seed(1)
USERS, ADS, SITES = 1000, 200, 20
tastes, topics = ([[random.gauss(0, 1) for _ in range(2)] for _ in range(count)] for count in (USERS, ADS))
appeals = [random.gauss(-1, 1) for _ in range(SITES)]
for _ in range(100_000):
    user, ad, site = random.randrange(USERS), random.randrange(ADS), random.randrange(SITES)
    score = appeals[site] + sum(taste * topic for taste, topic in zip(tastes[user], topics[ad]))
    is_click = random.random() < 1 / (1 + math.exp(-score))
    print(int(is_click), f"user={user}", f"ad={ad}", f"site={site}")
