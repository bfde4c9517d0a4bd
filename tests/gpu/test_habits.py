"""CUDA scripts train as under plain Python, in both engines. Or the run refuses them, and names the cause."""

import re
from typing import NamedTuple

import pytest

from .runs import ENGINES

# Limits of `Run.error_against`.
FLOAT32 = 1e-3
TF32 = 0.02  # cuDNN and Triton may round the factors of a float32 product to 10 bits.
FLOAT16 = 0.02
BFLOAT16 = 0.06
DROPOUT = 0.4  # The workers draw other masks than one process.
MASTER_WEIGHTS = 0.4  # The servers keep small updates in float32, which weights in bfloat16 lose.

STEPS = 24


class Habit(NamedTuple):
    name: str
    tolerance: float = FLOAT32
    script: str = "habits.py"
    needs_cuda: bool = False
    has_dropout: bool = False
    engines: tuple[str, ...] = tuple(ENGINES)


# The slow ones come first, so that they do not delay the end of the session.
HABITS = [
    Habit("trainer_compile", BFLOAT16, "frameworks.py"),
    Habit("compile", BFLOAT16),
    Habit("cuda_graphs", BFLOAT16),
    Habit("flex_causal", TF32, needs_cuda=True),
    Habit("flex_bias", TF32, needs_cuda=True),
    Habit("trainer_bf16", BFLOAT16, "frameworks.py"),
    Habit("trainer_fp16", FLOAT16, "frameworks.py"),
    Habit("trainer_lora", BFLOAT16, "frameworks.py"),
    Habit("lightning_fp16", FLOAT16, "frameworks.py"),
    Habit("lightning_bf16", BFLOAT16, "frameworks.py"),
    Habit("accelerate_fp16", FLOAT16, "frameworks.py"),
    Habit("fp32"),
    Habit("bf16", BFLOAT16),
    Habit("pure_bf16", BFLOAT16, engines=("lockstep",)),
    Habit("pure_bf16", MASTER_WEIGHTS, engines=("bsp",)),
    Habit("fp16_scaler", FLOAT16),
    Habit("fused_scaler", FLOAT16),
    Habit("deterministic"),
    Habit("graphed_block_or_eager", needs_cuda=True),
    Habit("data_on_gpu"),
    Habit("default_device"),
    Habit("pinned_loader"),
    Habit("side_stream", needs_cuda=True),
    Habit("channels_last", BFLOAT16),
    Habit("gru", TF32),
    Habit("lstm", TF32),
    Habit("lstm_dropout", DROPOUT, has_dropout=True),
    Habit("flash_dropout", DROPOUT, has_dropout=True),
    Habit("checkpointing", DROPOUT, has_dropout=True),
    Habit("sparse"),
    Habit("muon", BFLOAT16, engines=("lockstep",)),  # Muon orthogonalizes its updates in bfloat16.
    Habit("tensor_lr", 5 * FLOAT32),
    Habit("ema"),
    Habit("cpu_embedding"),
    Habit("moved_late"),
    Habit("save_on_cpu"),
    Habit("eval_half"),
]

# All cases of one engine come before those of the next, which then find the result of plain Python.
CASES = [
    pytest.param(habit, engine, id=f"{habit.name}-{engine}", marks=[pytest.mark.needs_cuda] * habit.needs_cuda)
    for engine in ENGINES
    for habit in HABITS
    if engine in habit.engines
]


@pytest.mark.parametrize("habit, engine", CASES)
def test_two_workers_train_as_plain_python(start, plain, habit, engine):
    run = start(ENGINES[engine], habit.script, habit.name)
    reference = plain(habit.script, habit.name)
    summary = run.finish(may_use_cpu=habit.name == "cpu_embedding")
    assert run.error_against(reference) < habit.tolerance
    # Right weights alone prove little, because a run also survives with one worker.
    assert not summary["failures"]
    assert min(summary["steps"]) >= STEPS // 2
    differences = [difference["kind"] for difference in summary["differences"]]
    assert summary["verdict"] != "different" or set(differences) - {"random_draws", "rounding"} == {"float32_weights"}
    if engine == "lockstep":
        assert summary["audits"]["passed"] and not summary["audits"]["failed"]
        assert ("random_draws" in differences) == habit.has_dropout


def assert_refused(run, cause, max_batches=0):
    """An error of PyTorch does not count, although it may have the same words."""
    exit_code = run.wait()
    own_lines = [line for line in run.output().splitlines() if not re.search("RuntimeError|AcceleratorError", line)]
    names_cause = any(cause in line for line in own_lines)
    assert exit_code != 0 and names_cause
    assert run.trained_batches() <= max_batches


def test_a_policy_refuses_muon(start):
    assert_refused(start(ENGINES["bsp"], "habits.py", "muon"), "Muon")


@pytest.mark.needs_cuda
@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("habit, eager_steps", [("captured_before_loop", 0), ("captured_in_loop", 3)])
def test_a_captured_step_is_refused(start, plain, habit, eager_steps, engine):
    run = start(ENGINES[engine], "habits.py", habit)
    plain("habits.py", habit)
    assert_refused(run, "CUDA graph", max_batches=eager_steps)


@pytest.mark.needs_cuda
@pytest.mark.parametrize("engine", ENGINES)
def test_a_graph_for_whole_batches_trains_right_or_the_run_names_the_option(start, plain, engine):
    run = start(ENGINES[engine], "habits.py", "graphed_block")
    reference = plain("habits.py", "graphed_block")
    if run.wait() == 0:
        assert run.error_against(reference) < FLOAT32
    else:
        assert_refused(run, "--split-batches off", max_batches=STEPS - 1)


@pytest.mark.parametrize("engine", ENGINES)
def test_a_bad_token_is_the_fault_of_the_script_and_not_of_the_gpu(start, engine):
    run = start(ENGINES[engine], "habits.py", "bad_token")
    exit_code = run.wait()
    blames_gpu = "device has failed" in run.output() or "device error" in run.output()
    assert exit_code == 4 and not blames_gpu
    assert run.trained_batches() == 12


@pytest.mark.parametrize("engine", ENGINES)
def test_a_loop_that_catches_out_of_memory_trains_as_plain_python_or_the_verdict_says_so(start, plain, engine):
    run = start(ENGINES[engine], "habits.py", "caught_oom")
    reference = plain("habits.py", "caught_oom")
    summary = run.finish()
    assert run.error_against(reference) < FLOAT32 or summary["verdict"] == "different"
