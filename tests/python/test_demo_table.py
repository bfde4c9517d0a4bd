"""The demo claims no more than its workers allow."""

from paceline._demo import __main__ as demo


def speedups(*seconds):
    """All runs but the first reach their final accuracy very early."""
    curves = {way.name: [(0, 0.1), (1, 0.8), (end, 0.8)] for way, end in zip(demo._WAYS, seconds)}
    del curves["fastest worker alone"][1]
    return [line.partition("%")[2].split()[0] for line in demo._table(curves).splitlines()[1:]]


def test_an_early_accuracy_does_not_raise_the_speedup():
    assert speedups(20, 15, 7, 10) == ["1.0x", "1.3x", "2.9x", "2.0x"]


def test_a_slowed_first_run_gives_no_impossible_speedup():
    assert speedups(30, 15, 7, 10) == ["1.0x", "unknown:", "unknown:", "3.0x"]
