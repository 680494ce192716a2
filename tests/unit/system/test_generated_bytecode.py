"""Generated code is compiled once for all runs, and behaves as if it were compiled each time."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tinymlaas.system import generated_bytecode
from tinymlaas.system.generated_bytecode import BytecodeCache

PROGRAM = """
import dataclasses, inspect, sys, typing
from tinymlaas.system import generated_bytecode
if sys.argv[1]:
    generated_bytecode.__file__ = sys.argv[1] + "/module.py"
    generated_bytecode.enable()
compiled = []
sys.addaudithook(lambda name, _: name == "compile" and compiled.append(name))

@dataclasses.dataclass(frozen=True, order=True)
class Point:
    x: "int | None"
    y: tuple = dataclasses.field(default_factory=tuple)

@dataclasses.dataclass(frozen=True, order=True)
class Other:
    x: float
    y: tuple = (2,)

print(len(compiled))
print(Point(1), Other(1), Point(1) < Point(2), Point(1) == Other(1), hash(Point(1)))
print(typing.get_type_hints(Point), inspect.signature(Point), inspect.signature(Other))
"""


def run_program(folder: Path | str) -> tuple[int, str]:
    output = subprocess.check_output([sys.executable, "-c", PROGRAM, folder], text=True)
    compiled, _, rest = output.partition("\n")
    return int(compiled), rest


def test_a_second_run_compiles_nothing_and_gives_the_same(tmp_path: Path) -> None:
    (tmp_path / "__pycache__").mkdir()
    compiled, plain = run_program("")
    assert compiled > 0
    assert run_program(tmp_path)[1] == plain
    assert run_program(tmp_path) == (0, plain)


@pytest.mark.parametrize("damage", [b"", b"\xff\xff", b"N", b"{)\x03"])
def test_a_damaged_file_is_replaced(tmp_path: Path, damage: bytes) -> None:
    (path := tmp_path / "cache").write_bytes(damage)
    cache, names = BytecodeCache(str(path)), dict[str, object]()
    cache.execute("x = 6 * 7", names)
    cache.save()
    assert names["x"] == 42
    assert b"x = 6 * 7" in path.read_bytes()


def test_a_folder_that_cannot_be_written_is_no_error(tmp_path: Path) -> None:
    cache = BytecodeCache(str(tmp_path / "missing/cache"))
    cache.execute("x = 1", {})
    cache.save()
    assert not list(tmp_path.iterdir())


def test_a_full_cache_keeps_only_what_was_used(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(generated_bytecode, "_MAX_ENTRIES", 2)
    for source in ("a = 1", "b = 2", "c = 3"):
        cache = BytecodeCache(str(tmp_path / "cache"))
        cache.execute(source, {})
        cache.save()
    content = (tmp_path / "cache").read_bytes()
    assert (b"a = 1" in content, b"c = 3" in content) == (False, True)


def test_wrong_source_raises_as_usual(tmp_path: Path) -> None:
    with pytest.raises(SyntaxError):
        BytecodeCache(str(tmp_path / "cache")).compile("a b", "<string>", "eval")
