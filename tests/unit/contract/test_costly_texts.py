"""Texts that the scheduler parses in its own process take time and memory in proportion to them.

Nothing is timed. At these lengths a quadratic step takes hours, and so meets the test's time limit.
"""

from __future__ import annotations

import ast
import contextlib
import json
import tomllib
import tracemalloc
from collections.abc import Iterator
from fnmatch import fnmatchcase

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tinymlaas.client.fleet.fleet_devices import Devices
from tinymlaas.client.orders.feature_files import MAX_TOML_BYTES, read_features
from tinymlaas.contract import wire
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.fleets.device_conditions import read_condition
from tinymlaas.contract.job.client_messages import CompileRequested
from tinymlaas.contract.models.classes import MAX_CLASS_TEXT_CHARS, MAX_CLASSES, read_classes
from tinymlaas.contract.toml_text import MAX_KEY_PARTS, NotToml, load_toml
from tinymlaas.storage.fleet_store import FleetStore
from tinymlaas.storage.memory import MemoryStore


@contextlib.contextmanager
def at_most(mebibytes: int) -> Iterator[None]:
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] < mebibytes << 20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    ("start", "repeated", "end"),
    [
        ("names:\n - a", "\n     ", " b"),
        ("item", " ", "x"),
        ("item {} item", " ", "x"),
        ("item { id", " ", "x"),
        ("0", " ", "a\n1"),
        ("a:", " ", "b\nc"),
        ("['", "     \\'", ""),
        ("['a',", " ", "x"),
        ("['a',", "#,         \n", "x"),
        ("[1", "1", "x"),
        ("[1", " ", "x"),
        ("[1", "+-~", "1]"),
        ("[1,", "[", ""),
        ("names: [", " ", "]"),
        ("", "ab,", ""),
        ("", "1 a\n", ""),
    ],
)
def test_a_long_text_of_class_names_is_refused_cheaply(start: str, repeated: str, end: str) -> None:
    text = start + repeated * ((MAX_CLASS_TEXT_CHARS - 100) // len(repeated)) + end
    with at_most(32), pytest.raises(ValueError, match=r"^.{10,200}$"):
        read_classes(text)


NAMES = tuple(f"class {number}" for number in range(MAX_CLASSES))
NUMBERED = dict(enumerate(NAMES))
CONFIG = {"id2label": NUMBERED, "label2id": {name: n for n, name in NUMBERED.items()}}


@pytest.mark.parametrize(
    "text",
    [
        "\r\n".join(NAMES),
        repr(NUMBERED),
        json.dumps(CONFIG, indent="\t"),
        json.dumps({n: [f"n{n:08}", name] for n, name in NUMBERED.items()}, indent=4),
        "names:\n" + "".join(f"\n  - {name}  # a comment\n" for name in NAMES),
        "".join(f'item {{\n name: "/m/{n}"\n id: {n}\n display_name: "{name}"\n}}\n'
                for n, name in NUMBERED.items()),
    ],
    ids=["lines", "python", "config.json", "imagenet", "yaml", "label map"],
)  # fmt: skip
def test_maximum_class_count_fits_the_limits_in_every_format(text: str) -> None:
    assert read_classes(text) == NAMES


_NAME = st.text("ab'\"\\#,:()[]{}0é ", min_size=1).map(lambda name: f"x{name}x")


@settings(derandomize=True, max_examples=60)
@given(st.lists(_NAME, min_size=2), st.sampled_from(["", ",", ",  # it's (the) end\n"]))
def test_a_literal_is_read_as_python_reads_it(names: list[str], tail: str) -> None:
    pairs = {number: ("id", name) for number, name in enumerate(names)}
    for value in (names, dict(enumerate(names)), pairs):
        text = repr(value)[:-1] + tail + repr(value)[-1]
        assert ast.literal_eval(text) == value
        assert read_classes(text) == tuple(names)


@pytest.mark.parametrize(
    ("start", "repeated", "end"),
    [
        ("", "a.", "a = 1"),
        ("", '"a" . ', "a = 1"),
        ("", "'.'\t.", "a = 1"),
        ("", '"\\"".', "a = 1"),
        ("[", "a.", "a]"),
        ("x = {", "a.", "a = 1}"),
        ("x = ", "[", ""),
        ("x = ", "1", ""),
        ("", '."\\"', ""),
    ],
)
def test_costly_toml_is_refused_cheaply(start: str, repeated: str, end: str) -> None:
    text = start + repeated * ((MAX_TOML_BYTES - 100) // len(repeated)) + end
    with at_most(16), pytest.raises(UsageError, match="features is not TOML"):
        read_features(text.encode())


def test_toml_within_the_limit_is_parsed_normally() -> None:
    key = ".".join("a" * MAX_KEY_PARTS)
    text = f"# {'.' * 80}\nx = [{'0.5, ' * 100}]\nurl = 'https://a.b.c/d.e.pdf'\n{key} = 1\n"
    assert load_toml(text) == tomllib.loads(text)
    with pytest.raises(NotToml, match=r"more than 16 parts \(at line 4, column 2\)"):
        load_toml(text.replace(key, f"a.{key}"))


@pytest.mark.parametrize("memory", [[1] * 100_000, [{}] * 10_000])
def test_validation_errors_per_message_are_bounded(memory: list[object]) -> None:
    message = json.dumps({"data": {"device": {"memory": memory}}}, separators=",:").encode()
    with at_most(8), pytest.raises(wire.MalformedMessage, match="more than 16,384 values, or"):
        wire.parse(message, CompileRequested)


@pytest.fixture
def devices() -> Devices:
    return Devices(FleetStore(MemoryStore(), "acme"))


@pytest.mark.parametrize(
    "conditions", [["name=" + "[" * 60_000], ["name=" + "a*," * 1000], ["name=a"] * 33]
)
def test_expensive_device_conditions_are_refused(devices: Devices, conditions: list[str]) -> None:
    with pytest.raises(UsageError, match="to choose many devices, give them a label"):
        devices.devices(conditions)


def test_a_condition_may_list_thousands_of_names(devices: Devices) -> None:
    devices.add(["pump-7", "pump-4000", "valve-1"])
    listed = ",".join(f"Pump-{number}" for number in range(3000))
    found = devices.devices([f"name={listed}, valve-*"]).devices
    assert {each.facts.name for each in found} == {"pump-7", "valve-1"}


@settings(derandomize=True)
@given(st.text("ab*?[], ", max_size=6), st.text("ab[, ", max_size=3))
def test_device_condition_matches_like_a_shell_glob(patterns: str, value: str) -> None:
    wanted = any(fnmatchcase(value, p) for p in (patterns, *map(str.strip, patterns.split(","))))
    assert read_condition(f"name={patterns}").matches(value) == wanted


def test_labels_times_devices_is_bounded(devices: Devices) -> None:
    names = [f"d{number}" for number in range(100_000)]
    with at_most(8), pytest.raises(UsageError, match="label fewer devices at a time"):
        devices.add(names, {f"label{number}": "x" * 120 for number in range(32)})
