"""Copies a script's model or gradients to the worker's memory, and the merged model back."""

from __future__ import annotations

import hashlib
from typing import TYPE_CHECKING, Any

from paceline import server_state
from paceline.errors import InvalidArgument
from paceline.views import Memory, PinnedCopies

if TYPE_CHECKING:
    import pathlib
    from collections.abc import Callable

__all__ = ["Exchange"]

_PIECE = 1 << 24  # numbers
_SAMPLED = 64  # numbers of a parameter, in a fingerprint


class Exchange:
    """Copies the parameters that train, and running statistics. Made when the worker joins the run.

    Parameters
    ----------
    models, optimizers
        What `prepare` got.
    pushes
        True: this worker sends gradients, and the servers apply them. False: it sends its model.
    after_refresh
        The script's function. `write` calls it.

    Raises
    ------
    InvalidArgument
        No parameter trains, one is complex, or the servers cannot do what the optimizer does.
    """

    def __init__(
        self, models: list[Any], optimizers: list[Any], pushes: bool, after_refresh: Callable[[], object] | None = None
    ) -> None:
        import torch

        self._models = [_inside(each) for each in models]
        self._optimizers = optimizers
        self.pushes = pushes
        self._after_refresh = after_refresh
        self._shapes: dict[str, Any] = {}  # of what travels, by name
        found = self._find()
        if not found:
            raise InvalidArgument("no parameter of the model is trained", "set requires_grad")
        if strange := [name for name, each in found.items() if each.is_complex()]:
            raise InvalidArgument(
                f"Paceline cannot merge complex parameters: {', '.join(strange[:5])}",
                "store real numbers, and call torch.view_as_complex() in forward()",
            )
        group, self.optimizer_configs = self._groups(found)
        # Each group in one piece: the servers keep one state for it.
        self._tensors = dict(sorted(found.items(), key=lambda item: group.get(id(item[1]), -1)))
        self._shapes = {name: each.shape for name, each in self._tensors.items()}
        self._buffers = {  # as the servers have them
            name: each.detach().clone()
            for name, each in self._tensors.items()
            if not isinstance(each, torch.nn.Parameter)
        }
        self.description = [
            {
                "name": name,
                "shape": list(each.shape),
                "is_buffer": name in self._buffers,
                "aliases": [other for other in self._names(each) if other != name],
                "group": group.get(id(each), 0),
            }
            for name, each in self._tensors.items()
        ]
        # What the servers' optimizer begins with.
        self.start = server_state.give(optimizers[0], self._tensors, self.optimizer_configs) if pushes else (torch.empty(0), [])
        self.is_other: bool | None = None  # the first model from the run differed from the script's
        self._is_broken = False  # the model that was read last: something in it is not a number
        self._rounded: dict[str, list[Any]] = {}  # what bf16 or fp16 has taken from the merged model
        self._copies = PinnedCopies()
        self._trained = self._fingerprint()
        for optimizer in () if pushes else optimizers:
            optimizer.register_step_post_hook(self.mark_trained)

    def parameters(self) -> list[Any]:
        return [each for name, each in self._tensors.items() if name not in self._buffers]

    def mark_trained(self, *_: Any) -> None:
        """A step or a merge has made the parameters what they are now."""
        if not self.pushes:
            self._trained = self._fingerprint()

    def is_as_trained(self) -> bool:
        """False if the script has changed the model since: it has loaded its best weights, say. That is no training."""
        (writes, values), (writes_then, values_then) = self._fingerprint(), self._trained
        is_same = all(now.tolist() == then.tolist() for now, then in zip(values, values_then))
        return is_same and writes == writes_then and self._find().keys() == self._shapes.keys()

    def _fingerprint(self) -> tuple[int, list[Any]]:
        """The writes that PyTorch has counted, and a few values: it counts none through `.data`. Waits for no GPU."""
        parameters = self.parameters()
        ends = parameters[:1] + parameters[-1:]
        values = [each.detach().as_strided([min(each.numel(), _SAMPLED)], [1]).clone() for each in ends]
        return sum(each._version for each in parameters), values

    def read(self, memory: Memory) -> None:
        """Copies the models into the worker's memory, for a merge."""
        tensors = self._travelling()
        shards, views = memory.views(self._shapes)
        is_finite = True
        for name, each in self._copies.read(tensors):
            is_finite &= views[name].take(each)
            if name in self._rounded:
                views[name].add(self._rounded[name])
        self._is_broken = not is_finite and any(bool(each.isnan().any()) for each in shards)

    def write(self, memory: Memory) -> None:
        """Overwrites the script's model with the merged one."""
        tensors = self._travelling()
        _, views = memory.views(self._shapes)
        if self.is_other is None:
            self.is_other = any(
                view.differs(tensors[name]) for name, view in views.items() if name not in self._buffers
            )

        def fill(name: str, copy: Any) -> None:
            views[name].give(copy)
            if copy.element_size() < 4 and not self.pushes:  # the servers keep float32
                self._rounded[name] = views[name].lost_in(copy)

        self._copies.write(tensors, fill)
        if self._after_refresh:
            self._after_refresh()
        self.mark_trained()
        if self._is_broken:
            for optimizer in self._optimizers:
                optimizer.state.clear()
        if self.pushes:
            self._buffers = {name: tensors[name].clone() for name in self._buffers}

    def read_gradient(self, memory: Memory, is_skipped: bool) -> list[float]:
        """Copies the gradient for the servers. Returns the learning rate of each group, or an empty list if it is not finite.

        is_skipped: the script makes no step of it.
        """
        tensors = self._travelling()
        _, views = memory.views(self._shapes)
        found = {}
        for name in () if is_skipped else views:
            if name in self._buffers:  # the servers take off what is pushed
                old, new = self._buffers[name], tensors[name]
                found[name] = (old - new).masked_fill_(old == new, 0)  # a mask may hold -inf
            elif (gradient := tensors[name].grad) is not None:
                found[name] = gradient.to_dense() if gradient.is_sparse else gradient
        is_finite = True
        for name, each in self._copies.read(found):
            is_finite &= views[name].take(each)
        for name in views.keys() - found.keys():
            views[name].clear()
        groups = self._optimizers[0].param_groups
        if [_config_of(self._optimizers[0], group) for group in groups] != self.optimizer_configs:
            raise InvalidArgument(
                "with local_steps=1 the learning rate may change, and momentum and weight decay may not",
                "give OneCycleLR cycle_momentum=False, or leave local_steps out",
            )
        return [0.0 if is_skipped else float(group["lr"]) for group in groups] if is_finite else []

    def fetch_state(self, folder: pathlib.Path, version: Callable[[], int], save: Callable[[], str | None]) -> None:
        """Copies the servers' optimizer state into the script's optimizer. See `server_state.fetch`."""
        server_state.fetch(self._optimizers[0], self._tensors, self.optimizer_configs, folder, version, save)

    def frozen_hash(self) -> str:
        """Returns a hash of the frozen parameters, which all machines must share. It is empty if there are none.

        It hashes sums over their bits, because sums are as fast as memory.
        """
        import torch

        words = {1: torch.int8, 2: torch.int16, 4: torch.int32, 8: torch.int64}
        travelling = {id(each) for each in self._tensors.values()}
        digest = hashlib.sha256()
        found = False
        for model in self._models:
            for name, each in model.named_parameters():
                if id(each) in travelling or each.numel() == 0 or each.element_size() not in words:
                    continue
                found = True
                bits = each.detach().contiguous().view(-1).view(words[each.element_size()])
                sums = [  # in pieces, as PyTorch makes numbers of 8 bytes out of them
                    sum(piece.sum(dtype=torch.int64).item() for piece in part.split(_PIECE))
                    for part in (bits, bits[::7], bits[::11])
                ]
                digest.update(repr((name, tuple(each.shape), sums)).encode())
        return digest.hexdigest() if found else ""

    def _travelling(self) -> dict[str, Any]:
        if not self.pushes:
            self._tensors = self._find()
        elif self._buffers:  # a module may put a new one in place of an old one
            buffers = {
                self._name(number, name): each
                for number, model in enumerate(self._models)
                for name, each in model.named_buffers()
            }
            self._tensors |= {name: buffers[name] for name in self._buffers if name in buffers}
        if self._tensors.keys() != self._shapes.keys():
            raise InvalidArgument(
                "the model has changed since the first batch: "
                + ", ".join(sorted(self._tensors.keys() ^ self._shapes.keys())[:5]),
                "make its layers, and set requires_grad, before the training loop",
            )
        return self._tensors

    def _find(self) -> dict[str, Any]:
        found: dict[str, Any] = {}
        for number, model in enumerate(self._models):
            kept = model.state_dict(keep_vars=True).keys()
            trained = {
                name: each
                for name, each in model.named_parameters()
                if (each.requires_grad or self._name(number, name) in self._shapes) and each.numel() > 0
            }
            buffers = {
                name: each
                for name, each in model.named_buffers()
                if name in kept and each.is_floating_point() and each.numel() > 0
            }
            known = {id(each) for each in found.values()}  # of a module that was given twice
            for name, each in {**trained, **buffers}.items():
                if id(each) not in known:
                    found[self._name(number, name)] = each
        return found

    def _name(self, number: int, name: str) -> str:
        name = name.replace("_orig_mod.", "")  # of a layer that only some machines compile
        return f"{number}.{name}" if len(self._models) > 1 else name

    def _names(self, tensor: Any) -> list[str]:
        """Returns all names of a tied parameter."""
        return [
            self._name(number, name)
            for number, model in enumerate(self._models)
            for name, each in model.named_parameters(remove_duplicate=False)
            if each is tensor
        ]

    def _groups(self, tensors: dict[str, Any]) -> tuple[dict[int, int], list[dict[str, Any]]]:
        """Returns each parameter's group and each group's optimizer config, if gradients are pushed."""
        if not self.pushes:
            return {}, []
        if len(self._optimizers) != 1:
            raise InvalidArgument(
                f"with local_steps=1 the servers apply the gradients of one optimizer, not of {len(self._optimizers)}",
                "leave local_steps out",
            )
        groups = self._optimizers[0].param_groups
        owner = {id(each): number for number, group in enumerate(groups) for each in group["params"]}
        strange = [
            name for name, each in tensors.items() if getattr(each, "requires_grad", False) and id(each) not in owner
        ]
        if strange:
            raise InvalidArgument(
                f"the optimizer does not train {', '.join(strange[:5])}",
                "set requires_grad = False for what is not trained, or leave local_steps out",
            )
        return owner, [_config_of(self._optimizers[0], group) for group in groups]


def _inside(model: Any) -> Any:
    """Unwraps DataParallel and torch.compile(), so that the model's names are the same on all machines."""
    import torch

    parallel = (torch.nn.DataParallel, torch.nn.parallel.DistributedDataParallel)
    while isinstance(model, parallel) or hasattr(model, "_orig_mod"):
        model = model.module if isinstance(model, parallel) else model._orig_mod
    return model


def _config_of(optimizer: Any, group: dict[str, Any]) -> dict[str, Any]:
    """Returns the group's optimizer config for the servers, with the keys of [optimizer]."""
    import torch

    names = {torch.optim.SGD: "sgd", torch.optim.Adam: "adam", torch.optim.AdamW: "adamw"}
    name = names.get(type(optimizer))
    unknown = [key for key in ("dampening", "maximize", "amsgrad") if group.get(key)]
    if name is None or unknown:
        kind = f"{type(optimizer).__name__}" + (f" with {unknown[0]}" if name else "")
        raise InvalidArgument(
            f"with local_steps=1 the servers apply SGD, Adam and AdamW, and not {kind}",
            "leave local_steps out: then any optimizer trains",
        )
    if group.get("decoupled_weight_decay"):
        name = "adamw"
    config = {"name": name, "weight_decay": group["weight_decay"]}
    if name == "sgd":
        return config | {"momentum": group["momentum"], "nesterov": group["nesterov"]}
    beta1, beta2 = group["betas"]
    return config | {"beta1": float(beta1), "beta2": float(beta2), "eps": group["eps"]}
