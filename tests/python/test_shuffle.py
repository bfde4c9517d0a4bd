"""The main worker's validation draws seeds, which decide the next shuffle."""

import types

import pytest
from paceline._step.shuffle import SeedAgreement


@pytest.mark.parametrize("agreed, shuffles, expected", [(0, True, ["guessed_order"]), (1, True, []), (0, False, [])])
def test_a_main_worker_that_is_idle_reports_another_shuffle(agreed, shuffles, expected):
    kinds = []
    agreement = SeedAgreement(types.SimpleNamespace(report=lambda _, kind, __: kinds.append(kind)))
    for count in 0, 1:
        agreement.begin_epoch(count, is_main=True)
    agreement.end_epoch(agreed, shuffles)
    assert kinds == expected
