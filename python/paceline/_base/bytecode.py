"""Reads from a script's code how it uses Paceline's functions."""

from __future__ import annotations

import ast
import dis
import functools
import itertools
import linecache
import traceback
from collections.abc import Iterator, Mapping
from types import CodeType, FrameType, FunctionType, ModuleType
from typing import Literal

_Limit = Literal["iterations", "steps", None]
_FOR_ITER = dis.opmap["FOR_ITER"]
_STORES = ("STORE_FAST", "STORE_NAME", "STORE_GLOBAL", "STORE_DEREF", "STORE_ATTR")


def mentions(frame: FrameType, name: str) -> bool:
    """Says whether `paceline.<name>` stands in the code of the frame and its callers, or in the functions that they can see.

    The script may never run that line, and a line further away goes unnoticed. The caller must be safe against both.
    """
    for each, _ in traceback.walk_stack(frame):
        functions = (function for value in list(each.f_globals.values()) for function in _functions_in(value))
        if _mentions(each.f_code, each.f_globals, name) or any(_mentions(one.__code__, one.__globals__, name) for one in functions):
            return True
    return False


@functools.lru_cache(maxsize=256)
def keeps_or_compares(code: CodeType, offset: int) -> bool:
    """Says whether the result of the call at `offset` goes into a variable, or its line compares with a limit. Logging does neither."""
    lines = {place: line for begin, end, line in code.co_lines() for place in range(begin, end, 2)}
    later = (each for each in dis.get_instructions(code) if each.offset > offset)
    rest = list(itertools.takewhile(lambda each: lines.get(each.offset) == lines.get(offset), later))
    is_kept = any(each.opname.startswith(_STORES) for each in rest[:3])  # `step = steps() + 1` counts too.
    return is_kept or any(each.opname == "COMPARE_OP" and each.argval[0] in "<>" for each in rest)


def loop_limits(frame: FrameType) -> set[_Limit]:
    """Says which count ends each `for` loop that now waits for an item, in this frame or a caller."""
    frames = (each for each in traceback.walk_stack(frame) if not str(each[0].f_globals.get("__name__")).startswith("paceline."))
    return {_limit_of(each.f_code.co_filename, line) for each, line in frames if each.f_code.co_code[each.f_lasti] == _FOR_ITER}


@functools.lru_cache(maxsize=256)
def _limit_of(file: str, line: int) -> _Limit:
    try:
        nodes = ast.walk(ast.parse("".join(linecache.getlines(file))))
        loop = next(each for each in nodes if isinstance(each, ast.For) and each.lineno <= line < each.body[0].lineno)
    except (SyntaxError, StopIteration):  # The source is missing, or has changed.
        return None
    counters = {ast.unparse(loop.target.elts[0])} if isinstance(loop.target, ast.Tuple) and "enumerate" in _names(loop.iter) else set()
    steps: set[str] = set()
    for each in loop.body:
        if isinstance(each, ast.AugAssign) and isinstance(each.op, ast.Add):
            counters.add(ast.unparse(each.target))
        elif isinstance(each, ast.Assign) and isinstance(each.value, ast.BinOp) and counters & _names(each.value):
            counters.add(ast.unparse(each.targets[0]))
        elif isinstance(each, ast.If) and ast.unparse(each.test).endswith((".sync_gradients", "should_step()")):
            steps |= {ast.unparse(inner.target) for inner in each.body if isinstance(inner, ast.AugAssign)}
    branches = (each for each in ast.walk(loop) if isinstance(each, ast.If))
    exits = [_names(each.test) for each in branches if isinstance(each.body[-1], (ast.Break, ast.Return))]
    if _names(loop.iter) & {"islice", "itertools.islice", "range"} or any(counters & each for each in exits):
        return "iterations"
    return "steps" if exits and all(steps & each for each in exits) else None


def _names(node: ast.AST) -> set[str]:
    return {ast.unparse(each) for each in ast.walk(node) if isinstance(each, (ast.Name, ast.Attribute))}


def _functions_in(value: object, depth: int = 2) -> Iterator[FunctionType]:
    """It asks only for types, because a lazy object runs code when somebody reads its attributes."""
    if type(value) is FunctionType:
        yield value
    elif depth and (issubclass(type(value), type) or (type(value) is ModuleType and "paceline" in vars(value))):
        for each in list(vars(value).values()):
            yield from _functions_in(each, depth - 1)


def _mentions(code: CodeType, names: Mapping[str, object], name: str) -> bool:
    if name in code.co_names and not str(names.get("__name__")).startswith("paceline."):
        if getattr(names.get(name), "__module__", None) == "paceline.script":
            return True
        for owner, attribute in itertools.pairwise(each for each in dis.get_instructions(code) if each.opname != "EXTENDED_ARG"):
            if attribute.argval == name and "paceline" in (owner.argval, getattr(names.get(owner.argval), "__name__", None)):
                return True
    return any(_mentions(each, names, name) for each in code.co_consts if isinstance(each, CodeType))
