"""Synchronization policies decide when a worker may start its next step, and which gradients are applied.

A policy is a state machine. It receives an event when a worker joins, pushes or leaves, and answers with a decision.
The same events give the same decisions in a live run and in the simulator. Times are in seconds since the run began.

Examples
--------
>>> policy = make_policy("ssp:1")
>>> print(policy.step(Joined(0)))
release 0
>>> print(policy.step(Pushed(0, step=0, now=1.5)))
apply 0#0; release 0
"""

from __future__ import annotations

import operator
import weakref
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from paceline import _paceline
from paceline.errors import InvalidArgument

__all__ = [
    "Decision",
    "Event",
    "Joined",
    "Left",
    "Policy",
    "PolicyEntry",
    "PushId",
    "Pushed",
    "Superstep",
    "SyncPolicy",
    "check_contract",
    "make_policy",
    "policies",
    "zipline",
]


class PushId(NamedTuple):
    """Identifies one gradient. A worker gets a new incarnation each time it joins. Ids sort by their fields."""

    worker: int
    incarnation: int
    step: int


class _Event:
    def __str__(self) -> str:
        return _paceline.event_text(*_event_fields(self))


@dataclass(frozen=True)
class Joined(_Event):
    """A worker joins or rejoins."""

    worker: int
    now: float = 0.0


@dataclass(frozen=True)
class Pushed(_Event):
    """All servers have received this gradient. A second push without a release is ignored."""

    worker: int
    step: int
    incarnation: int = 1
    now: float = 0.0

    @property
    def push(self) -> PushId:
        return PushId(self.worker, self.incarnation, self.step)


@dataclass(frozen=True)
class Left(_Event):
    """A worker has left, or has no more batches. Its earlier pushes still count.

    With `may_return`, its process may restart, and a `Joined` follows. If the run gives the worker up instead, a
    second and final `Left` follows.
    """

    worker: int
    now: float = 0.0
    may_return: bool = False


Event = Joined | Pushed | Left


@dataclass
class Decision:
    """A policy's answer to an event. The run carries out the actions in this order.

    Parameters
    ----------
    apply : list of lists of PushId
        The updates. Each one creates the next version of the model. An update is one push, or the mean of several
        sorted pushes: ``apply=[sorted(pushes)]``.
    drop : list of PushId
        Pushes that are never applied. The run notifies their workers.
    release : list of int
        Workers that may start their next step from the newest version.
    reason : str
        A human-readable explanation. It is empty if the policy has decided nothing.
    cancel : list of int
        Workers that abort their step before others are released. Each one leaves the run, returns its samples, and
        rejoins when it has answered.
    """

    apply: list[list[PushId]] = field(default_factory=list)
    drop: list[PushId] = field(default_factory=list)
    release: list[int] = field(default_factory=list)
    reason: str = ""
    cancel: list[int] = field(default_factory=list)

    def __str__(self) -> str:
        """Returns the form that transcripts use: "apply 0#0+1#0; release 0 1"."""
        fields = self.apply, self.drop, self.cancel, self.release, self.reason
        return _paceline.decision_text(_plain_fields("Decision", fields))


def _event_fields(event: _Event) -> tuple[str, tuple[int, int, int], float]:
    if not isinstance(event, (Joined, Pushed, Left)):
        raise TypeError(f"expected a Joined, Pushed or Left event, got {event!r}")
    worker = _count("worker", event.worker, 0, 2**32 - 1)
    try:
        now = float(event.now)
    except (TypeError, ValueError):
        raise TypeError(f"now is {event.now!r}; it must be a number") from None
    if isinstance(event, Pushed):
        incarnation = _count("incarnation", event.incarnation, 0, 2**64 - 1)
        return "pushed", (worker, incarnation, _count("step", event.step, 0, 2**64 - 1)), now
    if isinstance(event, Joined):
        return "joined", (worker, 0, 0), now
    return "away" if event.may_return else "left", (worker, 0, 0), now


def _count(name: str, value: Any, low: int, high: int) -> int:
    """Checks that the value is an integer from `low` to `high`. NumPy's integers count too."""
    try:
        number = operator.index(value)
    except TypeError:
        number = None
    if number is None or isinstance(value, bool):
        raise TypeError(f"{name} is {value!r}; it must be an integer")
    if not low <= number <= high:
        raise InvalidArgument(f"{name} is {number}", f"{low} to {high}")
    return number


def _text(name: str, value: object) -> str:
    if not isinstance(value, str):
        raise TypeError(f"{name} is {value!r}; it must be a str")
    return value


class SyncPolicy:
    """A policy that receives events. `make_policy` returns the built-in ones."""

    def __init__(self, machine: Any) -> None:
        self._machine = machine

    @property
    def spec(self) -> str:
        """The policy's specification, as `make_policy` takes it: "ssp:3"."""
        return str(self._machine.spec)

    def step(self, event: Event) -> Decision:
        """Sends an event to the policy, and returns its decision.

        Events may arrive in any order. An invalid event, such as a second join or a push of a worker that has not
        joined, changes nothing and gives an empty decision.

        Raises
        ------
        ContractError
            A custom policy has broken the contract.
        """
        apply, drop, cancel, release, reason = self._machine.step(*_event_fields(event))
        return Decision(
            [[PushId(*push) for push in pushes] for pushes in apply],
            [PushId(*push) for push in drop],
            release,
            reason,
            cancel,
        )

    def __repr__(self) -> str:
        return f"<policy {self.spec}>"


class Policy(SyncPolicy):
    """The base class of custom policies. Implement `joined`, `pushed` and `left`.

    These methods see only valid events, and each returns a `Decision` with a reason.
    `check_contract` tests whether the decisions are sound.

    `spec` is the policy's name in comparisons, and defaults to the name of the class. If a worker may return, a policy
    with `reserves_slots = True` gets a call of `away`. Other policies get a call of `left`.

    Examples
    --------
    >>> class Never(Policy):
    ...     "Nobody ever waits."
    ...     def joined(self, worker, now):
    ...         return Decision(release=[worker], reason=f"worker {worker} joins")
    ...     def pushed(self, push, now):
    ...         return Decision(apply=[[push]], release=[push.worker], reason="goes on")
    ...     def left(self, worker, now):
    ...         return Decision(reason=f"worker {worker} left")
    >>> check_contract(Never)
    """

    reserves_slots = False

    # So that a derived class need not call super().__init__().
    def __init__(self) -> None:
        pass

    @property
    def spec(self) -> str:
        return type(self).__name__

    def joined(self, worker: int, now: float) -> Decision:
        """Handles a worker that joins or rejoins."""
        raise NotImplementedError(f"{type(self).__name__} has no joined(self, worker, now)")

    def pushed(self, push: PushId, now: float) -> Decision:
        """Handles the gradient of a released worker. The worker now waits for its next release."""
        raise NotImplementedError(f"{type(self).__name__} has no pushed(self, push, now)")

    def left(self, worker: int, now: float) -> Decision:
        """Handles a worker that has left. Do not wait for it. Its pushes still count."""
        raise NotImplementedError(f"{type(self).__name__} has no left(self, worker, now)")

    def away(self, worker: int, now: float) -> Decision:
        """Handles a worker that has left but may return. It is called only with `reserves_slots`.

        `joined` follows when the worker is back, or `left` when the run gives it up.
        """
        return self.left(worker, now)

    def step(self, event: Event) -> Decision:
        if "_machine" not in self.__dict__:
            # The policy owns the machine, so the machine gets only a weak reference.
            self._machine = _paceline.adopt(weakref.proxy(self))
        return super().step(event)

    # The extension calls one of these for each event, and `_checked` if it cannot read the answer.

    def _joined(self, worker: int, now: float) -> tuple[object, ...]:
        return _fields("joined", self, self.joined(worker, now))

    def _pushed(self, worker: int, incarnation: int, step: int, now: float) -> tuple[object, ...]:
        return _fields("pushed", self, self.pushed(PushId(worker, incarnation, step), now))

    def _left(self, worker: int, now: float) -> tuple[object, ...]:
        return _fields("left", self, self.left(worker, now))

    def _away(self, worker: int, now: float) -> tuple[object, ...]:
        return _fields("away", self, self.away(worker, now))

    def _checked(self, method: str, fields: tuple[object, ...]) -> tuple[object, ...]:
        return _plain_fields(f"{type(self).__name__}.{method[1:]}()", fields)


_PlainFields = tuple[list[list[PushId]], list[PushId], list[int], list[int], str]


def _plain_fields(who: str, fields: tuple[object, ...]) -> _PlainFields:
    """Converts a decision's fields to lists and Python integers. Raises TypeError if a field is invalid."""
    apply, drop, cancel, release, reason = fields
    if not isinstance(reason, str):
        raise TypeError(f"{who}: reason is {reason!r}; it must be a str")
    updates = _items(who, "apply", apply, "lists of PushId")
    return (
        [_pushes(who, f"apply[{i}]", update) for i, update in enumerate(updates)],
        _pushes(who, "drop", drop),
        _workers(who, "cancel", cancel),
        _workers(who, "release", release),
        reason,
    )


def _fields(method: str, policy: Policy, decision: object) -> tuple[object, ...]:
    if not isinstance(decision, Decision):
        raise TypeError(
            f"{type(policy).__name__}.{method}() returned {decision!r}; it must return a paceline.sync.Decision"
        )
    return decision.apply, decision.drop, decision.cancel, decision.release, decision.reason


def _items(who: str, name: str, value: object, what: str) -> Iterable[Any]:
    if isinstance(value, Iterable) and not isinstance(value, (str, bytes, PushId)):
        return value
    raise TypeError(f"{who}: {name} is {value!r}; it must be a list of {what}")


def _pushes(who: str, name: str, value: object) -> list[PushId]:
    if name != "drop" and isinstance(value, PushId):
        raise TypeError(f"{who}: {name} is a PushId; an update is a list of them: apply=[[push]]")
    pushes = list(_items(who, name, value, "PushId"))
    for push in pushes:
        if not (isinstance(push, PushId) and all(map(_is_number, push, _PUSH_BITS))):
            raise TypeError(f"{who}: {name} holds {push!r}; it must hold PushId")
    return [PushId(*map(operator.index, push)) for push in pushes]


_PUSH_BITS = (32, 64, 64)


def _is_number(value: Any, bits: int) -> bool:
    try:
        return 0 <= operator.index(value) < 1 << bits
    except TypeError:
        return False


def _workers(who: str, name: str, value: object) -> list[int]:
    workers = list(_items(who, name, value, "workers' ids"))
    for worker in workers:
        if not _is_number(worker, 32):
            raise TypeError(f"{who}: {name} holds {worker!r}; it must hold workers' ids, as push.worker")
    return list(map(operator.index, workers))


def _factory(policy: str | Callable[[], SyncPolicy]) -> Callable[[], str | Policy]:
    """Returns the function from which the extension gets a fresh `Policy`, or the spec of a built-in one."""
    if isinstance(policy, str):
        return lambda: policy
    if not callable(policy):
        raise TypeError(
            f"a policy is {policy!r}; give a spec ('ssp:3'), a class derived "
            "from paceline.sync.Policy, or a function that makes one (lambda: MyPolicy(2)): each "
            "run needs a fresh one"
        )

    def make() -> str | Policy:
        made = policy()
        if isinstance(made, Policy):
            if "_used" in made.__dict__ or "_machine" in made.__dict__:
                raise ValueError(f"{policy!r} gave a policy that was used before; make a fresh one")
            made.__dict__["_used"] = True
            _text(f"{type(made).__name__}.spec", made.spec)
            return made
        if isinstance(made, SyncPolicy):
            return made.spec
        raise TypeError(f"{policy!r} made {made!r}; it must make a paceline.sync.Policy")

    return make


def check_contract(policy: str | Callable[[], SyncPolicy], *, seed: int = 1, events: int = 20_000) -> None:
    """Tests a policy with random sequences of events.

    Each push must be applied or dropped once. The policy may release only workers that have joined and are waiting.
    No worker may wait forever. The same events must give the same decisions.

    Parameters
    ----------
    policy : class, function that makes a policy, or spec string
        The test calls it at least twice for each sequence, and needs a fresh policy each time.
    seed : int
        The same seed gives the same sequences.
    events : int
        The approximate total number of events.

    Raises
    ------
    ContractError
        The policy breaks the contract. The message has the shortest failing sequence that the test has found.
    """
    _paceline.check_contract(_factory(policy), _count("seed", seed, 0, 2**64 - 1), _count("events", events, 1, 2**40))


def make_policy(spec: str) -> SyncPolicy:
    """Returns a built-in policy by its spec: `"bsp"`, `"ssp:3"`, `"elastic_bsp:15,predictor=last"`.

    Raises
    ------
    InvalidArgument
        The spec is invalid. The message names the nearest known policy.
    """
    return SyncPolicy(_paceline.adopt(_text("spec", spec)))


class PolicyEntry(NamedTuple):
    """A built-in policy, as `paceline list policies` lists it."""

    name: str
    spec: str
    example: str
    doc: str
    source: str
    file: str


def policies() -> list[PolicyEntry]:
    """Returns the built-in policies."""
    return [PolicyEntry(**entry) for entry in _paceline.policies()]


class Superstep(NamedTuple):
    """The result of `zipline`.

    `barrier` is the time at which the last worker arrives. `wait` is the longest wait, and `total_wait` the sum of all
    waits. `index` has the number of steps that each worker makes.
    """

    barrier: float
    wait: float
    total_wait: float
    index: list[int]  # type: ignore[assignment]  # The field hides tuple.index.


def zipline(rows: Sequence[Sequence[float]]) -> Superstep:
    """Chooses the barrier at which the first worker to arrive waits least.

    Parameters
    ----------
    rows : a list of rows, or a NumPy array [n, R]
        The predicted end times of each worker's steps, strictly increasing. Rows may differ in length.

    Raises
    ------
    InvalidArgument
        A row is invalid. The message names the row and the value.

    Examples
    --------
    >>> zipline([[1.0, 2.0, 3.0], [2.9, 5.8]])
    Superstep(barrier=3.0, wait=0.10000000000000009, total_wait=0.10000000000000009, index=[3, 1])

    References
    ----------
    Zhao et al., "Elastic Bulk Synchronous Parallel Model for Distributed Deep Learning", ICDM 2019.
    """
    try:
        ends = [[float(end) for end in row] for row in rows]
    except (TypeError, ValueError):
        raise TypeError(f"rows is {rows!r}; it must be a list of lists of numbers") from None
    return Superstep(*_paceline.zipline(ends))
