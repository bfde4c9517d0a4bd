"""The registry of all functions and methods that Paceline replaces in a worker. `paceline doctor` prints it.

Prefer a public hook. If there is none, add an entry here, and apply the patch through that entry.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Callable
from types import CellType
from typing import Any

Undo = Callable[[], None]

TESTED = {
    "python": "3.10, 3.11, 3.14",
    "torch": "2.4, 2.13, 2.16",
    "transformers": "4.51, 5.27",
    "accelerate": "1.6, 1.16",
    "lightning": "2.5, 2.6",
    "wandb": "0.32",
}


@dataclasses.dataclass(frozen=True)
class Patch:
    """Replacements that have one reason. Each method returns a function that undoes its change."""

    package: str  # Key of `TESTED`.
    target: str
    names: str  # Attributes that the patch may replace, separated by spaces.
    reason: str

    def replace(self, owner: Any, name: str, value: object) -> Undo:
        """Sets an attribute of a module, a class or an object, or an item of a dictionary."""
        self._check(name)
        values, assign = (owner, dict.__setitem__) if type(owner) is dict else (vars(owner), setattr)
        if name in values:
            undo = functools.partial(assign, owner, name, values[name])
        else:
            undo = functools.partial(delattr, owner, name)
        assign(owner, name, value)
        return undo

    def wrap(self, owner: Any, name: str, wrapper: Callable[..., object]) -> Undo:
        """Replaces a function or a method. `wrapper` gets the original, and then the caller's arguments."""
        original = getattr(owner, name)
        return self.replace(
            owner, name, functools.wraps(original)(lambda *args, **kwargs: wrapper(original, *args, **kwargs))
        )

    def wrap_inside(self, name: str, cell: CellType, wrapper: Callable[..., object]) -> Undo:
        """Like `wrap`, for a decorated function. It replaces the inner function, which the decorator keeps in `cell`.

        So the patch also holds for callers that have imported the function earlier, or under another name.
        """
        self._check(name)
        original = cell.cell_contents
        cell.cell_contents = functools.partial(wrapper, original)
        return functools.partial(setattr, cell, "cell_contents", original)

    def override(self, obj: object, name: str, method: object) -> Undo:
        """Gives one object another method, through a subclass. Its copies and pickles have the original class.

        An attribute would not do: Python looks for `__iter__` in the class, and a scheduler saves its attributes as
        its state.
        """
        from paceline import _copies  # The registry must load before the package does.

        self._check(name)
        undo = functools.partial(_copies.set_class, obj, type(obj))
        _copies.set_class(obj, _copies.subclass(obj, name, method))
        return undo

    def _check(self, name: str) -> None:
        assert name in self.names.split(), f"the patch of {self.target} does not list {name}"


def describe() -> list[dict[str, str]]:
    """Returns the registry as `paceline doctor --json` prints it."""
    return [
        dataclasses.asdict(patch) | {"tested": TESTED[patch.package]}
        for patch in globals().values()
        if isinstance(patch, Patch)
    ]


# ---- for the whole process ----

IMPORTS = Patch(
    "python",
    "the import of PyTorch and the frameworks",
    "exec_module",
    "The run attaches without a line in the script.",
)
SAVE = Patch(
    "torch",
    "torch",
    "save",
    "All workers may save to one path, and a resumed script may replace a better file.",
)
SAFETENSORS = Patch(
    "torch", "safetensors.torch", "save_file", "A resumed script would replace the files of the epochs that it passes."
)
WRITE_BYTES = Patch(
    "python", "pathlib.Path", "write_bytes", "A script may give torch.save a buffer, and write the file itself."
)
EXIT = Patch("python", "sys", "exit", "Python tells no exit handler whether the script has failed.")
RENDEZVOUS = Patch(
    "torch",
    "the rendezvous handlers",
    "env tcp file",
    "The workers would compete for a port. No hook replaces a scheme.",
)
DDP = Patch("torch", "DistributedDataParallel", "forward", "Its reducer would overwrite the run's mean gradient.")
LOSSES = Patch(
    "torch",
    "torch._C._nn",
    "cross_entropy_loss nll_loss_nd",
    "A part weighs as much as its labels. A mode would slow each operator.",
)
BACKWARD = Patch(
    "torch",
    "torch.autograd",
    "backward",
    "No hook shows the loss before its backward pass, that a script trains at all, or that a CUDA graph captures it.",
)
CLIPPING = Patch(
    "torch",
    "torch.nn.utils",
    "clip_grad_norm_ clip_grads_with_norm_ clip_grad_value_",
    "Under --sync only the servers have a batch's gradient.",
)
CONSTRUCTORS = Patch(
    "torch",
    "optimizers, schedulers, GradScaler and AveragedModel",
    "__new__ __init__ __setstate__",
    "A script need not prepare them.",
)
HUB = Patch(
    "transformers",
    "Hugging Face's base classes",
    "save_pretrained push_to_hub",
    "One worker saves, and the run downloads its files.",
)
WANDB = Patch(
    "wandb", "wandb", "init", "A resumed script goes on with its runs. A variable would give all of them one id."
)
EXCEPTHOOK = Patch(
    "python", "sys", "excepthook", "The host shows Paceline's own errors once, and an error about RANK gets advice."
)

# ---- where another process may write the same files, or after the first torch.save to a file ----

FILES = Patch(
    "python",
    "os",
    "rename replace link remove unlink",
    "Another worker may have moved a file that torch.save has written.",
)
COPY = Patch(
    "python", "shutil", "copyfile", "A late worker would copy a newer checkpoint over the main worker's best one."
)
OPEN = Patch(
    "python",
    "builtins, io and pathlib.Path",
    "open",
    "A worker would empty the main worker's file, or that of a finished epoch.",
)

# ---- while a resumed script passes through finished epochs ----

OUTPUT = Patch("python", "sys.stdout and sys.stderr", "write", "The metrics of these epochs are false.")

# ---- during an audit ----

BATCH_NORM = Patch(
    "torch",
    "torch",
    "batch_norm",
    "An audit needs other statistics, and a dispatch mode cannot change the derivative.",
)
TRACING = Patch(
    "torch",
    "torch._higher_order_ops.utils",
    "_set_compilation_env",
    "An audit turns the compiler off, but FlexAttention needs it to find the tensors in a score_mod.",
)

# ---- in the first step on partitioned data ----

CLASS_WEIGHTS = Patch(
    "torch",
    "torch and torch._C._nn",
    "cross_entropy_loss nll_loss_nd binary_cross_entropy_with_logits",
    "All hosts need the same class weights, and no hook shows them.",
)

# ---- on the objects that train ----

OPTIMIZER = Patch(
    "torch",
    "the optimizer, scheduler and scaler",
    "step update",
    "A hook cannot leave out a step that must not count.",
)
GRADIENTS = Patch(
    "torch",
    "the class of the parameters, between backward() and the first use of a gradient",
    "grad",
    "Only that use shows which backward pass was a batch's last.",
)
AVERAGE = Patch(
    "torch", "a registered AveragedModel", "update_parameters", "Under --sync it needs the steps of other workers too."
)
LOADER = Patch(
    "torch",
    "the training loader and its sampler",
    "__iter__ __len__ _get_iterator set_epoch state_dict sampler batch_sampler watch_for_paceline",
    "The loader yields this worker's part of each batch, and has the run's position.",
)

# ---- frameworks ----

SHARDING = Patch(
    "torch",
    "FSDP, DeepSpeed and their options in frameworks",
    "__init__ __post_init__ fully_shard initialize init_distributed",
    "The run refuses them before they fail with an obscure error.",
)
TRAINER = Patch(
    "transformers",
    "Trainer and its parts",
    "__init__ main_process_first distributed_state train set_initial_training_values create_optimizer "
    "get_batch_samples training_step "
    "log on_train_begin on_step_end on_epoch_end call_event backward hyperparameter_search save_model "
    "_maybe_log_save_evaluate "
    "_save_checkpoint on_save _n_gpu _train_batch_size evaluation_loop prediction_step",
    "A callback can neither choose the batches, nor weight the loss, nor bring another worker's evaluation.",
)
ACCELERATE = Patch(
    "accelerate",
    "Accelerator and PartialState",
    "prepare accumulate save_state skip_first_batches is_main_process is_local_main_process on_main_process "
    "on_local_main_process "
    "load_state save_model wait_for_everyone _is_overflow",
    "The run needs the prepared objects, and only the main worker writes files.",
)
FABRIC = Patch(
    "lightning",
    "Fabric and its strategy",
    "__init__ setup_module setup_optimizer process_dataloader is_global_zero barrier save_checkpoint "
    "rank_zero_first print rank",
    "The run needs the objects that the script sets up, and only the main worker writes files.",
)
TUNER = Patch(
    "lightning",
    "Tuner and its callbacks",
    "lr_find scale_batch_size",
    "Each worker tunes by itself, and no hook shows that.",
)
LIGHTNING = Patch(
    "lightning",
    "Lightning's Trainer and its loops",
    "__init__ rank run on_advance_start _should_accumulate _num_ready_batches_reached _should_check_val_fx "
    "_make_zero_grad_fn "
    "resume_start callbacks log on_train_batch_end should_stop",
    "A strategy cannot choose the batches, or say when a step ends.",
)
