"""Turns the results into the tables of the report."""

from collections.abc import Callable, Iterable
from statistics import fmean
from typing import NamedTuple

import code_claims
import live
import numpy
import plan
from claims import ACCURACY, FASTER, HIGHER, QUESTIONS, SPEED, Claim, Question, seconds_to
from plan import Cluster, Contest, Task
from trainings import GUESSING, Results, Series

Trials = dict[Task, Results]
OUTCOME = ["best learning rate", "seconds", "final accuracy in %"]


class Table(NamedTuple):
    caption: str
    head: list[str]
    rows: list[list[str]]

    def markdown(self) -> str:
        return f"{self.caption}\n\n{live.table(self.head, self.rows)}"


def setting(task: Task) -> str:
    return f"{task.title} ({task.model}, {task.epochs:g} epochs, {task.seeds} seeds)"


def with_range(values: Iterable[float], digits: int) -> str:
    ordered = sorted(values)
    return f"{fmean(ordered):.{digits}f} ({ordered[0]:.{digits}f} to {ordered[-1]:.{digits}f})"


def decide(trials: Trials, question: Question, contests: list[Contest]) -> Claim:
    cases = []
    for task, results in trials.items():
        suffix = "" if task.title == plan.FASHION.title else f", {task.title}"
        cases += [case._replace(name=case.name + suffix) for case in question.cases(results, contests)]
    return Claim(question.text, cases)


def short_verdict(claim: Claim) -> str:
    passed = sum(case.answer() == "yes" for case in claim.cases)
    count = f": {passed} of {len(claim.cases)} cases" if 0 < passed < len(claim.cases) else ""
    return claim.verdict() + count


def all_cases(claim: Claim) -> str:
    return "<br>".join(f"{case.name}: {case.measured}, <b>{case.answer()}</b>" for case in claim.cases)


def policy_rows(trials: Trials, show: Callable[[Claim], str]) -> list[list[str]]:
    rows = []
    for number, question in enumerate(QUESTIONS, 1):
        cells = [show(decide(trials, question, contests)) for contests in (question.published, question.default)]
        rows.append([f"{number}. {question.text}", *cells])
    return rows


def verdicts(trials: Trials) -> Table:
    rows = policy_rows(trials, short_verdict)
    for number, claim in enumerate(code_claims.of_codes(), len(QUESTIONS) + 1):
        rows.append([f"{number}. {claim.text}", "not tested", short_verdict(claim)])
    caption = f"""Each policy has its best learning rate. "As published" uses the papers' update rule.
The verdicts hold for our short trainings: {" and ".join(map(setting, trials))}."""
    return Table(caption, ["claim", "as published", "in Paceline"], rows)


def policy_cases(trials: Trials) -> Table:
    rows = policy_rows(trials, all_cases)
    caption = f"""Each case shows the mean, and the seeds in parentheses.
Speed compares the times to the lower of the two final accuracies.
Accuracy is compared after the same epochs. "Faster" needs {FASTER}x, and "higher" needs {HIGHER} points.
A case holds if the mean reaches the claim and no seed loses."""
    return Table(caption, ["claim", "as published", "in Paceline"], rows)


def code_cases() -> Table:
    claims = enumerate(code_claims.of_codes(), len(QUESTIONS) + 1)
    rows = [[f"{number}. {claim.text}", all_cases(claim)] for number, claim in claims]
    return Table("We have only the abstract of this thesis, so we test our own code.", ["claim", "in Paceline"], rows)


def untuned(results: Results) -> str:
    return f"""An untuned BSP is easy to beat.
With one slow worker and the paper's learning rate of {plan.PAPER_RATE} for both policies,
ElasticBSP as published converges {SPEED.mean(results, plan.UNTUNED)} as fast on Fashion-MNIST
({ACCURACY.mean(results, plan.UNTUNED)})."""


def same_count(results: Results) -> Table:
    rows = [
        [contest.name, f"{SPEED.mean(results, contest)}, {ACCURACY.mean(results, contest)}"]
        for contest in plan.SAME_COUNT
    ]
    caption = f"""How much of DynamicSSP's gain comes from its dynamic threshold?
{plan.FIXED_LEAD} has a fixed threshold, and counts the lead in the same way.
The cells show the speed and the final accuracy of {plan.DYNAMIC} on Fashion-MNIST."""
    return Table(caption, ["cluster", f"against {plan.FIXED_LEAD}"], rows)


def outcome(series: Series) -> list[str]:
    """Returns the cells under OUTCOME."""
    seconds = fmean(curve.seconds[-1] for curve in series.curves)
    return [f"{series.rate:g}", f"{seconds:.0f}", with_range((curve.accuracy[-1] for curve in series.curves), 2)]


def gain_at_equal_time(results: Results) -> str:
    """BSP gets the schedule that ends higher on validation data."""
    hardest = max(
        plan.EQUAL_TIME, key=lambda contest: fmean(curve.validation for curve in results[contest.rival].curves)
    )
    return ACCURACY.mean(results, hardest)


def gains_at_equal_time(trials: Trials) -> str:
    gains = " and ".join(f"{gain_at_equal_time(results)} on {task.title}" for task, results in trials.items())
    return f"At equal time, against a BSP that is tuned for that time, ElasticBSP ends at {gains}."


def equal_time(trials: Trials) -> Table:
    rows = []
    for task, results in trials.items():
        rows += [[task.title, "bsp", contest.name, *outcome(results[contest.rival])] for contest in plan.EQUAL_TIME]
        rows.append([task.title, plan.ELASTIC, "constant", *outcome(results[plan.EQUAL_TIME[0].ours])])
    caption = f"""{gains_at_equal_time(trials)}
One of four workers is slow, and BSP gets the time in which ElasticBSP trains all epochs.
Validation data chooses BSP's learning rate and schedule. Both policies keep the papers' batch size and momentum."""
    return Table(caption, ["data", "policy", "schedule", *OUTCOME], rows)


def less_time(trials: Trials) -> Table:
    rows = []
    for task, results in trials.items():
        rows += [[task.title, setup.policy, *outcome(results[setup])] for setup in plan.setups_of(plan.LESS_TIME)]
    caption = f"""One of four workers is slow, and both policies use a cosine schedule.
ElasticBSP uses Paceline's rule, and gets 1/{plan.CLAIMED_SPEEDUP} of BSP's time.
Parentheses show the range of the seeds."""
    return Table(caption, ["data", "policy", *OUTCOME], rows)


def comparable(results: Results, cluster: Cluster) -> Results:
    """Returns the cluster's series that have a tuned, constant rate and train all epochs."""
    setups = [
        setup for setup in results if setup.cluster == cluster and not setup.rate and setup.recipe != plan.COSINE
    ]
    return {setup: results[setup] for setup in setups if not setup.limit}


def ranking(task: Task, results: Results, cluster: Cluster) -> Table:
    """Compares all policies on a cluster, at an accuracy and a time that all their trainings reach, unless they have
    diverged.
    """
    results = comparable(results, cluster)
    curves = [curve for series in results.values() for curve in series.curves]
    target = min((peak for curve in curves if (peak := int(max(curve.accuracy))) > GUESSING), default=100)
    deadline = int(min(curve.seconds[-1] for curve in curves))
    rows = []
    for setup, series in results.items():
        to_target = with_range((seconds_to(curve, target) for curve in series.curves), 0)
        at_deadline = with_range(
            (float(numpy.interp(deadline, curve.seconds, curve.accuracy)) for curve in series.curves), 1
        )
        seconds = fmean(curve.seconds[-1] for curve in series.curves)
        accuracy = fmean(curve.accuracy[-1] for curve in series.curves)
        rows.append(
            [setup.name(), f"{series.rate:g}", to_target, at_deadline, f"{accuracy:.1f}% after {seconds:.0f} s"]
        )
    head = ["policy", "best learning rate", f"seconds to {target}%", f"% after {deadline} s", "end"]
    caption = f"<b>{task.title}, {cluster.name}:</b> {cluster.description}. Steps vary by {100 * cluster.jitter:g}%."
    return Table(caption, head, rows)


def rankings(trials: Trials) -> list[Table]:
    found = []
    for task, results in trials.items():
        for cluster in dict.fromkeys(setup.cluster for setup in results):
            found.append(ranking(task, results, cluster))
    return found


def grids(task: Task, results: Results) -> Table:
    tuned = {setup: series for setup, series in results.items() if not setup.rate}
    rates = sorted({rate for series in tuned.values() for rate in series.grid})
    rows = []
    for setup, series in tuned.items():
        cells = {rate: f"{curve.validation:.1f}" for rate, curve in series.grid.items()}
        cells[series.rate] = f"<b>{cells[series.rate]}</b>"
        rows.append([setup.cluster.name, setup.name(), *(cells.get(rate, "") for rate in rates)])
    caption = f"{task.title}: the first seed's final validation accuracy in %, by learning rate."
    return Table(caption, ["cluster", "policy", *(f"{rate:g}" for rate in rates)], rows)
