"""The choices of an ordinary script and of its day. A seed stands for one case."""

import dataclasses
import functools
import pathlib
import random

import jinja2

STOPPED_HABITS = ["clamp_hook", "sample_limit", "sample_schedule", "pieces", "cycled", "drifting"]
CHOICES = {
    "loop": ["plain", "declared", "torchrun", "accelerate", "trainer", "lightning"],
    "sampler": ["shuffle", "weighted", "distributed", "numpy", "reused", "stream", "curriculum"],
    "collation": ["stacked", "masked", "loader_process", "persistent_process", "padding", "augmented"],
    "loss": ["mean", "sum", "class_weights", "ignored_labels", "self_labels", "contrastive"],
    "accumulation": [1, 2, 3],
    # The frameworks' own. Transformers has only the first two kinds.
    "callbacks": ["usual", "monitors", "finetuning", "ema", "swa"],
    "optimizer": ["momentum", "clipped", "adamw", "groups"],
    "average": ["none", "with_counter"],
    "schedule": ["constant", "one_cycle", "by_epoch", "plateau", "deque"],
    "evaluation": ["at_end", "by_epoch", "by_steps", "early_stop"],
    "saving": ["at_end", "by_epoch", "best", "open_file"],
    "day": [
        "calm",
        "stall",
        "stall_main",
        "kill",
        "kill_main",
        "resume",
        "resume_new_code",
        "resume_new_rate",
        "resume_stall",
    ],
    "moment": ["in_epoch", "after_epoch"],
    "fleet": ["equal", "slow_main", "three"],
    # `Case.own_habit` says which scripts can have them.
    "habit": ["none", "mask_hook", "logged_count", "reset_iterator", *STOPPED_HABITS],
}
# With these choices, shared steps cannot give the result of one machine. The run must notice that.
HAZARDS = {"curriculum", "padding", "augmented", "contrastive", *STOPPED_HABITS}
HEALTHY_CHOICES = {name: [value for value in values if value not in HAZARDS] for name, values in CHOICES.items()}

STEP_SAMPLES = 24
EPOCH_STEPS = 8
SLOWNESS = {"equal": [1, 1], "slow_main": [1.5, 1], "three": [1, 1, 1.5]}

TEMPLATES = jinja2.Environment(
    loader=jinja2.FileSystemLoader(pathlib.Path(__file__).with_name("templates")),
    trim_blocks=True,
    lstrip_blocks=True,
    keep_trailing_newline=True,
    undefined=jinja2.StrictUndefined,
)


@dataclasses.dataclass(frozen=True)
class Fault:
    kind: str  # calm, stall, kill or stop
    step: int  # Number of steps before the fault.


@dataclasses.dataclass(frozen=True)
class Case:
    seed: int = 0
    loop: str = "plain"
    sampler: str = "shuffle"
    collation: str = "stacked"
    loss: str = "mean"
    accumulation: int = 1
    callbacks: str = "usual"
    optimizer: str = "momentum"
    average: str = "none"
    schedule: str = "constant"
    evaluation: str = "at_end"
    saving: str = "at_end"
    day: str = "calm"
    moment: str = "in_epoch"
    fleet: str = "equal"
    habit: str = "none"

    def __str__(self):
        return " ".join(f"{name}={value}" for name, value in vars(self).items())

    @property
    def is_healthy(self):
        return HAZARDS.isdisjoint((vars(self) | {"habit": self.own_habit}).values())

    @property
    def own_habit(self):
        """A framework has no loop of the script. Only some loops can take their batches from another source."""
        if self.habit in ("reset_iterator", "drifting", "cycled"):
            is_simple = self.loop in ("plain", "torchrun") and self.day == "calm" and self.sampler != "curriculum"
            return self.habit if is_simple else "none"
        if self.habit == "sample_schedule" and self.schedule != "constant":
            return "none"
        return self.habit if self.has_own_loop or self.habit.endswith("_hook") else "none"

    @property
    def has_own_loop(self):
        return self.loop not in ("trainer", "lightning")

    @property
    def may_count(self):
        """Whether the run must assume that the loop counts its iterations.

        The patience of an early stop is such a count.
        """
        return self.has_own_loop and (self.loop != "declared" or self.evaluation == "early_stop")

    @property
    def depends_on_variables(self):
        """Whether the loop really keeps a count or a best loss, which no other process gets."""
        return self.may_count and (self.evaluation in ("by_steps", "early_stop") or self.saving == "best")

    @property
    def loses_count(self):
        """Whether the day restarts a count of samples that decides, in a loop that has declared to keep none."""
        return self.own_habit.startswith("sample_") and self.restarts_a_script and not self.may_count

    @property
    def edits_unfrozen_layer(self):
        """Whether the resume has a new rate, after a callback has derived another one from the old rate."""
        return self.day == "resume_new_rate" and self.loop == "lightning" and self.callbacks == "finetuning"

    @property
    def resumes(self):
        return self.day.startswith("resume")

    @property
    def restarts_a_script(self):
        return self.resumes or self.day in ("kill", "kill_main")

    @property
    def needs_takeover(self):
        """The run waits for a main worker that stalls."""
        return self.is_healthy and self.day in ("stall", "resume_stall")

    @property
    def draws_order_globally(self):
        """Whether the order of the samples may depend on PyTorch's global generator, from which each validation draws
        too.
        """
        return self.sampler == "shuffle" or (self.sampler == "stream" and self.collation.endswith("_process"))

    @property
    def decides_by_validation(self):
        return self.evaluation == "early_stop" or self.schedule == "plateau" or self.saving == "best"

    @property
    def victim(self):
        """Rank of the worker that has the fault. With a hazard, only the main worker is sure to train."""
        return int(self.is_healthy and self.day in ("stall", "resume_stall", "kill"))

    @property
    def fault_step(self):
        """Number of steps before the fault."""
        return 2 * EPOCH_STEPS if self.moment == "after_epoch" else EPOCH_STEPS + 1 + self.seed % 5

    @property
    def faults(self):
        """The fault of each command. A resume has two commands."""
        if not self.resumes:
            return [Fault(self.day.removesuffix("_main"), self.fault_step)]
        second = Fault("stall", self.fault_step + 4) if self.day == "resume_stall" else Fault("calm", 0)
        return [Fault("stop", self.fault_step), second]

    def first_script(self):
        """Returns the script before its edit. For a new rate, it has had twice the rate and one epoch less."""
        if self.day == "resume_new_rate":
            return self.script(epochs=3, boost=2)
        return self.script() + ("unused = 1\n" if self.day == "resume_new_code" else "")

    def script(self, epochs=4, boost=1):
        template = TEMPLATES.get_template(f"{'own_loop' if self.has_own_loop else self.loop}.py.jinja")
        return template.render(
            vars(self),
            habit=self.own_habit,
            case=self,
            epochs=epochs,
            boost=boost,
            step_samples=STEP_SAMPLES,
            epoch_steps=EPOCH_STEPS,
        )


@functools.cache
def pairwise_rows():
    """Covers all pairs of choices.

    A hazard can hide the other choices of its row, so the healthy pairs have rows of their own.
    """
    import covertable  # Only the group `full` has it.

    return [*covertable.make(HEALTHY_CHOICES), *covertable.make(CHOICES)]


def case_of(seed):
    """The first seeds, from 1 on, cover all pairs. Later ones draw their choices."""
    if 1 <= seed <= len(pairwise_rows()):
        return Case(seed, **pairwise_rows()[seed - 1])
    generator = random.Random(seed)
    return Case(seed, **{name: generator.choice(values) for name, values in CHOICES.items()})
