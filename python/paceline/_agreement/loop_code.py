"""Reads the source of the loops that are running, and finds the variables by which they decide something.

A script without a source file, as under `python -c`, has no such variables.
"""

from __future__ import annotations

import ast
import contextlib
import functools
import inspect
import linecache
import os
import sys
import traceback
from collections.abc import Iterable, Iterator, Sequence
from types import FrameType, FunctionType
from typing import NamedTuple

Path = tuple[object, ...]  # A name, followed by its attributes or constant keys.

_LIBRARIES = {"paceline", "torch", *sys.stdlib_module_names}
_CONVERSIONS = {"abs", "ceil", "float", "floor", "int", "item", "max", "min", "round"}
_SCHEDULER_CALLS = {"step", "step_update"}  # The second one is timm's.


class Use(NamedTuple):
    """A variable that a loop compares, that it gives to a scheduler, or from which it computes a learning rate."""

    path: Path
    line: int
    sets_rate: bool = False
    divisors: tuple[Path, ...] = ()  # The variables by which the loop divides it first.
    tests_zero: bool = False  # Whether the loop only compares it with 0.
    addends: tuple[ast.expr, ...] = ()  # The right sides of its `+=`.
    is_restored: bool = False  # Whether it belongs to `paceline.state()` or to a scheduler.

    def adds_size(self, rows: int, change: float) -> bool:
        """Says whether a statement such as `seen += len(x)` or `+= x.numel()` explains this change."""
        texts = list(map(ast.unparse, self.addends))
        if any(text.endswith(".numel()") for text in texts):
            return change > 0 and change % rows == 0
        return change == rows and any(text.startswith("len(") or text.endswith(("size(0)", "[0]")) for text in texts)


def script_frames() -> list[FrameType]:
    """Returns the open calls of the script and its packages, from the innermost one on."""
    frames = (frame for frame, _ in traceback.walk_stack(sys._getframe()))
    return [frame for frame in frames if str(frame.f_globals.get("__name__")).partition(".")[0] not in _LIBRARIES]


def place() -> str:
    """Names the line at which the script is, as in `train.py:12`."""
    frames = script_frames()
    for frame in [frame for frame in frames if frame.f_globals.get("__name__") == "__main__"] or frames:
        return f"{os.path.basename(frame.f_code.co_filename)}:{frame.f_lineno}"
    return ""


def loop_depth() -> int:
    """Returns the number of loops in whose bodies the script is. A generator that only passes batches on has none."""
    frames = [frame for frame in script_frames() if not frame.f_code.co_flags & inspect.CO_GENERATOR]
    return sum(len(_loops_around(frame.f_code.co_filename, frame.f_lineno)) for frame in frames)


@functools.lru_cache(maxsize=256)
def uses(file: str, line: int) -> list[Use]:
    """Returns the deciding variables of the loops around a line, and of the file's functions that these call."""
    loops = _loops_around(file, line)
    if not loops:
        return []
    inner, outer = _body_of(file, loops[-1]), _body_of(file, loops[0])
    # A sum that begins anew in each epoch decides nothing about the batches, and a validation may reuse its name.
    found = inner.uses() + [use for use in outer.uses() if use.path not in outer.reset]
    return [use._replace(addends=tuple(outer.addends.get(use.path, ()))) for use in dict.fromkeys(found)]


def rate_uses(function: FunctionType, names: Iterable[str], frames: Sequence[FrameType]) -> list[Use]:
    """Returns these variables of a function that computes a rate, with the attributes or keys that it names."""
    code, addends = function.__code__, dict[Path, list[ast.expr]]()
    for frame in frames:
        for loop in _loops_around(file := frame.f_code.co_filename, frame.f_lineno)[:1]:
            addends |= _body_of(file, loop).addends
    keys = [*code.co_names, *(key for key in code.co_consts if isinstance(key, str))]
    paths: list[Path] = [path for name in names for path in [(name,), *((name, key) for key in keys)]]
    return [Use(path, code.co_firstlineno, sets_rate=True, addends=tuple(addends.get(path, ()))) for path in paths]


@functools.lru_cache(maxsize=32)
def _body_of(file: str, loop: ast.AST) -> _Body:
    return _Body(loop, {node.name: node for node in _nodes_of(file) if isinstance(node, ast.FunctionDef)})


@functools.lru_cache(maxsize=32)
def _nodes_of(file: str) -> list[ast.For | ast.While | ast.FunctionDef]:
    with contextlib.suppress(SyntaxError, ValueError, RecursionError):
        nodes = ast.walk(ast.parse("".join(linecache.getlines(file))))
        return [node for node in nodes if isinstance(node, (ast.For, ast.While, ast.FunctionDef))]
    return []


def _loops_around(file: str, line: int) -> list[ast.AST]:
    """Returns them from the outermost one on."""
    return [
        node
        for node in _nodes_of(file)
        if not isinstance(node, ast.FunctionDef) and node.lineno <= line <= (node.end_lineno or 0)
    ]


class _Body:
    """The statements of a loop, and of the functions that it calls."""

    def __init__(self, loop: ast.AST, functions: dict[str, ast.FunctionDef]) -> None:
        self.reset: set[Path] = set()  # Variables that get a constant.
        self.addends: dict[Path, list[ast.expr]] = {}
        self._functions, self._entered = functions, set[str]()
        self._direct: list[Use] = []
        self._sources: dict[Path, list[Use]] = {}  # The variables from which the loop computes each one.
        self._arguments: dict[Path, list[Path]] = {}  # The same, with divisors and the arguments of calls.
        self._read(loop, set())

    def uses(self) -> list[Use]:
        """Follows assignments, so `done = seen / total` and `if done >= 1` make `seen` decide."""
        found = {(use.path, use.sets_rate, use.divisors, use.tests_zero): use for use in reversed(self._direct)}
        pending = list(found.values())
        while pending:
            use = pending.pop()
            sources = self._sources.get(use.path, [])
            for source in [Use(path, 0) for path in self._arguments.get(use.path, [])] if use.sets_rate else sources:
                divisors = tuple(sorted({*use.divisors, *source.divisors}, key=repr))
                if (key := (source.path, use.sets_rate, divisors, False)) not in found:
                    found[key] = Use(source.path, use.line, use.sets_rate, divisors)
                    pending.append(found[key])
        return list(found.values())

    def _read(self, root: ast.AST, own_names: set[str]) -> None:
        """`own_names` are the local variables of a called function, which the loop's frame does not have."""
        for node in ast.walk(root):
            self._direct += [use for use in self._uses_in(node) if use.path[0] not in own_names]
            if isinstance(node, ast.Assign) and not own_names:
                self._note_assignment(node)
            elif isinstance(node, ast.AugAssign) and (path := _path(node.target)):
                self.addends.setdefault(path, []).append(node.value)
            elif (function := self._called(node)) and function.name not in self._entered:
                self._entered.add(function.name)
                self._read(function, _local_names(function))

    def _note_assignment(self, node: ast.Assign) -> None:
        for target in node.targets:
            is_pairwise = isinstance(target, ast.Tuple) and isinstance(node.value, ast.Tuple)
            pairs = zip(target.elts, node.value.elts) if is_pairwise else [(target, node.value)]  # type: ignore[attr-defined]
            for name, value in pairs:
                path = _path(name)
                if isinstance(value, ast.Constant):
                    self.reset.add(path)
                self._sources.setdefault(path, []).extend(_terms(value))
                self._arguments.setdefault(path, []).extend(_paths_in([value]))

    def _uses_in(self, node: ast.AST) -> Iterator[Use]:
        if isinstance(node, ast.Compare) and not isinstance(node.ops[0], (ast.Is, ast.IsNot)):
            sides = [node.left, *node.comparators]
            has_zero = len(sides) == 2 and any(isinstance(side, ast.Constant) and side.value == 0 for side in sides)
            for side in sides:
                yield from (use._replace(tests_zero=has_zero and bool(_path(side))) for use in _terms(side))
        elif isinstance(node, ast.Assign) and _sets_rate(node):
            yield from (Use(path, node.lineno, sets_rate=True) for path in _paths_in([node.value]))
        elif isinstance(node, ast.Call) and (function := self._called(node)) and _only_sets_rates(function):
            yield from (Use(path, node.lineno, sets_rate=True) for path in _paths_in([*node.args, *node.keywords]))
        elif isinstance(node, ast.Call) and getattr(node.func, "attr", "") in _SCHEDULER_CALLS:
            for argument in (*node.args, *(keyword.value for keyword in node.keywords)):
                yield from _terms(argument)

    def _called(self, node: ast.AST) -> ast.FunctionDef | None:
        path = _path(node.func) if isinstance(node, ast.Call) else ()
        return self._functions.get(str(path[-1])) if path and path[:-1] in ((), ("self",)) else None


def _path(node: ast.AST) -> Path:
    """Returns an empty path for any other expression."""
    if isinstance(node, ast.Name):
        return (node.id,)
    if isinstance(node, ast.Attribute) and (owner := _path(node.value)):
        return (*owner, node.attr)
    if isinstance(node, ast.Subscript) and isinstance(node.slice, ast.Constant) and (owner := _path(node.value)):
        return (*owner, node.slice.value)
    return ()


def _paths_in(roots: Sequence[ast.AST]) -> list[Path]:
    return [path for root in roots for node in ast.walk(root) if (path := _path(node))]


def _terms(node: ast.AST, divisors: tuple[Path, ...] = ()) -> Iterator[Use]:
    """Yields the variables of an expression, without its divisors. A function may get a count only to log it."""
    if path := _path(node):
        yield Use(path, getattr(node, "lineno", 0), divisors=divisors)
    elif isinstance(node, ast.BinOp) and isinstance(node.op, (ast.Div, ast.FloorDiv)):
        yield from _terms(node.left, (*divisors, *_paths_in([node.right])))
    elif isinstance(node, ast.Call):
        if getattr(node.func, "id", getattr(node.func, "attr", "")) in _CONVERSIONS:
            for operand in node.args or ast.iter_child_nodes(node.func):
                yield from _terms(operand, divisors)
    elif isinstance(node, (ast.BinOp, ast.UnaryOp, ast.IfExp)):
        for child in ast.iter_child_nodes(node):
            yield from _terms(child, divisors)


def _sets_rate(node: ast.AST) -> bool:
    keys = [target.slice for target in getattr(node, "targets", ()) if isinstance(target, ast.Subscript)]
    return any(isinstance(key, ast.Constant) and key.value == "lr" for key in keys)


def _only_sets_rates(function: ast.FunctionDef) -> bool:
    """A function that also trains, or that copies the rate into a log, may get a count for another purpose."""
    nodes = list(ast.walk(function))
    values = [node.value for node in nodes if isinstance(node, ast.Assign) and _sets_rate(node)]
    only_copies = all(isinstance(getattr(value, "slice", None), ast.Constant) for value in values)
    attributes = {getattr(node, "attr", "") for node in nodes}
    return not only_copies and "param_groups" in attributes and "backward" not in attributes


def _local_names(function: ast.FunctionDef) -> set[str]:
    nodes = list(ast.walk(function))
    names = {node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)}
    names |= {node.arg for node in nodes if isinstance(node, ast.arg)}
    shared = {name for node in nodes if isinstance(node, (ast.Global, ast.Nonlocal)) for name in node.names}
    return (names | {function.name}) - shared - {"self"}
