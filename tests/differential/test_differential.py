"""A small fixed set of generated scripts. `python tests/differential` runs all pairs of choices."""

import concurrent.futures
import itertools

import pytest

from differential import cases, oracle, runner
from differential.cases import Case

pytestmark = pytest.mark.full

STEP_SECONDS = 1.0  # Long steps cost no CPU time, and let sharing pay on a busy machine.
EARLY_STOP = {"evaluation": "early_stop", "saving": "best"}
OWN_STATE = {"sampler": "stream", "collation": "persistent_process", "average": "with_counter"}
CASES = [
    Case(1, "trainer", **EARLY_STOP, sampler="stream", accumulation=2, day="kill_main", moment="after_epoch"),
    Case(2, "lightning", **EARLY_STOP, callbacks="ema", schedule="deque", optimizer="adamw", day="kill_main", moment="after_epoch"),
    Case(3, "plain", sampler="reused", loss="self_labels", schedule="one_cycle", saving="open_file", fleet="three"),
    Case(4, "accelerate", accumulation=3, optimizer="clipped", schedule="one_cycle", evaluation="by_epoch", fleet="slow_main"),
    Case(12, "trainer", **EARLY_STOP, collation="masked", loss="ignored_labels", day="resume"),  # It stops at a step with a log.
    Case(6, "lightning", **OWN_STATE, accumulation=2, callbacks="swa", evaluation="early_stop", saving="by_epoch", day="resume"),
    Case(7, "declared", sampler="stream", collation="loader_process", schedule="one_cycle", evaluation="by_epoch", day="kill"),
    Case(8, "torchrun", sampler="distributed", loss="class_weights", saving="by_epoch", day="stall"),
    Case(9, "declared", optimizer="groups", schedule="one_cycle", day="resume_new_rate"),
]


def test_generated_scripts_give_the_results_of_plain_python(tmp_path):
    """One test runs all cases, so that it imports each framework once."""

    def judge(case):
        folder, python = tmp_path / str(case.seed), pythons.program_for(case)
        alone = runner.run_alone(case, folder / "alone", python)
        shared = runner.run_shared(case, folder / "shared", python, STEP_SECONDS)
        errors = oracle.errors(case, alone, shared)
        assert not errors, "\n".join([str(case), *errors, shared.output, case.script()])
        return oracle.shortfalls(case, shared)

    with runner.WarmPythons() as pythons, concurrent.futures.ThreadPoolExecutor(3) as pool:
        shortfalls = list(pool.map(judge, CASES))
    print(shortfalls)
    # A busy machine may spoil the plan for some days. A run that never shares a step would spoil all of them.
    assert shortfalls.count([]) >= 2


@pytest.mark.parametrize("choices", [cases.CHOICES, cases.HEALTHY_CHOICES], ids=["all", "healthy"])
def test_the_first_seeds_cover_all_pairs(choices):
    rows = [row for row in cases.pairwise_rows() if all(row[name] in choices[name] for name in choices)]
    for first, second in itertools.combinations(choices, 2):
        assert {(row[first], row[second]) for row in rows} == set(itertools.product(choices[first], choices[second]))
