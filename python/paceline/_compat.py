"""Every use of a private name of PyTorch. `_compat_huggingface.py` and `_compat_lightning.py` cover the frameworks.

tests/python/test_compat.py tests many of these functions, so look there first if a new version of PyTorch fails.
"""

from __future__ import annotations

import contextlib
import copy
import ctypes
import dataclasses
import datetime
import functools
import multiprocessing.forkserver
import sys
import traceback
import types
from collections.abc import Callable, Iterable, Iterator, Sequence
from operator import attrgetter
from typing import TYPE_CHECKING, Any, TypeVar, cast

import numpy
import torch
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils.data import DataLoader

from paceline import _copies, _patches

if TYPE_CHECKING:
    from torch._C._distributed_c10d import Store
    from torch._ops import HigherOrderOperator, OpOverload
    from torch.autograd.graph import Node


T = TypeVar("T")

_INCREMENTS_LISTS = torch.__version__ >= "2.5"  # The comparison parses both texts.
_TWISTER_BYTES = 4 * 624 + 4
_version = attrgetter("_version")
BatchNorm = torch.nn.modules.batchnorm._BatchNorm


def _by_type(*lists: Sequence[torch.Tensor]) -> list[list[list[torch.Tensor]]]:
    """Groups parallel lists by dtype, device and contiguity.

    The `_foreach_` kernels of some CUDA builds use a list's first dtype for all of it. One tensor in channels_last
    would make CUDA launch a kernel for each tensor of its list.
    """
    kinds = [[(one.dtype, one.is_cpu or one.device, one.is_contiguous()) for one in tensors] for tensors in lists]
    if all(len(set(of_list)) == 1 for of_list in kinds):
        return [list(map(list, lists))]
    groups: dict[object, list[tuple[torch.Tensor, ...]]] = {}
    for kind, row in zip(zip(*kinds), zip(*lists, strict=True)):
        groups.setdefault(kind, []).append(row)
    return [list(map(list, zip(*rows))) for rows in groups.values()]


def copy_all(targets: Sequence[torch.Tensor], sources: Sequence[torch.Tensor]) -> None:
    """Copies each source to its target, in few calls. Gradient mode must be off."""
    for group_targets, group_sources in _by_type(targets, sources):
        copy_alike(group_targets, group_sources)


def copy_alike(targets: list[torch.Tensor], sources: list[torch.Tensor]) -> None:
    """Does what `copy_all` does, in one call. A list on an accelerator must have one dtype and one device."""
    torch._foreach_copy_(targets, sources)


def scaled(tensors: list[torch.Tensor], factor: float) -> list[torch.Tensor]:
    """Multiplies tensors of one dtype and one device, in one call. With the factor 1 it returns them as they are."""
    return tensors if factor == 1 else list(torch._foreach_mul(tensors, factor))


def buffers_at(places: Iterable[tuple[torch.nn.Module, str]]) -> list[Any]:
    """Returns these attributes of modules. For a buffer, `getattr` takes ten times as long."""
    return [module._buffers[name] if name in module._buffers else getattr(module, name) for module, name in places]


def flatten(tensors: list[torch.Tensor]) -> torch.Tensor:
    """Returns the values of dense tensors as one vector. It does not copy a single contiguous tensor."""
    return torch._C._nn.flatten_dense_tensors(tensors)  # type: ignore[attr-defined, no-any-return, unused-ignore]


def unflatten(values: torch.Tensor, like: list[torch.Tensor]) -> list[torch.Tensor]:
    """Returns views of a vector, with the shapes of these tensors."""
    return list(torch._C._nn.unflatten_dense_tensors(values, like))  # type: ignore[attr-defined, unused-ignore]


def total_norm(tensors: list[torch.Tensor]) -> torch.Tensor:
    """Returns the Euclidean norm of tensors on one device. It adds in float32 at least."""
    is_narrow = all(tensor.dtype in (torch.float16, torch.bfloat16, torch.float32) for tensor in tensors)
    dtype = torch.float32 if is_narrow else None
    norms = [norm for (group,) in _by_type(tensors) for norm in torch._foreach_norm(group, 2, dtype=dtype)]
    norm: torch.Tensor = torch.linalg.vector_norm(torch.stack(norms if is_narrow else [one.float() for one in norms]))
    return norm


def has_scaled(scaler: torch.amp.GradScaler) -> bool:
    """Says whether the script has used this scaler.

    A script may make one on all machines, and use it only for float16.
    """
    return scaler.is_enabled() and scaler._get_scale_async() is not None


def loss_scale(scaler: torch.amp.GradScaler) -> float | torch.Tensor:
    """Returns what `get_scale` does, without waiting for the device."""
    scale = scaler._get_scale_async() if scaler.is_enabled() else None
    return scaler.get_scale() if scale is None else scale


def only_loss_scale(scalers: Iterable[torch.amp.GradScaler]) -> float | torch.Tensor:
    """Returns the `loss_scale` of the only scaler that the script has used, or 1."""
    used = list(filter(has_scaled, scalers))
    return loss_scale(used[0]) if len(used) == 1 else 1.0


def skips_overflow_itself(optimizer: object) -> bool:
    """Says whether a GradScaler calls the optimizer even after an overflow, as it does with fused ones."""
    return getattr(optimizer, "_step_supports_amp_scaling", False)


def decorated_cell(function: Callable[..., object]) -> types.CellType | None:
    """Returns the closure cell in which PyTorch's `_no_grad` keeps the function that it decorates."""
    return dict(zip(function.__code__.co_freevars, function.__closure__ or ())).get("func")


def count_writes(tensors: Iterable[torch.Tensor]) -> int:
    """Returns how often the tensors were changed in place. Writes through `.data` do not count."""
    return sum(map(_version, tensors))


def write_counts(tensors: Iterable[torch.Tensor]) -> list[int]:
    """Returns the terms of `count_writes`."""
    return list(map(_version, tensors))


def note_writes(tensors: list[torch.Tensor]) -> None:
    """Raises the version counters of tensors that C++ has written. A graph may have saved their old values."""
    for some in [tensors] if _INCREMENTS_LISTS else tensors:
        torch.autograd.graph.increment_version(some)


def after_backward(callback: Callable[[], None]) -> None:
    """Calls back when the running backward pass ends. Call it from a hook of that pass.

    Reentrant checkpointing runs a backward pass inside another one. Then this waits for the outermost one.
    """
    handles: list[torch.utils.hooks.RemovableHandle] = []

    def in_outer_pass(_: object) -> None:
        while handles:
            handles.pop().remove()
        after_backward(callback)

    def at_end() -> None:
        outer = torch._C._current_autograd_node()  # type: ignore[attr-defined, unused-ignore]
        following = [node for node, _ in outer.next_functions if node is not None] if outer is not None else []
        handles.extend(node.register_prehook(in_outer_pass) for node in following)
        if not following:
            callback()

    torch.autograd.Variable._execution_engine.queue_callback(at_end)


def on_gradient(tensor: torch.Tensor, hook: Callable[[torch.Tensor], None]) -> torch.utils.hooks.RemovableHandle:
    """Does what `register_hook` does, but PyTorch does not warn that a pickle of the tensor lacks the hook."""
    marked = torch.utils.hooks.unserializable_hook(functools.partial(hook))
    return cast("torch.utils.hooks.RemovableHandle", tensor.register_hook(marked))


def gradient_hooks(tensor: torch.Tensor) -> list[list[Callable[..., Any]]]:
    """Returns the hooks of `register_hook`, and those of `register_post_accumulate_grad_hook`."""
    return [list((hooks or {}).values()) for hooks in (tensor._backward_hooks, tensor._post_accumulate_grad_hooks)]


@contextlib.contextmanager
def before_accumulation(parameter: torch.Tensor, hook: Callable[[torch.Tensor], torch.Tensor]) -> Iterator[None]:
    """Passes each gradient through `hook` on its way into `.grad`.

    A tensor's own hook would also change the results of `autograd.grad`.
    """
    hooked: Any = None

    def hook_node(_: object) -> None:
        nonlocal hooked
        # A parameter gets another node when it moves to a device.
        if (node := torch._C._current_autograd_node()) is not hooked:
            last.close()
            hooked = node
            last.enter_context(
                hooked.register_prehook(lambda gradients: None if gradients[0] is None else (hook(gradients[0]),))
            )

    with contextlib.ExitStack() as last, on_gradient(parameter, hook_node):
        yield


class OperatorMode(TorchDispatchMode):
    """A dispatch mode that gets the arguments of each operator that `selects` accepts, by name.

    All other operators pass through.
    """

    supports_higher_order_operators = True

    def __init__(self, selects: Callable[[OpOverload], bool]) -> None:
        super().__init__()  # type: ignore[no-untyped-call, unused-ignore]
        self._selects = selects
        mode: type = type(self)
        for operator in torch._ops._higher_order_ops.values():  # Older versions do not know the flag above.
            _pass_through(operator, mode)
        # PyTorch wraps the class's `__torch_dispatch__` to hide it from its compiler. The first call would import that
        # compiler, which takes seconds in a loader's new process.
        if "torch._dynamo" not in sys.modules:
            vars(self)["__torch_dispatch__"] = self._dispatch

    @classmethod
    def is_infra_mode(cls) -> bool:
        """Otherwise torch.compile would never compile a function that it has met under this mode."""
        return True

    def call(self, name: str, arguments: dict[str, Any], run: Callable[..., Any]) -> object:
        """Returns the operator's result.

        `run` computes it, and takes new values for those arguments that the caller has given.
        """
        raise NotImplementedError

    def _dispatch(
        self, operator: OpOverload, _: object, args: Sequence[object] = (), kwargs: dict[str, object] | None = None
    ) -> object:
        kwargs = kwargs or {}
        if not self._selects(operator):
            return operator(*args, **kwargs)
        defaults = {argument.name: argument.default_value for argument in operator._schema.arguments}

        def run(**new: object) -> object:
            keywords = {name: new.get(name, value) for name, value in kwargs.items()}
            return operator(*map(new.get, defaults, args), **keywords)

        arguments = defaults | dict(zip(defaults, args)) | kwargs
        return self.call(operator._schema.name.removeprefix("aten::"), arguments, run)

    __torch_dispatch__ = _dispatch


@functools.cache
def _pass_through(operator: HigherOrderOperator, mode: type[OperatorMode]) -> None:
    with contextlib.suppress(RuntimeError, AssertionError):  # The operator knows this class already.
        operator.py_impl(mode)(lambda _, *args, **kwargs: operator(*args, **kwargs))


@functools.cache
def may_draw(operator: object) -> bool:
    """The fused kernels of other packages lack the tag."""
    if not isinstance(operator, torch._ops.OpOverload):
        return False
    return torch.Tag.nondeterministic_seeded in operator.tags or "dropout" in str(operator._schema)


@functools.cache
def is_product(operator: object) -> bool:
    """Says whether the operator multiplies matrices, and returns a new tensor."""
    names = (
        "mm",
        "addmm",
        "bmm",
        "baddbmm",
        "convolution",
        "_convolution",
        "_cudnn_rnn",
        "miopen_rnn",
        "mkldnn_rnn_layer",
    )
    return str(operator) in [f"aten.{name}.default" for name in names]


@contextlib.contextmanager
def without_operator_modes() -> Iterator[None]:
    """An audit's modes make each operator call Python several times, and Paceline's own work needs none of them."""
    with _without_function_modes(), torch.utils._python_dispatch._disable_current_modes():
        yield


@contextlib.contextmanager
def _without_function_modes() -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        while torch._C._len_torch_function_stack():
            stack.enter_context(torch.overrides._pop_mode_temporarily())
        yield


def is_in_backward() -> bool:
    return bool(torch._C._current_graph_task_id() != -1)


def is_in_compiler() -> bool:
    """Says whether the compiler's own code runs, which inspects the script's tensors."""
    return torch._guards.CompileContext.try_get() is not None


def never_compiled(function: Callable[..., object]) -> Callable[..., object]:
    """Does what `torch.compiler.disable` does, but imports the compiler only at the first call."""
    return cast("Callable[..., object]", torch._compile._disable_dynamo(function))


def is_capturing() -> bool:
    """Says whether a CUDA graph records this thread's kernels. Reading from the device would then fail."""
    if torch.compiler.is_compiling():
        return False
    return torch.cuda.is_initialized() and torch.cuda.is_current_stream_capturing()


def is_tracing() -> bool:
    """Says whether the compiler or a CUDA graph records the caller, so that a watcher must stay out."""
    return torch.compiler.is_compiling() or is_capturing()


def graph_nodes(roots: Iterable[Node | None], descends: Callable[[Any], bool] = bool) -> set[Node]:
    """Returns the nodes of an autograd graph, from the roots down to the first ones for which `descends` is false."""
    found, waiting = set(), list(roots)
    while waiting:
        node = waiting.pop()
        if node is not None and node not in found:
            found.add(node)
            if descends(node):
                waiting += [source for source, _ in node.next_functions]
    return found


def result_types(node: Node) -> list[torch.dtype]:
    """Returns the dtypes that a node of an autograd graph may have computed."""
    if node.name().startswith("CompiledFunction") and torch.cuda.is_initialized():
        return [torch.bfloat16]  # Compiled code may hide it.
    return output_types(node)


def output_types(node: Node) -> list[torch.dtype]:
    """Returns the dtypes of the tensors that a node of an autograd graph has returned. PyTorch 2.4 does not tell."""
    return [result.dtype for result in getattr(node, "_input_metadata", ())]


def scales_by_frequency(node: Node) -> bool:
    """Says whether a node of an autograd graph is a lookup with `scale_grad_by_freq`."""
    return bool(getattr(node, "_saved_scale_grad_by_freq", False))


def is_in_compiled_function() -> bool:
    """Says whether the caller would be compiled outside `without_compiling`.

    PyTorch then shows that only on the stack.
    """
    return any(
        frame.f_globals.get("__name__") == "torch._dynamo.eval_frame"
        for frame, _ in traceback.walk_stack(sys._getframe())
    )


def watch_cross_entropy(callback: Callable[..., None]) -> None:
    """Calls back with the result, input, target, weight and ignored index of each mean that `cross_entropy` or
    `nll_loss` takes.

    It wraps the functions below these, so it does not matter how a script has imported them. Compiled code and
    `torch.func` stay unseen.
    """

    def wrap(original: Callable[..., torch.Tensor]) -> Callable[..., torch.Tensor]:
        def call(*args: object, **kwargs: object) -> torch.Tensor:
            loss = original(*args, **kwargs)
            if _is_recorded(loss) and len(args) >= 5 and args[3] == torch.nn._reduction.get_enum("mean"):
                callback(loss, *args[:3], args[4])
            return loss

        return call

    for name in ("cross_entropy_loss", "nll_loss_nd"):
        wrapper = wrap(getattr(torch._C._nn, name))
        _patches.LOSSES.replace(torch._C._nn, name, wrapper)
        if hasattr(torch.jit, "script"):  # PyTorch 2.16 has removed TorchScript's compiler.
            torch.jit._builtins._register_builtin(wrapper, f"aten::{name}")


def _is_recorded(loss: object) -> bool:
    if is_tracing() or type(loss) is not torch.Tensor:
        return False
    return torch.is_grad_enabled() and not torch._C._are_functorch_transforms_active()


def forward_hooks(model: torch.nn.Module) -> list[Callable[..., object]]:
    return [
        hook
        for layer in model.modules()
        for hook in (*layer._forward_pre_hooks.values(), *layer._forward_hooks.values())
    ]


def unwrap(model: torch.nn.Module) -> torch.nn.Module:
    """Removes DataParallel and torch.compile(), so that a model has the same names on all machines."""
    while True:
        if isinstance(model, (torch.nn.DataParallel, torch.nn.parallel.DistributedDataParallel)):
            model = model.module
        elif isinstance(inner := getattr(model, "_orig_mod", None), torch.nn.Module):
            model = inner
        else:
            return model


def plain_name(name: str) -> str:
    """Returns the name that a tensor has if none of the model's layers is compiled."""
    return name.replace("_orig_mod.", "")


def inner_schedulers(scheduler: object) -> list[torch.optim.lr_scheduler.LRScheduler]:
    """Returns the schedulers inside a SequentialLR or a ChainedScheduler, at any depth."""
    return [nested for inner in getattr(scheduler, "_schedulers", []) for nested in (inner, *inner_schedulers(inner))]


def chained_schedulers(scheduler: torch.optim.lr_scheduler.ChainedScheduler) -> list[object]:
    return list(scheduler._schedulers)


def last_in_sequence(scheduler: torch.optim.lr_scheduler.SequentialLR) -> tuple[int, object]:
    """Returns the step at which the last scheduler begins, and that scheduler."""
    return int(max(scheduler._milestones, default=0)), scheduler._schedulers[-1]


def refresh_last_rates(scheduler: Any) -> None:
    """Makes `get_last_lr()` return the optimizer's current learning rates."""
    if hasattr(scheduler, "_last_lr"):
        scheduler._last_lr = [group["lr"] for group in scheduler.optimizer.param_groups]


def wrap_step(optimizer: torch.optim.Optimizer, wrapper: Callable[..., object]) -> None:
    """Makes `optimizer.step(...)` call `wrapper(step, ...)`. A hook could not leave the step out.

    Schedulers need a bound method, with the marks that they have put on the old one.
    """
    inner = optimizer.step

    @functools.wraps(inner)
    def step(_: object, *args: object, **kwargs: object) -> object:
        return wrapper(inner, *args, **kwargs)

    # Otherwise a scheduler warns if other workers have made the first steps.
    optimizer._opt_called = True  # type: ignore[attr-defined]
    _copies.hide(optimizer, "step")
    _patches.OPTIMIZER.replace(optimizer, "step", types.MethodType(step, optimizer))


def step_pre_hooks(optimizer: torch.optim.Optimizer) -> list[Callable[..., Any]]:
    """Returns the hooks that `optimizer.step` runs first, in their order."""
    shared = sys.modules["torch.optim.optimizer"]._global_optimizer_pre_hooks
    return [*shared.values(), *optimizer._optimizer_step_pre_hooks.values()]


def step_post_hooks(optimizer: torch.optim.Optimizer) -> list[Callable[..., object]]:
    """Returns the hooks that `optimizer.step` runs last, in their order."""
    shared = sys.modules["torch.optim.optimizer"]._global_optimizer_post_hooks
    return [*optimizer._optimizer_step_post_hooks.values(), *shared.values()]


def with_sampler(loader: DataLoader[T], sampler: Iterable[object], **options: object) -> DataLoader[T]:
    """Returns a copy of the loader that reads these batches. It keeps the loader's class and its other attributes."""
    result = copy.copy(loader)
    _patches.LOADER.replace(vars(result), "sampler" if loader.batch_sampler is None else "batch_sampler", sampler)
    vars(result).update(options, _iterator=None)
    return result


def draw_seeds_on_cpu(loader: DataLoader[object]) -> None:
    """A DataLoader draws its seed on the default device, which a generator of the CPU cannot serve."""
    if torch.get_default_device().type != "cpu":
        original = type(loader)._get_iterator

        def get_iterator(own: DataLoader[object]) -> object:
            with torch.device("cpu"):
                return original(own)

        _patches.LOADER.override(loader, "_get_iterator", get_iterator)


def preload_in_fork_server(module: str) -> None:
    """Adds to the modules that Python's fork server imports when it starts.

    The public function would replace the script's own list.
    """
    modules: list[str] = vars(multiprocessing.forkserver)["_forkserver"]._preload_modules
    if module not in modules:
        multiprocessing.set_forkserver_preload([*modules, module])


@dataclasses.dataclass
class _DeferredProcesses:
    """Stands in for the iterator of a persistent loader, until the loader's next loop resets it."""

    starting: Callable[[DataLoader[object]], contextlib.AbstractContextManager[None]]

    def _reset(self, loader: DataLoader[object]) -> None:
        with self.starting(loader):
            loader._iterator = loader._get_iterator()
        loader._iterator._reset(loader)

    def __reduce__(self) -> tuple[type[None], tuple[()]]:
        """A pickled loader gets None, as before its first loop."""
        return type(None), ()


def defer_processes(
    loader: DataLoader[object], starting: Callable[[DataLoader[object]], contextlib.AbstractContextManager[None]]
) -> None:
    """Makes a persistent loader behave as after its first loop.

    If it is ever read, its processes start inside `starting`.
    """
    if type(copy.copy(loader)).__iter__ is DataLoader.__iter__:  # A subclass may need more of its iterator.
        vars(loader)["_iterator"] = _DeferredProcesses(starting)


def has_begun_a_loop(loader: DataLoader[object]) -> bool:
    """Says whether a persistent loader has its processes, or has deferred them."""
    return loader.persistent_workers and getattr(loader, "_iterator", None) is not None


def has_processes(loader: DataLoader[object]) -> bool:
    return has_begun_a_loop(loader) and not isinstance(loader._iterator, _DeferredProcesses)


@contextlib.contextmanager
def without_compiling() -> Iterator[None]:
    """Compiled functions run as plain Python in the block, from PyTorch 2.6 on."""
    with contextlib.ExitStack() as stack:
        if "torch._dynamo.eval_frame" in sys.modules and hasattr(torch.compiler, "set_stance"):
            stack.enter_context(torch.compiler.set_stance("force_eager"))
            setup = getattr(sys.modules.get("torch._higher_order_ops.utils"), "_set_compilation_env", None)
            if setup and (cell := decorated_cell(setup)):
                stack.callback(_patches.TRACING.wrap_inside("_set_compilation_env", cell, _with_tracing))
            stack.enter_context(_without_flex_warning())
        yield


@contextlib.contextmanager
def _without_flex_warning() -> Iterator[None]:
    """FlexAttention would advise `torch.compile` to a script that uses it already."""
    module = sys.modules.get("torch.nn.attention.flex_attention")
    shown: set[str] = getattr(module, "_WARNINGS_SHOWN", set())
    added = {"flex_attention_performance"} - shown
    shown |= added
    try:
        yield
    finally:
        shown -= added


def _with_tracing(original: Callable[[], Iterator[None]]) -> Iterator[None]:
    """Lets FlexAttention or `torch.cond` trace the script's function, which generates no kernels.

    Only that trace finds the tensors that the function captures, such as a trained bias. Without it they get no
    gradient. The tracer cannot follow a function mode such as `WeightStash`.
    """
    with torch.compiler.set_stance("default"), _without_function_modes():
        yield from original()


def kept_iterators(loader: DataLoader[object]) -> list[str]:
    """Returns the attributes in which a subclass keeps an iterator for all epochs, as the loaders of Ultralytics and
    timm do.
    """
    kind = torch.utils.data.dataloader._BaseDataLoaderIter
    return [name for name, attribute in vars(loader).items() if isinstance(attribute, kind) and name != "_iterator"]


def when_cuda_starts(call: Callable[[], None]) -> None:
    """Does not start CUDA, so a script can still fork or choose its GPUs. If CUDA has started, it calls at once."""
    torch.cuda._lazy_call(call)


def rendezvous_handlers() -> dict[str, Callable[..., Iterator[tuple[Store, int, int]]]]:
    """Returns the functions with which `init_process_group` finds the other processes, by the scheme of its URL."""
    return sys.modules["torch.distributed.rendezvous"]._rendezvous_handlers  # type: ignore[no-any-return]


def is_numpy_seeded() -> bool:
    """`numpy.random.seed` drops the entropy that the global generator began with."""
    return numpy.random.mtrand._rand._bit_generator._seed_seq is None  # type: ignore[attr-defined]


def numpy_twister_bytes() -> bytes:
    """Returns the words and the position of NumPy's global Mersenne Twister. It is empty for any other generator."""
    generator = numpy.random.mtrand._rand._bit_generator
    is_twister = type(generator) is numpy.random.MT19937
    return ctypes.string_at(generator.ctypes.state_address, _TWISTER_BYTES) if is_twister else b""


def gloo_group(store: Store, rank: int, size: int, address: str | None, timeout: datetime.timedelta) -> Any:
    """Returns a group that listens on this IP address, or else where Gloo's own variables say."""
    gloo: Any = torch._C._distributed_c10d.ProcessGroupGloo
    if address is None:
        return gloo(store, rank, size, timeout)
    options = gloo._Options()
    options._devices, options._timeout = [gloo.create_device(hostname=address)], timeout
    return gloo(store, rank, size, options)


def non_blocking_nccl_options(timeout: datetime.timedelta) -> object:
    """Returns the options of a group whose calls of NCCL raise an error after the timeout.

    A blocking call would wait for ever.
    """
    options = torch.distributed.ProcessGroupNCCL.Options()
    options.config.blocking = 0
    options._timeout = timeout
    return options


def abort_group(backend: Any) -> None:
    """Ends the kernels of a device's backend that wait for a peer. PyTorch 2.6 has made this public."""
    (getattr(backend, "abort", None) or backend._shutdown)()


def leak(value: object) -> None:
    """Keeps Python from ever freeing the object."""
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(value))
