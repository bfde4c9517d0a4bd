"""Sync policies: when may a worker go on, and which gradients are applied?

A policy is a state machine. It is told events (somebody joined, pushed or left) and answers each
with a decision. The same events give the same decisions, live and simulated. Times are seconds
since the run began.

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
    """Names one gradient. Sorted by worker, incarnation (one stay of the worker in the run) and step."""

    worker: int
    incarnation: int
    step: int


class _Event:
    def __str__(self) -> str:
        return _paceline.event_text(*_told(self))


@dataclass(frozen=True)
class Joined(_Event):
    """A worker comes in, or comes back."""

    worker: int
    now: float = 0.0


@dataclass(frozen=True)
class Pushed(_Event):
    """Every server holds this gradient. A second push without a release is ignored."""

    worker: int
    step: int
    incarnation: int = 1
    now: float = 0.0

    @property
    def push(self) -> PushId:
        return PushId(self.worker, self.incarnation, self.step)


@dataclass(frozen=True)
class Left(_Event):
    """A worker is gone, or there is no batch left for it. What it pushed before still counts.

    With `may_return` its process may start again; then it comes back as `Joined`. If it is given up
    instead, it leaves once more, for good.
    """

    worker: int
    now: float = 0.0
    may_return: bool = False


Event = Joined | Pushed | Left


@dataclass
class Decision:
    """What must be done now, in this order.

    Parameters
    ----------
    apply : list of lists of PushId
        The updates; each becomes the next version. An update is one push, or the mean of several,
        sorted: ``apply=[sorted(pushes)]``.
    drop : list of PushId
        These are never applied; their workers are told.
    release : list of int
        These workers may start their next step from the newest version.
    reason : str
        Why, for people. Empty: nothing was decided.
    cancel : list of int
        These workers stop their step, before others are released. Each is out of the run, gives its
        samples back, and joins again when it has answered.
    """

    apply: list[list[PushId]] = field(default_factory=list)
    drop: list[PushId] = field(default_factory=list)
    release: list[int] = field(default_factory=list)
    reason: str = ""
    cancel: list[int] = field(default_factory=list)

    def __str__(self) -> str:
        """As the transcripts write it: "apply 0#0+1#0; release 0 1"."""
        fields = self.apply, self.drop, self.cancel, self.release, self.reason
        return _paceline.decision_text(_plain_fields("Decision", fields))


def _told(event: _Event) -> tuple[str, tuple[int, int, int], float]:
    if not isinstance(event, (Joined, Pushed, Left)):
        raise TypeError(f"{event!r} is no event; give a Joined, Pushed or Left")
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
    """A whole number, NumPy's too."""
    try:
        number = operator.index(value)
    except TypeError:
        number = None
    if number is None or isinstance(value, bool):
        raise TypeError(f"{name} is {value!r}; it must be a whole number")
    if not low <= number <= high:
        raise InvalidArgument(f"{name} is {number}", f"{low} to {high}")
    return number


def _text(name: str, value: Any) -> str:
    if not isinstance(value, str):
        raise TypeError(f"{name} is {value!r}; it must be a str")
    return value


class SyncPolicy:
    """A policy that can be told events. `make_policy` gives the library's own."""

    def __init__(self, machine: Any) -> None:
        self._machine = machine

    @property
    def spec(self) -> str:
        """Its spelling, as `make_policy` reads it: "ssp:3"."""
        return str(self._machine.spec)

    def step(self, event: Event) -> Decision:
        """Tells the policy of an event.

        Any event may come at any time. An event that makes no sense (a push of a worker that is not
        in, a second join) changes nothing and gives an empty decision.

        Raises
        ------
        ContractError
            If a policy of your own breaks the contract.
        """
        apply, drop, cancel, release, reason = self._machine.step(*_told(event))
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
    """A policy of your own: derive from it and write `joined`, `pushed` and `left`.

    These methods see only events that make sense, and each returns a `Decision` with a reason.
    `check_contract` tests whether the decisions are sound.

    `spec` is the policy's name in comparisons; without one it is the name of the class. A policy with
    `reserves_slots = True` is told with `away` that a worker may return; for others it has left.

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
        """The worker comes in, or comes back."""
        raise NotImplementedError(f"{type(self).__name__} has no joined(self, worker, now)")

    def pushed(self, push: PushId, now: float) -> Decision:
        """A released worker's gradient is there. From here on the worker waits to be released."""
        raise NotImplementedError(f"{type(self).__name__} has no pushed(self, push, now)")

    def left(self, worker: int, now: float) -> Decision:
        """The worker is gone. Do not wait for it; its pushes still count."""
        raise NotImplementedError(f"{type(self).__name__} has no left(self, worker, now)")

    def away(self, worker: int, now: float) -> Decision:
        """Only with `reserves_slots`: the worker is gone but may return.

        Later comes `joined` when it is back, or `left` when it is given up.
        """
        return self.left(worker, now)

    def step(self, event: Event) -> Decision:
        if "_machine" not in self.__dict__:
            # Weak: the policy owns the machine, which must not keep the policy alive.
            self._machine = _paceline.adopt(weakref.proxy(self))
        return super().step(event)

    # What the extension calls: one of these for each event, and `_checked` if it cannot read the answer.

    def _joined(self, worker: int, now: float) -> tuple[Any, ...]:
        return _fields("joined", self, self.joined(worker, now))

    def _pushed(self, worker: int, incarnation: int, step: int, now: float) -> tuple[Any, ...]:
        return _fields("pushed", self, self.pushed(PushId(worker, incarnation, step), now))

    def _left(self, worker: int, now: float) -> tuple[Any, ...]:
        return _fields("left", self, self.left(worker, now))

    def _away(self, worker: int, now: float) -> tuple[Any, ...]:
        return _fields("away", self, self.away(worker, now))

    def _checked(self, method: str, fields: tuple[Any, ...]) -> tuple[Any, ...]:
        return _plain_fields(f"{type(self).__name__}.{method[1:]}()", fields)


def _plain_fields(who: str, fields: tuple[Any, ...]) -> tuple[Any, ...]:
    """A decision's fields with lists in place of other collections, and NumPy's numbers as Python's;
    or an error that says what is wrong with them."""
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


def _fields(method: str, policy: Policy, decision: object) -> tuple[Any, ...]:
    if not isinstance(decision, Decision):
        raise TypeError(
            f"{type(policy).__name__}.{method}() returned {decision!r}; it must return a paceline.sync.Decision"
        )
    return decision.apply, decision.drop, decision.cancel, decision.release, decision.reason


def _items(who: str, name: str, value: Any, what: str) -> Iterable[Any]:
    if isinstance(value, Iterable) and not isinstance(value, (str, bytes, PushId)):
        return value
    raise TypeError(f"{who}: {name} is {value!r}; it must be a list of {what}")


def _pushes(who: str, name: str, value: Any) -> list[PushId]:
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


def _workers(who: str, name: str, value: Any) -> list[int]:
    workers = list(_items(who, name, value, "workers' ids"))
    for worker in workers:
        if not _is_number(worker, 32):
            raise TypeError(f"{who}: {name} holds {worker!r}; it must hold workers' ids, as push.worker")
    return list(map(operator.index, workers))


def _factory(policy: str | Callable[[], SyncPolicy]) -> Callable[[], str | Policy]:
    """What the extension calls for a fresh policy: gives a spelling or a `Policy`."""
    if isinstance(policy, str):
        return lambda: policy
    if not callable(policy):
        raise TypeError(
            f"a policy is {policy!r}; give a spelling ('ssp:3'), a class derived "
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
    """Tests a policy with random conversations.

    Each push must be applied or dropped once. Only workers that are in and wait may be released.
    Nobody may wait for ever. The same events must give the same decisions.

    Parameters
    ----------
    policy : class, function that makes a policy, or spelling
        Called twice or more for each conversation; it must give a fresh policy each time.
    seed : int
        The same seed gives the same conversations.
    events : int
        About how many events the policy is told in all.

    Raises
    ------
    ContractError
        Says what is broken, with the shortest conversation found that shows it.
    """
    _paceline.check_contract(_factory(policy), _count("seed", seed, 0, 2**64 - 1), _count("events", events, 1, 2**40))


def make_policy(spec: str) -> SyncPolicy:
    """Returns a built-in policy by its spelling: `"bsp"`, `"ssp:3"`, `"elastic_bsp:15,predictor=last"`.

    Raises
    ------
    InvalidArgument
        The spelling is wrong. The message names the nearest known policy.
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
        For each of n workers the times at which its steps are predicted to end, strictly rising. Rows
        may differ in length.

    Raises
    ------
    InvalidArgument
        Names row and value.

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
