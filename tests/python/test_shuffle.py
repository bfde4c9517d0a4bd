"""The main worker's validation draws seeds, which decide the next shuffle."""

import types

import pytest
from paceline._base.backend import Assignment, Effect
from paceline._step.shuffle import SeedAgreement


@pytest.mark.parametrize("agreed, shuffles, expected", [(0, True, ["guessed_order"]), (1, True, []), (0, False, [])])
def test_a_main_worker_that_is_idle_reports_another_shuffle(agreed, shuffles, expected):
    kinds = []
    agreement = SeedAgreement(types.SimpleNamespace(report=lambda _, kind, __: kinds.append(kind)))
    for count in 0, 1:
        agreement.begin_epoch(count, is_main=True)
    agreement.end_epoch(agreed, shuffles)
    assert kinds == expected


def after_a_skip(count):
    findings = []
    agreement = SeedAgreement(types.SimpleNamespace(report=lambda effect, *_: findings.append(effect)))
    agreement.begin_epoch(0, is_main=True)
    agreement.skip_validation()
    agreement.begin_epoch(count, is_main=True)
    return agreement, findings


@pytest.mark.parametrize("count, expected", [(0, []), (1, [Effect.DIFFERENCE])])
def test_a_main_worker_that_skips_epochs_is_a_witness_only_if_it_has_validated(count, expected):
    agreement, findings = after_a_skip(count)
    agreement.end_epoch(2, shuffles=True)
    assert findings == expected


@pytest.mark.parametrize("last", [0, 1])
def test_a_shuffle_after_a_skipped_validation_is_a_guess(last):
    agreement, findings = after_a_skip(0)
    assert agreement.agree(Assignment(4, "alone", []), last, shuffles=True) == last
    assert findings == [Effect.UNCHECKED]
