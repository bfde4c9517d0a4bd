"""Says what the trial trains: the clusters, the policies and the data sets."""

from typing import Any, NamedTuple

BATCH = 128  # Samples of one worker's step, as in recipe.toml.
PAPER_RATE = 0.001
CLAIMED_SPEEDUP = 1.77
CLAIMED_GAIN = 12.6  # points
ELASTIC = "elastic_bsp:15"
DYNAMIC = "dssp:3-15"
FIXED_LEAD = "dssp:15-15"  # An SSP that counts the lead as DYNAMIC does.
RINGMASTER = "ringmaster:8"  # On these clusters the default threshold drops nothing, and so equals ASP.


class Cluster(NamedTuple):
    name: str
    description: str
    steps: tuple[tuple[float, ...], ...]  # Each worker's repeating step times, in seconds for BATCH samples.
    jitter: float = 0.05
    bandwidth: float | None = None  # bytes per second

    def spec(self) -> dict[str, Any]:
        """Returns the content of a cluster file."""
        workers = [{"step": {"distribution": "trace", "steps": trace}, "jitter": self.jitter} for trace in self.steps]
        return {"workers": workers, "servers": 1, "network": {"bandwidth": self.bandwidth}}


def constant(name: str, *steps: float) -> Cluster:
    return Cluster(name, f"steps of {', '.join(map(str, steps))} s", tuple((step,) for step in steps))


def slow_turn(worker: int) -> tuple[float, ...]:
    return tuple(3 if step // 5 == worker else 1 for step in range(20))


ONE_SLOW = constant("one slow worker", 1, 1, 1, 3)
GRADED = constant("graded workers", 1, 1.5, 2.3, 4)
EQUAL = constant("equal workers", 1, 1, 1, 1)
LIMITED_LINK = Cluster("limited link", "four equal workers, 10 Mbit/s for each machine", EQUAL.steps, bandwidth=1.25e6)
TWO_GPUS = constant("two heterogeneous workers", 1, 1.9)
# With more jitter, the published DSSP sooner or later stops its fast worker until the whole lead is gone.
STEADY_GPUS = constant("two heterogeneous, steady workers", 1, 1.9)._replace(jitter=0.01)
IN_TURNS = Cluster(
    "workers slow in turns", "four workers, each with 5 steps of 3 s and 15 of 1 s", tuple(map(slow_turn, range(4)))
)


class Recipe(NamedTuple):
    suffix: str  # Text after the policy's name.
    settings: tuple[str, ...] = ()
    first_rate_factor: float = 1  # Factor on the learning rate at which the search begins.


DEFAULT = Recipe("")
# In the papers, each update has the full learning rate, and nothing corrects a stale gradient.
# BSP is the same under both rules.
PUBLISHED = Recipe(" as published", ("optimizer.lr_scale=per_update", "optimizer.momentum_scale=none"), 1 / 16)
COSINE = Recipe(" with cosine", ("optimizer.schedule.name=cosine", "optimizer.schedule.warmup=0.05"))


class TimeLimit(NamedTuple):
    """A share of the time in which `policy` trains the task's epochs."""

    policy: str
    share: float = 1


class Setup(NamedTuple):
    """All that defines a training, except the data and the seed."""

    cluster: Cluster
    policy: str
    recipe: Recipe = DEFAULT
    rate: float | None = None  # None for the best learning rate.
    limit: TimeLimit | None = None  # None for the task's epochs.

    def name(self) -> str:
        return self.policy + self.recipe.suffix + (" in limited time" if self.limit else "")


class Contest(NamedTuple):
    name: str
    ours: Setup
    rival: Setup


def against_bsp(cluster: Cluster, recipe: Recipe) -> Contest:
    return Contest(cluster.name, Setup(cluster, ELASTIC, recipe), Setup(cluster, "bsp"))


def against_ssp(cluster: Cluster, policy: str, recipe: Recipe) -> Contest:
    return Contest(cluster.name, Setup(cluster, policy, recipe), Setup(cluster, "ssp:15", recipe))


def rivals(cluster: Cluster) -> list[Setup]:
    lockstep = Setup(cluster, "lockstep:force_sharing=true")
    return [Setup(cluster, "asp"), Setup(cluster, RINGMASTER), Setup(cluster, "backup:1"), lockstep]


DYNAMIC_PUBLISHED = [
    against_ssp(cluster, "dssp_literal:3-15", PUBLISHED) for cluster in (TWO_GPUS, STEADY_GPUS, IN_TURNS)
]
DYNAMIC_DEFAULT = [against_ssp(cluster, DYNAMIC, DEFAULT) for cluster in (TWO_GPUS, IN_TURNS)]
ELASTIC_PUBLISHED = [against_bsp(cluster, PUBLISHED) for cluster in (ONE_SLOW, GRADED, LIMITED_LINK, EQUAL)]
ELASTIC_DEFAULT = [against_bsp(cluster, DEFAULT) for cluster in (ONE_SLOW, GRADED, LIMITED_LINK, EQUAL)]
UNTUNED = Contest(
    ONE_SLOW.name, Setup(ONE_SLOW, ELASTIC, PUBLISHED, rate=PAPER_RATE), Setup(ONE_SLOW, "bsp", rate=PAPER_RATE)
)
CLAIMED_TIME = TimeLimit("bsp", 1 / CLAIMED_SPEEDUP)
LESS_TIME = Contest(
    ONE_SLOW.name, Setup(ONE_SLOW, ELASTIC, COSINE, limit=CLAIMED_TIME), Setup(ONE_SLOW, "bsp", COSINE)
)
EQUAL_TIME = [
    Contest(schedule, Setup(ONE_SLOW, ELASTIC), Setup(ONE_SLOW, "bsp", recipe, limit=TimeLimit(ELASTIC)))
    for schedule, recipe in (("constant", DEFAULT), ("cosine", COSINE))
]
SAME_COUNT = [
    Contest(cluster.name, Setup(cluster, DYNAMIC), Setup(cluster, FIXED_LEAD)) for cluster in (TWO_GPUS, IN_TURNS)
]
RIVALS = [
    *rivals(ONE_SLOW),
    *rivals(GRADED),
    *rivals(LIMITED_LINK),
    Setup(ONE_SLOW, "ssp:15"),
    Setup(ONE_SLOW, DYNAMIC),
    Setup(IN_TURNS, "ssp:3"),
    Setup(IN_TURNS, RINGMASTER),
]
CONTESTS = [
    *ELASTIC_DEFAULT,
    *ELASTIC_PUBLISHED,
    *DYNAMIC_DEFAULT,
    *DYNAMIC_PUBLISHED,
    *SAME_COUNT,
    *EQUAL_TIME,
    LESS_TIME,
    UNTUNED,
]


def setups_of(*contests: Contest) -> tuple[Setup, ...]:
    return tuple(dict.fromkeys(setup for contest in contests for setup in (contest.rival, contest.ours)))


class Task(NamedTuple):
    title: str
    model: str
    data: str
    images: int
    epochs: float
    seeds: int
    evaluations: int
    first_rate: float
    setups: tuple[Setup, ...]
    path: str = ""


FASHION_WEIGHTS = 25_450  # Size of FASHION's model.
FASHION = Task(
    "Fashion-MNIST",
    "mlp_small",
    "fashion_mnist",
    images=60_000,
    epochs=3,
    seeds=3,
    evaluations=15,
    first_rate=0.064,
    setups=(*setups_of(*CONTESTS), *RIVALS),
)
CIFAR = Task(
    "CIFAR-10",
    "alexnet_small",
    "cifar10_copy",
    images=50_000,
    epochs=1.5,
    seeds=2,
    evaluations=8,
    first_rate=0.032,
    setups=setups_of(against_bsp(ONE_SLOW, DEFAULT), *EQUAL_TIME, LESS_TIME),
)
