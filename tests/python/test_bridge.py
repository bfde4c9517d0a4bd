"""Compares the Python package with paceline/python_bridge."""

import ast
import ctypes
import inspect
import json
import re
import subprocess
import typing

import pytest
from conftest import ROOT
from paceline._base import backend, watchdog
from paceline._base.environment import C_TYPES, library
from paceline._engines import group, lockstep, policy
from paceline._state import replica, sparse


@pytest.fixture
def interface():
    return json.loads(library().paceline_interface())


def values_of(header, name):
    """Returns the values of a C++ enum by their names in lower case."""
    text = re.sub(r"//.*", "", (ROOT / "paceline" / header).read_text())
    (body,) = re.findall(rf"enum class {name} : [\w:]+ {{([\w\s,]*)}}", text)
    return {word.lower(): value for value, word in enumerate(re.findall(r"\w+", body))}


def test_each_exported_function_has_a_signature(interface):
    symbols = subprocess.check_output(["nm", "--dynamic", "--defined-only", library()._name], text=True)
    assert set(re.findall(r" T (paceline_\w+)", symbols)) == set(interface["functions"])


def test_python_uses_exactly_these_functions_with_their_counts_of_arguments(interface):
    """ctypes accepts surplus arguments."""
    used = set()
    for path in (ROOT / "python/paceline").rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            match node:
                case ast.Attribute(attr=name) if name.startswith("paceline_"):
                    used.add(name)
                case ast.Call(func=ast.Attribute(attr=name), args=arguments) if name in interface["functions"]:
                    if not any(isinstance(argument, ast.Starred) for argument in arguments):
                        assert len(arguments) == len(interface["functions"][name]["arguments"]), (
                            f"{path}:{node.lineno}"
                        )
    assert used == set(interface["functions"])


def test_records_have_the_same_fields_and_types(interface):
    def json_type(hint):
        if typing.get_origin(hint):
            return list
        return dict if issubclass(hint, tuple) else hint

    for name, example in interface["records"].items():
        hints = typing.get_type_hints(getattr(backend, name, None) or getattr(group, name))
        assert {key: json_type(hint) for key, hint in hints.items()} == {
            key: type(value) for key, value in example.items()
        }, name


def test_each_field_of_an_assignment_reaches_python():
    """An assignment is no record, because Python turns some of its fields into callbacks."""

    def names_in(path, first_line, pattern):
        body = (ROOT / "paceline" / path).read_text().split(first_line)[1].split("\n}")[0]
        return set(re.findall(pattern, re.sub(r"//.*", "", body)))

    fields = names_in("lockstep/worker/script_state.h", "struct Assignment {", r"(\w+)(?: = .*)?;")
    sent = names_in("python_bridge/lockstep.cc", "std::string assignment_json(", r'{"(\w+)",')
    assert fields - sent == {"cost"}, "only the C++ worker needs the cost"
    source = inspect.getsource(lockstep.LockstepBackend.next) + inspect.getsource(lockstep.LockstepBackend._pause)
    assert set(re.findall(r'(?:fields|position)\["(\w+)"\]', source)) == sent


def test_structs_have_the_same_layout(interface):
    for name, layout in interface["layouts"].items():
        struct = getattr(sparse, f"_Kernel{name}")
        own = {key: (getattr(struct, key).offset, c_type) for key, c_type in struct._fields_}
        assert own == {key: (field["offset"], C_TYPES[field["type"]]) for key, field in layout["fields"].items()}
        assert ctypes.sizeof(struct) == layout["size"]


@pytest.mark.parametrize(
    "own, header, name",
    [
        (backend.AuditResult, "protocol/lockstep_messages.h", "AuditResult"),
        (backend.Certainty, "protocol/lockstep_messages.h", "Certainty"),
        (backend.Effect, "protocol/lockstep_messages.h", "Effect"),
        (backend.ValueSource, "protocol/lockstep_messages.h", "ValueSource"),
        (lockstep._Action, "lockstep/worker/script_state.h", "Action"),
        (lockstep._Outcome, "lockstep/worker/gradient_stepper.h", "Outcome"),
        (lockstep._Task, "lockstep/worker/merger.h", "Kind"),
        (policy._Answer, "python_bridge/exchange.h", "Answer"),
        (replica.BaseRole, "lockstep/worker/script_state.h", "BaseRole"),
    ],
)
def test_enums_have_the_same_values(own, header, name):
    assert {member.name.replace("_", "").lower(): member.value for member in own} == values_of(header, name)


def test_single_values_of_enums_are_the_same():
    precisions = {str(dtype).removeprefix("torch."): value for dtype, value in lockstep._PRECISIONS.items()}
    assert precisions.items() <= values_of("algo/compression/compressor.h", "Precision").items()
    assert values_of("protocol/common_messages.h", "Kind")["loading"] == watchdog._LOADING
