"""A module for Xtensa is source, says so, and computes the right numbers on an Xtensa core."""

from __future__ import annotations

import os
import zipfile
from pathlib import Path

import pytest

from tests.integration.module.exports import builds
from tests.support.cli.runner import Cli
from tests.support.module.exports.exported_projects import assert_golden, exported
from tests.support.optional import optional
from tinymlaas.contract.module.stand_in import AS_SOURCE, ON_XTENSA, OTHER_CORE, XTENSA_MACHINE
from tinymlaas.targets import xtensa

DIGITS = Path(__file__).parents[4] / "examples/digits"
ASKED = ("--board", "esp32s3", "--compiler", "native", "--first")
STATUS, MACHINE, LEVEL, REMARK, README = (
    ("verified", XTENSA_MACHINE, "simulated", ON_XTENSA, "checked on a simulated Xtensa core")
    if xtensa.tools_installed()
    else ("built", OTHER_CORE, "estimated", AS_SOURCE, "checked for an RV32 core")
)


@pytest.fixture(scope="module")
def result(user: Cli) -> dict:
    ran = user("compile", DIGITS / "digits_int8.tflite", *ASKED, "--json")
    assert ran.status == 0, ran.err
    return ran.json


def test_esp32_results_are_not_labelled_as_from_the_real_board(result: dict, user: Cli) -> None:
    chosen, module = result["candidates"][result["chosen"]], user.home / result["module"]
    assert (chosen["status"], chosen["machine"], chosen["bit_exact"]) == (STATUS, MACHINE, True)
    assert (chosen["level"], chosen["size_level"]) == (LEVEL, "estimated")
    assert REMARK in chosen["reasons"][0]
    timed = "modelled" if STATUS == "verified" else None  # RV32 in its place gives no time
    assert (chosen.get("cycle_level"), "milliseconds" in chosen) == (timed, bool(timed))
    assert not [name for name in zipfile.ZipFile(module).namelist() if name.startswith("lib/")]
    assert user("verify", module, "--rerun", "--json").json["verification"]["machine"] == MACHINE
    for refused in (user("image", module), user("harness", module, "-o", "harness")):
        assert refused.status != 0
        assert "is source" in refused.err
    assert user("harness", module, "--as", "esp-idf", "-o", "s3").status == 0
    settings = (user.home / "s3/sdkconfig.defaults").read_text()
    assert 'CONFIG_IDF_TARGET="esp32s3"\nCONFIG_ESP_DEFAULT_CPU_FREQ_MHZ_240=y' in settings


def test_the_component_runs_on_the_esp8266s_core(result: dict, user: Cli, tmp_path: Path) -> None:
    module = user.home / result["module"]
    component = exported(module, "esp-idf", tmp_path)
    readme = (component / "README.md").read_text()
    assert README in readme
    assert "set-target esp32s3" in readme
    # This core and the ESP32-S2 lack the MAC16 unit, so only the compiler may say it is there.
    sources = "".join(each.read_text() for each in component.glob("src/*.c"))
    assert "#define __XCHAL" not in sources
    assert "#define TK_PIE " not in sources
    assert ("vector unit" in readme) == ("tk_pie_dot" in sources) == xtensa.tools_installed()
    settings = (component / "examples/golden/sdkconfig.defaults").read_text().splitlines()
    assert {"CONFIG_ESP_DEFAULT_CPU_FREQ_MHZ_240=y", "CONFIG_ESPTOOLPY_FLASHMODE_QIO=y"} < {
        *settings
    }
    assert_golden(builds.cmake_xtensa(component / "examples/golden"), module)


@pytest.mark.parametrize("system", ["esp-idf", "cmake"])
def test_an_export_of_source_offers_no_library(
    system: str, result: dict, user: Cli, tmp_path: Path
) -> None:
    folder = exported(user.home / result["module"], system, tmp_path)
    text = (folder / "README.md").read_text() + (folder / "CMakeLists.txt").read_text()
    assert "has no verified library" in text
    assert "`lib/" not in text
    assert "PREBUILT" not in text


needs_xtensa = pytest.mark.skipif(
    not xtensa.tools_installed(), reason=optional("this distribution has no clang-22")
)


@needs_xtensa
@pytest.mark.parametrize(("system", "slower"), [("zephyr", True), ("arduino", False)])
def test_an_export_says_if_it_cannot_use_the_vector_unit(
    system: str, slower: bool, result: dict, user: Cli, tmp_path: Path
) -> None:
    ran = user("export", result["module"], "--as", system, "-o", tmp_path)
    assert (ran.status, "vector-unit=off" in ran.err) == (0, slower)


@needs_xtensa
@pytest.mark.slow
@pytest.mark.parametrize(
    ("asked", "vectors"),
    [
        (("--export", "esp-idf,zephyr"), False),
        (("--export", "cmake"), False),
        (("--board", "s3.config"), False),
        (("--export", "cmake", "--option", "vector-unit=on"), True),
        (("--export", "platformio"), True),
    ],
)
def test_a_compile_for_a_system_other_than_esp_idf_keeps_the_scalar_kernels(
    asked: tuple[str, ...], vectors: bool, user: Cli, tmp_path: Path
) -> None:
    (user.home / "s3.config").write_text('CONFIG_SOC="esp32s3"\nCONFIG_XTENSA=y\n')
    ran = user("compile", DIGITS / "digits_int8.tflite", *ASKED, *asked, "-o", tmp_path, "--json")
    assert ran.status == 0, ran.err
    with zipfile.ZipFile(user.home / ran.json["module"]) as module:
        sources = [module.read(name) for name in module.namelist() if name.startswith("src/")]
    assert any(b"tk_pie_dot" in each for each in sources) == vectors
    assert ("was compiled with --option vector-unit=off" in ran.err) != vectors


@needs_xtensa
@pytest.mark.slow
def test_result_names_the_tools_for_vector_kernels_and_is_not_reused_once_they_are_there(
    tmp_path: Path, caches: Path
) -> None:
    (programs := tmp_path / "bin").mkdir()
    for path in Path("/usr/bin").iterdir():
        if path.name != "clang-22":
            (programs / path.name).symlink_to(path)
    cli = Cli(tmp_path, caches)
    asked = ("compile", DIGITS / "digits_int8.tflite", *ASKED)
    said = " ".join(cli(*asked, PATH=os.fspath(programs)).out.split())
    assert "no kernels for the ESP32-S3's vector unit" in said
    assert "times as fast" in said
    assert "apt-get install clang-22 gcc-xtensa-lx106" in said
    again = cli(*asked).out
    assert ("apt-get" in again, " ms at 240 MHz" in again) == (False, True)


def test_esp_nn_is_left_to_the_users_build(user: Cli, tmp_path: Path) -> None:
    asked = ("compile", DIGITS / "digits_int8.tflite", "--option", "library=esp-nn", "--json")
    ran = user(*asked, *ASKED, "-o", tmp_path)
    assert ran.status == 0, ran.err
    chosen, module = ran.json["candidates"][ran.json["chosen"]], user.home / ran.json["module"]
    assert "of its layers, which this job did not run" in " ".join(chosen["reasons"])
    component = exported(module, "esp-idf", tmp_path)
    assert "espressif/esp-nn" in (component / "idf_component.yml").read_text()
    assert "PRIVATE TK_ESP_NN" in (component / "CMakeLists.txt").read_text()
    assert any("esp_nn_conv_s8(" in each.read_text() for each in component.glob("src/*.c"))
    assert "TK_ESP_NN" not in (exported(module, "cmake", tmp_path) / "CMakeLists.txt").read_text()
    refused = user(*asked, "--board", "rpi-pico", "--compiler", "native")
    assert "library=esp-nn is for Espressif's chips" in refused.out + refused.err
