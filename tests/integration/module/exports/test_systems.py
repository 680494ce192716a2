"""Each export is built in a clean project, and its example is run in a simulator."""

from __future__ import annotations

import json
import re
import shutil
import zipfile
from pathlib import Path
from xml.etree import ElementTree

import numpy as np
import pytest
import yaml
from onnx import TensorProto, helper

from examples.motion.simulation import run_sketch
from tests.integration.module.exports import builds
from tests.integration.module.exports.conftest import AVR, C3, M4, Modules
from tests.support.cli.runner import Cli
from tests.support.module.exports.exported_projects import (
    assert_golden,
    both,
    each_model,
    exported,
    slow,
)
from tinymlaas.module.archive import read_archive
from tinymlaas.module.golden_vectors import decode_golden


def test_arduino_export_builds_and_runs(modules: Modules, tmp_path: Path) -> None:
    module = modules("digits", AVR)
    zipfile.ZipFile(exported(module, "arduino", tmp_path)).extractall(tmp_path / "libraries")
    sketch = tmp_path / "libraries/digits/examples/Golden/Golden.ino"
    assert_golden("\n".join(run_sketch(sketch, tmp_path / "libraries", "are right")), module)


@slow
def test_two_models_in_one_sketch(modules: Modules, user: Cli, tmp_path: Path) -> None:
    """The second has two inputs and outputs, of other types."""
    value = helper.make_tensor_value_info
    graph = helper.make_graph(
        [helper.make_node("Sub", ["a", "b"], ["y"]), helper.make_node("Less", ["a", "b"], ["z"])],
        "pair",
        [value(name, TensorProto.FLOAT, (1, 4)) for name in "ab"],
        [value("y", TensorProto.FLOAT, (1, 4)), value("z", TensorProto.BOOL, (1, 4))],
    )
    model = helper.make_model(graph, ir_version=8, opset_imports=[helper.make_opsetid("", 17)])
    (tmp_path / "pair.onnx").write_bytes(model.SerializeToString())
    assert user("compile", "pair.onnx", "--board", AVR, "--first", cwd=tmp_path).status == 0
    two = [modules("digits", AVR), tmp_path / f"pair-{AVR}.zip"]
    for module in two:
        zipfile.ZipFile(exported(module, "arduino", tmp_path)).extractall(tmp_path / "libraries")
    sketch = tmp_path / "Two/Two.ino"
    sketch.parent.mkdir()
    entry = 'void setup() { Serial.begin(115200); %s show("end\\n"); }\nvoid loop() {}'
    sketch.write_text(both("digits", "pair", "Serial.print(text)", entry))
    said = "\n".join(run_sketch(sketch, tmp_path / "libraries", "end"))
    for module in two:
        assert_golden(said, module)


@each_model
def test_arduino_export_runs_on_cortex_m(name: str, modules: Modules, tmp_path: Path) -> None:
    """No Arm core of Arduino's is packaged: these are the Nano 33 BLE's flags, with its softfp."""
    zipfile.ZipFile(exported(modules(name), "arduino", tmp_path)).extractall(tmp_path)
    (tmp_path / name / "main.cpp").write_text(
        "#include <stdio.h>\n"
        "struct { void begin(int) {} void print(const char *s) { fputs(s, stdout); } } Serial;\n"
        'void delay(int) {}\n#include "examples/Golden/Golden.ino"\nint main() { setup(); loop(); }'
    )
    flags = f"{builds.M4}softfp -Os -funsigned-char -fomit-frame-pointer -fno-exceptions -Isrc"
    sources = (tmp_path / name).glob("src/*.c")
    assert_golden(builds.gcc_m4(tmp_path / name, flags, "main.cpp", *sources), modules(name))


@each_model
def test_zephyr_export_builds_and_runs(name: str, modules: Modules, tmp_path: Path) -> None:
    sample = exported(modules(name), "zephyr", tmp_path) / "samples/golden"
    said = builds.cmake_m4(sample)
    assert_golden(said, modules(name))
    assert "set(CONFIG_FPU y)" in (sample / "build/modules.cmake").read_text()
    (test,) = yaml.safe_load((sample / "sample.yaml").read_text())["tests"].values()
    assert re.search(test["harness_config"]["regex"][0], said)


@each_model
def test_cmsis_pack_export_builds_and_runs(name: str, modules: Modules, tmp_path: Path) -> None:
    pack = exported(modules(name), "cmsis-pack", tmp_path)
    zipfile.ZipFile(pack).extractall(tmp_path)
    package = ElementTree.parse(tmp_path / f"tinymlaas.{name}.pdsc").getroot()
    version = next(package.iter("release")).get("version")
    assert pack.name == f"{package.findtext('vendor')}.{package.findtext('name')}.{version}.pack"
    assert next(package.iter("require")).attrib == {"Dcore": "Cortex-M4"}
    files = {Path(file.attrib["name"]): file.get("category") for file in package.iter("file")}
    assert all((tmp_path / path).is_file() for path in (*files, package.findtext("license", "")))
    includes = [f"-I{path.parent}" for path, kind in files.items() if kind == "header"]
    sources = [path for path, kind in files.items() if kind == "sourceC"]
    flags = f"{builds.M4}hard -std=gnu11 -O1 -masm-syntax-unified"
    assert_golden(builds.gcc_m4(tmp_path, flags, *includes, *sources), modules(name))


@each_model
def test_esp_idf_export_runs_on_xtensa(name: str, modules: Modules, tmp_path: Path) -> None:
    component = exported(modules(name, C3), "esp-idf", tmp_path)
    assert_golden(builds.cmake_xtensa(component / "examples/golden"), modules(name, C3))


@slow
def test_two_models_in_one_esp_idf_project(modules: Modules, tmp_path: Path) -> None:
    exported(modules("real", C3), "esp-idf", tmp_path / "components")
    example = (
        exported(modules("digits", C3), "esp-idf", tmp_path / "components") / "examples/golden"
    )
    shutil.copytree(example, tmp_path, dirs_exist_ok=True)
    lists = tmp_path / "CMakeLists.txt"
    lists.write_text(re.sub(".*EXTRA_COMPONENT_DIRS.*", "", lists.read_text()))
    program = both("digits", "real", "fputs(text, stdout)", "void app_main(void) { %s }")
    (tmp_path / "main/main.c").write_text(program)
    said = builds.cmake_xtensa(tmp_path)
    for name in ("digits", "real"):
        assert_golden(said, modules(name, C3))


@each_model
def test_platformio_export_builds_and_runs(name: str, modules: Modules, tmp_path: Path) -> None:
    """With the default folders of library.json, and the flags of the platform ststm32."""
    library = exported(modules(name), "platformio", tmp_path)
    (header,) = json.loads((library / "library.json").read_text())["headers"]
    assert (library / "include" / header).is_file()
    flags = (
        "-mthumb -mcpu=cortex-m4 -Os -ffunction-sections -fdata-sections -Wall -Werror -Iinclude"
    )
    said = builds.gcc_m4(library, flags, "examples/plain/main.c", *library.glob("src/*.c"))
    assert_golden(said, modules(name))


@each_model
def test_cmake_export_builds_and_runs(name: str, modules: Modules, tmp_path: Path) -> None:
    library = exported(modules(name), "cmake", tmp_path / "with space")
    assert_golden(builds.cmake_m4(library, program=f"{name}_golden"), modules(name))


@slow
@pytest.mark.parametrize("abi", ["hard", "softfp"])
@pytest.mark.parametrize("prebuilt", ["ON", "OFF"])
def test_two_models_in_one_firmware(
    abi: str, prebuilt: str, modules: Modules, tmp_path: Path
) -> None:
    names = ("digits", "real")
    lines = ["cmake_minimum_required(VERSION 3.16)", "project(two C)", "add_executable(app main.c)"]
    for name in names:
        readme = (exported(modules(name), "cmake", tmp_path) / "README.md").read_text()
        lines += re.findall(r"```cmake\n(.*?)```", readme, re.DOTALL)
    (tmp_path / "CMakeLists.txt").write_text("\n".join(lines))
    (tmp_path / "main.c").write_text(both(*names, "fputs(text, stdout)", "int main(void) { %s }"))
    options = [f"-D{name.upper()}_PREBUILT={prebuilt}" for name in names]
    said = builds.cmake_m4(tmp_path, *options, abi=abi)
    for name in names:
        assert_golden(said, modules(name))


@each_model
@pytest.mark.parametrize("configuration", ["-O0 -g3 -DDEBUG", pytest.param("-Os", marks=slow)])
def test_stm32cubeide_export_builds_and_runs(
    name: str, configuration: str, modules: Modules, tmp_path: Path
) -> None:
    project = exported(modules(name, M4), "stm32cubeide", tmp_path)
    flags = f"{builds.M4}hard -std=gnu11 {configuration} -Wall -Werror -fstack-usage -ICore/Inc"
    said = builds.gcc_m4(project, flags, "example/main.c", *project.glob("Core/Src/*.c"))
    assert_golden(said, modules(name))


@each_model
def test_exported_example_detects_a_wrong_output(
    name: str, modules: Modules, tmp_path: Path
) -> None:
    library = exported(modules(name), "cmake", tmp_path)
    header = library / f"include/{name}_golden.h"
    fourth_byte = re.compile(r"(_golden_output0\[\].*\n\s*(?:\d+,){3})(\d+)")
    flip = 0x40 if name == "real" else 1  # in the exponent of a float
    header.write_text(fourth_byte.sub(lambda m: f"{m[1]}{int(m[2]) ^ flip}", header.read_text()))
    said = builds.gcc_m4(
        library, f"{builds.M4}hard -Iinclude", "example/main.c", f"lib/lib{name}.a"
    )
    assert said.count("WRONG") == 1
    assert "4 of 5" in said


@slow
def test_exported_example_prints_a_single_int64_output(user: Cli, tmp_path: Path) -> None:
    ends = ([helper.make_tensor_value_info(name, TensorProto.INT64, (1,))] for name in "xy")
    graph = helper.make_graph([helper.make_node("Neg", ["x"], ["y"])], "one", *ends)
    model = helper.make_model(graph, ir_version=8, opset_imports=[helper.make_opsetid("", 17)])
    (tmp_path / "one.onnx").write_bytes(model.SerializeToString())
    ran = user("compile", "one.onnx", "--board", M4, "--first", "--export", "cmake", cwd=tmp_path)
    assert ran.status == 0, ran.err
    said = builds.cmake_m4(tmp_path / "one-cmake", program="one_golden")
    members = read_archive((tmp_path / f"one-{M4}.zip").read_bytes()).members
    wanted = decode_golden(members).outputs[0].ravel().astype(float)
    printed = [float(text) for text in re.findall(r"one: (\S+), as expected", said)]
    assert printed == pytest.approx(wanted[abs(wanted) < 4e6], abs=1e-3)
    assert "5 of 5" in said


def test_exported_example_reads_float16(modules: Modules, tmp_path: Path) -> None:
    """Only a compiler from outside gives such outputs."""
    library = exported(modules("digits"), "cmake", tmp_path)
    halves = np.array([0, -1.5, 65504, 6e-8], np.float16)
    pairs = zip(halves.view(np.uint16), halves.astype(float), strict=True)
    wrong = " || ".join(f"tinymlaas_from_float16({bits}) != {real.hex()}" for bits, real in pairs)
    (library / "a.c").write_text(
        f'#include "digits_golden.h"\nint main(void) {{ return {wrong}; }}'
    )
    builds.run("gcc", "-Iinclude", "a.c", cwd=library)
    builds.run(library / "a.out")


# What the NAME_golden.h of a released export shares with other modules, without the bodies.
_RELEASED_GOLDEN = """\
#include <stdint.h>
#include <string.h>
#ifndef TINYMLAAS_GOLDEN_READ
#define TINYMLAAS_GOLDEN_FLASH
#define TINYMLAAS_GOLDEN_READ(to, from, at, bytes) memcpy(to, (from) + (at), bytes)
typedef void tinymlaas_print(const char *text);
static inline void tinymlaas_print_number(tinymlaas_print *print, uint32_t value, int decimals) {}
static inline void tinymlaas_print_real(tinymlaas_print *print, float value) {}
static inline float tinymlaas_from_float16(uint16_t half) { return 0; }
static inline int tinymlaas_near(float a, float b, float bound) { return 0; }
#endif
static inline void old_golden(tinymlaas_print *print) { tinymlaas_print_real(print, 0); }
"""


@pytest.mark.parametrize("headers", [("old", "digits_golden"), ("digits_self_test", "old")])
def test_export_shares_a_file_with_the_golden_header_of_a_released_export(
    headers: tuple[str, str], modules: Modules, tmp_path: Path
) -> None:
    library = exported(modules("digits", "host"), "cmake", tmp_path)
    (library / "old.h").write_text(_RELEASED_GOLDEN)
    (library / "app.c").write_text("".join(f'#include "{each}.h"\n' for each in headers))
    assert builds.run("gcc", "-Iinclude", "-fsyntax-only", "app.c", cwd=library, check=False) == ""
