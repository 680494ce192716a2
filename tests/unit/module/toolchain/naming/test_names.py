"""What a module is called: as ever for an ordinary file, and never as something of a platform."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import TypeAdapter

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.module.compiler import CIdentifier
from tinymlaas.contract.names import RESERVED_NAMES, module_name, symbol_prefix, to_identifier

IDENTIFIER = TypeAdapter(CIdentifier)


@pytest.mark.parametrize(
    ("stem", "name"),
    [
        ("digits", "digits"),
        ("Small-1", "small_1"),
        ("kws.v1.int8", "kws_v1_int8"),
        ("2024-01", "m_2024_01"),
        ("Modèle", "mod_le"),
        ("x" * 50, "x" * 40),
        ("---", "model"),
        # No letter from a to z: these were all called "model" once.
        ("温度", "u6e29_u5ea6"),
        ("湿度2", "u6e7f_u5ea6_2"),
        ("ＫＷＳ", "kws"),
        ("É", "e"),
    ],
)
def test_a_module_has_the_name_of_its_model(stem: str, name: str) -> None:
    assert module_name(stem) == name


def test_long_non_latin_names_stay_distinct() -> None:
    one, other = (
        module_name("異常検知モデル温度センサー"),
        module_name("異常検知モデル湿度センサー"),
    )
    assert one != other
    assert len(one) <= 40 >= len(other)


@given(st.text())
def test_any_file_name_gives_a_module_name(stem: str) -> None:
    name = symbol_prefix(module_name(stem))
    assert IDENTIFIER.validate_python(name) == name
    assert name not in RESERVED_NAMES


def test_explicit_module_name_is_kept() -> None:
    assert to_identifier("_kws__v1") == "_kws__v1"
    assert to_identifier("KWS v1") == "kws_v1"
    for text in ("", "--", "x y" * 20):
        with pytest.raises(UsageError, match="write up to 40 letters"):
            to_identifier(text)


def _said(*command: str) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


def _search_path(gcc: str) -> list[Path]:
    """Return the folders that `gcc` finds `#include <…>` in."""
    command = [gcc, *TOOLCHAINS[gcc], "-E", "-v", "-x", "c", "/dev/null"]
    said = subprocess.run(command, capture_output=True, text=True, check=True).stderr
    listed = said.partition("#include <...> search starts here:")[2].partition("End of search")[0]
    return [Path(line.strip()) for line in listed.splitlines() if line.strip()]


TOOLCHAINS = {
    "arm-none-eabi-gcc": (),
    "avr-gcc": (),
    "riscv64-unknown-elf-gcc": ("--specs=picolibc.specs",),
}


@pytest.mark.parametrize("gcc", TOOLCHAINS)
def test_module_name_never_shadows_a_c_library_header(gcc: str) -> None:
    headers = {file.stem for folder in _search_path(gcc) for file in folder.glob("*.h")}
    assert "string" in headers
    found = {symbol_prefix(module_name(header)) for header in headers}
    assert not found & {header.lower() for header in headers}


def test_symbol_prefix_changes_only_if_it_would_clash_when_linking() -> None:
    assert symbol_prefix("module_table") == "module_table_model"
    assert [symbol_prefix(name) for name in ("port", "webgpu")] == ["port", "webgpu"]


def _libraries(gcc: str) -> set[str]:
    files = [_said(gcc, f"-print-file-name={name}").strip() for name in ("libm.a", "libgcc.a")]
    found = {file.stem for name in files for file in Path(name).parent.glob("lib*.a")}
    return {name.removeprefix("lib") for name in found}


def test_module_name_never_shadows_a_library() -> None:
    names = _libraries("arm-none-eabi-gcc")
    assert {"m", "gcc", "c_nano"} <= names
    assert not {symbol_prefix(module_name(name)) for name in names} & names
