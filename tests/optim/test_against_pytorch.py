"""The update rules give what torch.optim gives, step by step, over 300 steps.

Both get the same parameters, gradients and rates. Compared after each step; the error is relative
to the largest parameter, because a parameter that passes zero has no relative error of its own.
The tolerance covers the order of float operations: the largest error measured with torch 2.13
was 8e-7. adamw may also owe a weight 1.5e-5 of itself in decay (adam.h).
"""

import inspect
import math
import os
import subprocess
from pathlib import Path

import numpy as np
import pytest
import torch

SIZE = 1003  # no multiple of any vector's width
STEPS = 300
PROGRAM = Path(os.environ.get("BUILD_BIN", "build/release/bin")) / "optim_reference"
TOLERANCE = 2e-6
OWED_DECAY = 2**-16

# As the configuration says it: keys that are left out have their default.
COMBINATIONS = {
    "sgd": dict(name="sgd"),
    "sgd_decay": dict(name="sgd", weight_decay=0.05),
    "momentum": dict(name="sgd", momentum=0.9),
    "momentum_decay": dict(name="sgd", momentum=0.9, weight_decay=5e-4),
    "momentum_strong_decay": dict(name="sgd", momentum=0.5, weight_decay=0.1),
    "nesterov": dict(name="sgd", momentum=0.9, nesterov=True),
    "nesterov_decay": dict(name="sgd", momentum=0.95, nesterov=True, weight_decay=0.01),
    "adam": dict(name="adam"),
    "adam_decay": dict(name="adam", weight_decay=0.05),
    "adam_betas": dict(name="adam", beta1=0.5, beta2=0.9, eps=1e-3),
    "adam_no_mean": dict(name="adam", beta1=0.0, beta2=0.99),
    "adam_long": dict(name="adam", beta1=0.99, beta2=0.99999),
    "adamw": dict(name="adamw", weight_decay=0.01),
    "adamw_no_decay": dict(name="adamw"),
    "adamw_strong_decay": dict(name="adamw", weight_decay=0.5, beta1=0.8, beta2=0.95, eps=1e-6),
    "adagrad": dict(name="adagrad"),
    "adagrad_options": dict(name="adagrad", weight_decay=0.05, eps=1e-3, lr_decay=0.02, initial_accumulator_value=0.1),
    "sparse_adam": dict(name="sparse_adam"),
    "sparse_adam_betas": dict(name="sparse_adam", beta1=0.5, beta2=0.9, eps=1e-3),
    "amsgrad": dict(name="adam", amsgrad=True, beta2=0.9, weight_decay=0.05),
    "amsgrad_decoupled": dict(name="adamw", amsgrad=True, weight_decay=0.05),
    "radam": dict(name="radam"),
    "radam_decay": dict(name="radam", weight_decay=0.05, beta1=0.5, beta2=0.9, eps=1e-3),
    "radam_decoupled": dict(name="radam", weight_decay=0.05, decoupled_weight_decay=True),
    "radam_never_rectified": dict(name="radam", beta2=0.5),
    "adadelta": dict(name="adadelta", eps=1e-6),
    "adadelta_options": dict(name="adadelta", rho=0.5, eps=1e-3, weight_decay=0.05),
    "rmsprop": dict(name="rmsprop"),
    "rmsprop_momentum": dict(name="rmsprop", momentum=0.9, alpha=0.9, eps=0.3, weight_decay=0.05),
    "rmsprop_centered": dict(name="rmsprop", centered=True),
    "rmsprop_centered_momentum": dict(name="rmsprop", centered=True, momentum=0.5, alpha=0.95),
}
CLASSES = {name.lower(): kind for name, kind in vars(torch.optim).items() if isinstance(kind, type)}


def constant(step):
    return 0.05


def changing(step):
    """A warm-up, a cosine and a fall by ten, all within the run."""
    warm = min(1.0, 0.1 + step / 30)
    return 0.1 * warm * (1.01 + math.cos(math.pi * step / STEPS)) * (0.1 if step >= 200 else 1.0)


def paceline(folder, config, parameters, rates, gradients):
    options = " ".join(f"{key} {value + 0}" for key, value in config.items() if key != "name")
    head = f"{config['name']} {SIZE} {STEPS} {options}\n"
    given, answer = folder / "given", folder / "answer"
    given.write_bytes(head.encode() + parameters.tobytes() + rates.tobytes() + gradients.tobytes())
    subprocess.run([PROGRAM, given, answer], check=True)
    return np.fromfile(answer, dtype=np.float32).reshape(STEPS, SIZE)


def pytorch(config, parameters, rates, gradients):
    weights = torch.nn.Parameter(torch.from_numpy(parameters.copy()))
    options = {"eps": 1e-8} | config
    name, betas = options.pop("name"), (options.pop("beta1", 0.9), options.pop("beta2", 0.999))
    kind = CLASSES[name.replace("_", "")]
    accepted = inspect.signature(kind).parameters
    options = {"weight_decay": 0, "betas": betas} | options
    rule = kind([weights], 1.0, **{key: value for key, value in options.items() if key in accepted})
    trajectory = np.empty_like(gradients)
    for step in range(STEPS):
        rule.param_groups[0]["lr"] = float(rates[step])
        gradient = torch.from_numpy(gradients[step].copy())
        weights.grad = gradient.to_sparse() if config["name"] == "sparse_adam" else gradient
        rule.step()
        trajectory[step] = weights.detach().numpy()
    return trajectory


@pytest.mark.parametrize("rate", [constant, changing])
@pytest.mark.parametrize("name", COMBINATIONS)
def test_gives_the_parameters_of_pytorch(name, rate, tmp_path):
    config = COMBINATIONS[name]
    random = np.random.default_rng(1)
    parameters = random.normal(size=SIZE).astype(np.float32)
    # Each coordinate with its own size and drift, as in a network.
    sizes = 10.0 ** random.uniform(-4, 1, size=SIZE)
    gradients = (sizes * (random.normal(size=(STEPS, SIZE)) + 0.3)).astype(np.float32)
    rates = np.array([rate(step) for step in range(STEPS)], dtype=np.float32)

    ours = paceline(tmp_path, config, parameters, rates, gradients)
    theirs = pytorch(config, parameters, rates, gradients)

    assert np.isfinite(theirs).all() and np.abs(theirs[-1] - parameters).max() > 0.01
    error = np.abs(ours - theirs).max(axis=1) / np.abs(theirs).max(axis=1)
    print(f"{name} {rate.__name__}: largest error {error.max():.1e}")
    is_decoupled = config["name"] == "adamw" or "decoupled_weight_decay" in config
    owed = OWED_DECAY if is_decoupled and "weight_decay" in config else 0
    assert error.max() <= TOLERANCE + owed, f"step {int(error.argmax())}"
