"""The uses of private names of torchdata's `StatefulDataLoader`, and of the keys of its `state_dict()`.

Without processes that state is flat. With processes it has a snapshot, and the number of batches that have followed.
"""

from __future__ import annotations

import copy
import itertools
import sys
from collections.abc import Iterator
from typing import Any

from torch.utils.data import DataLoader

State = dict[str, Any]

_SAMPLER, _ITERATOR, _YIELDED = "_index_sampler_state", "_sampler_iter_state", "_sampler_iter_yielded"
_SNAPSHOT, _SINCE_SNAPSHOT, _FINISHED = "_snapshot", "_steps_since_snapshot", "_iterator_finished"


def is_stateful(loader: object) -> bool:
    """A subclass with its own loop does not count, because its position may be anywhere."""
    kind: Any = getattr(sys.modules.get("torchdata.stateful_dataloader"), "StatefulDataLoader", ())
    return isinstance(loader, kind) and type(copy.copy(loader)).__iter__ is kind.__iter__


def loaded_state(loader: Any) -> State | None:
    """Returns the state from which the loader's next loop goes on, or None if that loop begins an epoch."""
    if getattr(loader, "_initial_iter_for_state_dict", False):  # An early `state_dict()` has begun the loop.
        return copy.deepcopy(dict(loader._iterator.state_dict()))
    return getattr(loader, "next_iter_state", None)


def set_loaded_state(loader: DataLoader[object], state: State | None) -> None:
    vars(loader).update(next_iter_state=copy.deepcopy(state), _initial_iter_for_state_dict=False, _iterator=None)


def batches_in(state: State) -> int:
    """Returns how many batches of its loop a state has passed."""
    if _SNAPSHOT in state:
        return int(state[_SNAPSHOT]["_snapshot_step"] + state[_SINCE_SNAPSHOT])
    return int(state["_num_yielded"])


def is_finished(state: State) -> bool:
    """Says whether the loop had ended. A loader that loads such a state begins the next epoch."""
    return bool(state[_FINISHED])


def sampler_part(state: State) -> State:
    """Returns a flat state with only the keys that decide the order."""
    main = state[_SNAPSHOT]["_main_snapshot"] if _SNAPSHOT in state else state
    kept = {key: main[key] for key in (_SAMPLER, _ITERATOR, _YIELDED)}
    return kept | {"_num_yielded": batches_in(state), _FINISHED: is_finished(state)}


def load_dataset(dataset: Any, state: State) -> None:
    """Loads the state of a map-style data set, if the loader has read it without processes."""
    if state.get("dataset_state") is not None:
        dataset.load_state_dict(state["dataset_state"])


def restore(sampler: Any, iterator: Any, part: State) -> Iterator[object]:
    """Returns the batches after a `sampler_part`. `iterator` is the new loop over the sampler."""
    if not (_has_state(sampler) or _has_state(iterator)):
        return itertools.islice(sampler, batches_in(part), None)
    if _has_state(sampler):
        sampler.load_state_dict(copy.deepcopy(part[_SAMPLER]))
    iterator = iter(sampler)
    if part[_ITERATOR] is not None:
        iterator.load_state_dict(copy.deepcopy(part[_ITERATOR]))
    for _ in range(batches_in(part) - part[_YIELDED]):
        next(iterator)
    return iterator  # type: ignore[no-any-return]


def moved(state: State, sampler: Any, iterator: Any, batches: int, has_ended: bool) -> State:
    """Returns a copy of a map-style loader's state, at the position of this loop over its sampler."""
    result: State = copy.deepcopy(state) | {_FINISHED: has_ended}
    if snapshot := result.get(_SNAPSHOT):
        main = snapshot["_main_snapshot"]
        snapshot.update(_snapshot_step=batches, _last_yielded_worker_id=(batches - 1) % main["_num_workers"])
    else:
        main = result
        main["_num_yielded"] = batches
    for key, owner in ((_SAMPLER, sampler), (_ITERATOR, iterator)):
        main[key] = copy.deepcopy(owner.state_dict()) if _has_state(owner) else None
    main[_YIELDED] = batches
    return result


def _has_state(owner: object) -> bool:
    return hasattr(owner, "state_dict") and hasattr(owner, "load_state_dict")
