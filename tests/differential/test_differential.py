"""A small fixed set of generated scripts. `python tests/differential` runs all pairs of choices."""

import concurrent.futures
import itertools

import pytest

from differential import cases, oracle, policies, runner
from differential.cases import Case
from differential.policies import PolicyCase

pytestmark = pytest.mark.full

STEP_SECONDS = 0.5  # Emulated time of a step. It must outweigh the real work of three cases on two cores.
EARLY_STOP = {"evaluation": "early_stop", "saving": "best"}
OWN_STATE = {"sampler": "stream", "collation": "persistent_process", "average": "with_counter"}
CASES = [
    Case(1, "trainer", **EARLY_STOP, sampler="stream", accumulation=2, day="kill_main", moment="after_epoch"),
    Case(
        2,
        "lightning",
        **EARLY_STOP,
        callbacks="ema",
        schedule="deque",
        optimizer="adamw",
        day="kill_main",
        moment="after_epoch",
    ),
    Case(
        3,
        "plain",
        sampler="reused",
        loss="self_labels",
        schedule="one_cycle",
        saving="open_file",
        fleet="three",
        habit="mask_hook",
    ),
    Case(
        4,
        "accelerate",
        accumulation=3,
        optimizer="clipped",
        schedule="one_cycle",
        evaluation="by_epoch",
        fleet="slow_main",
        habit="logged_count",
    ),
    # It stops at a step with a log.
    Case(12, "trainer", **EARLY_STOP, collation="masked", loss="ignored_labels", day="resume"),
    Case(
        6,
        "lightning",
        **OWN_STATE,
        accumulation=2,
        callbacks="swa",
        evaluation="early_stop",
        saving="by_epoch",
        day="resume",
    ),
    Case(
        7,
        "declared",
        sampler="stream",
        collation="loader_process",
        schedule="one_cycle",
        evaluation="by_epoch",
        day="kill",
    ),
    Case(8, "torchrun", sampler="distributed", loss="class_weights", saving="by_epoch", day="resume_stall"),
    Case(9, "declared", optimizer="groups", schedule="one_cycle", day="resume_new_rate"),
]
POLICY_CASES = [
    PolicyCase("declared", "bsp"),
    PolicyCase("declared", "elastic_bsp"),
    PolicyCase("accelerate", "bsp"),
]


def problems_of(case, folder, variables):
    """Runs both sides of a case. Returns what is wrong, followed by the run's output and the script."""
    if isinstance(case, PolicyCase):
        alone = policies.run_alone(case, folder / "alone", variables)
        shared = policies.run_shared(case, folder / "shared", variables)
        problems = policies.errors(case, alone, shared)
    else:
        alone = runner.run_alone(case, folder / "alone", variables)
        shared = runner.run_shared(case, folder / "shared", variables, STEP_SECONDS)
        problems = oracle.errors(case, alone, shared) or oracle.shortfalls(case, shared)
    return "\n".join([str(case), *problems, shared.output, case.script()]) if problems else ""


@pytest.fixture(scope="module")
def futures(request, tmp_path_factory):
    """Starts all selected cases, three at once."""
    selected = [
        item.callspec.params["case"] for item in request.session.items if request.fixturename in item.fixturenames
    ]
    with runner.warm_pythons() as variables, concurrent.futures.ThreadPoolExecutor(3) as pool:
        yield {case: pool.submit(problems_of, case, tmp_path_factory.mktemp("case"), variables) for case in selected}


@pytest.mark.xdist_group("differential")
@pytest.mark.parametrize(
    "case", [*CASES, *POLICY_CASES], ids=lambda case: f"{case.loop}-{getattr(case, 'day', None) or case.policy}"
)
def test_a_case_shares_steps_meets_its_fault_and_agrees_with_plain_python(futures, case):
    problems = futures[case].result()
    assert not problems, problems


@pytest.mark.parametrize("choices", [cases.CHOICES, cases.HEALTHY_CHOICES], ids=["all", "healthy"])
def test_the_first_seeds_cover_all_pairs(choices):
    rows = [row for row in cases.pairwise_rows() if all(row[name] in choices[name] for name in choices)]
    for first, second in itertools.combinations(choices, 2):
        assert {(row[first], row[second]) for row in rows} == set(itertools.product(choices[first], choices[second]))
