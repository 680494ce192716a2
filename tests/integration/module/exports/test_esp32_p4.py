"""A module for the ESP32-P4 has vector kernels only where they can run, and says so."""

from __future__ import annotations

import zipfile
from pathlib import Path

import pytest

from tests.support.cli.runner import Cli
from tests.support.module.exports.exported_projects import exported

DIGITS = Path(__file__).parents[4] / "examples/digits/digits_int8.tflite"
ASKED = ("--board", "ESP32-P4NRW32", "--compiler", "native", "--first", "--json")

pytestmark = pytest.mark.slow


def has_vector_kernels(module: Path) -> bool:
    with zipfile.ZipFile(module) as archive:
        sources = [archive.read(name) for name in archive.namelist() if name.startswith("src/")]
    return any(b"tk_pie_dot" in each for each in sources)


def test_a_vector_module_is_verified_exported_and_made_an_image(user: Cli, tmp_path: Path) -> None:
    ran = user("compile", DIGITS, *ASKED, "-o", tmp_path)
    assert ran.status == 0, ran.err
    chosen = ran.json["candidates"][ran.json["chosen"]]
    module = user.home / ran.json["module"]
    assert (chosen["status"], chosen["bit_exact"]) == ("verified", True)
    assert "own model of those instructions" in " ".join(chosen["reasons"])
    assert has_vector_kernels(module)
    readme = (exported(module, "esp-idf", tmp_path) / "README.md").read_text()
    assert "ESP32-P4's vector unit ran on tinymlaas's own model" in readme
    assert "vector-unit=off" in user("export", module, "--as", "zephyr", "-o", tmp_path).err
    for command in (("verify", module, "--rerun"), ("image", module)):
        done = user(*command)
        assert done.status == 0, done.err


def test_with_psram_each_note_has_one_subject_and_suits_esp_idf(user: Cli, tmp_path: Path) -> None:
    ran = user("compile", DIGITS, "--board", "esp32-p4+psram=8M", *ASKED[2:], "-o", tmp_path)
    assert ran.status == 0, ran.err
    no_image, on_model, slow_library = ran.json["candidates"][ran.json["chosen"]]["reasons"]
    assert no_image.startswith("it cannot be installed over the air")
    assert "own model of those instructions" in on_model
    assert slow_library.startswith("the library in lib/")
    readme = (
        exported(user.home / ran.json["module"], "esp-idf", tmp_path) / "README.md"
    ).read_text()
    assert "ESP-IDF and Arduino need nothing for that" in readme
    assert "to your linker script" not in readme
    assert "link the verified library" not in readme


def test_a_compile_for_a_system_other_than_esp_idf_keeps_the_scalar_kernels(
    user: Cli, tmp_path: Path
) -> None:
    ran = user("compile", DIGITS, *ASKED, "--export", "cmake", "-o", tmp_path)
    assert ran.status == 0, ran.err
    assert not has_vector_kernels(user.home / ran.json["module"])
    assert "was compiled with --option vector-unit=off" in ran.err
