"""Applications written for TensorFlow Lite Micro, built with `export --as tflm` and run in QEMU."""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pytest

from examples.motion.simulation import run_sketch
from tests.integration.module.exports import builds
from tests.integration.module.exports.conftest import AVR, KWS, M4, Modules
from tests.integration.module.exports.cross import Cross
from tests.integration.module.exports.firmware import Firmware
from tests.integration.module.exports.tflm_applications import (
    DIGITS,
    assert_old_application_ran,
    c_array,
    export_tflm,
    write_old_application,
)
from tests.support.cli.runner import Cli
from tests.support.cli.stateful_models import tally
from tests.support.compiler.stream.stateful_models import accumulator
from tinymlaas.contract.errors import UsageError
from tinymlaas.models.tflite import tflm_host
from tinymlaas.module.archive import read_archive
from tinymlaas.module.exports.tflm_array import replace_array

DIGITS_INPUT_BYTES = 64
CXX = f"{builds.M4}hard -Wall -Wextra -Werror -fno-exceptions -fno-rtti -fno-threadsafe-statics"
slow = pytest.mark.slow


@pytest.fixture(scope="module")
def project(user: Cli, modules: Modules, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The application after the move: one array is in a C file, and one in a C++ header."""
    folder = tmp_path_factory.mktemp("application")
    shutil.copy(builds.STAND_INS / "tflm_application.cpp", folder / "main.cpp")
    (folder / "old_model.h").write_text(c_array("const unsigned char old_model", DIGITS))
    (folder / "digits_data.c").write_text(c_array("const unsigned char g_digits", DIGITS))
    (folder / "tally_data.h").write_text(
        f"#pragma once\nnamespace models {{\n{c_array('alignas(8) const uint8_t tally', tally())}"
        f"constexpr unsigned tally_len = {len(tally())};\n}}\n"
    )
    asked = ("--board", M4, "--compiler", "native", "--first", "--name", "tally")
    compiled = user("compile", "tally_data.h", *asked, "--export", "tflm", cwd=folder)
    assert compiled.status == 0, compiled.err
    export_tflm(modules("digits"), folder, folder / "digits_data.c")
    for file in folder.glob("*-tflm/replacement/*"):
        shutil.copy(file, folder)
    return folder


def assert_runs_as_on_tflm(printed: str) -> None:
    def rows(label: str) -> list[list[int]]:
        lines = re.findall(rf"^{label} (.*)", printed, re.MULTILINE)
        return [[*map(int, line.split())] for line in lines]

    assert rows("tally") == [[n, 2 * n, 3 * n] for n in (1, 2, 3, 2, 3, 6)], printed
    in_large_arena, _, in_smallest = printed.partition("absent")
    assert "overwrit" not in in_large_arena
    assert in_smallest.count("overwritten") == 16
    assert "outside" not in printed
    assert (rows("shared"), rows("absent"), rows("refused")) == ([[1]], [[1, 1]], [[1], [1]])
    (needed,) = re.findall(r"tinymlaas: the arena is too small; bytes needed: (\d+)", printed)
    assert in_smallest.count(f"Invoke may overwrite inputs; arena bytes needed: {needed}") == 16
    assert 0 <= int(needed) - rows("smallest")[0][0] - DIGITS_INPUT_BYTES < 16
    assert "tinymlaas: the model's array is not an export's" in printed
    assert "done 100%s, 1" in printed
    if not tflm_host.available():
        pytest.skip("TFLM's wheel is not installed")
    reference = tflm_host.load(DIGITS)
    details = reference.get_input_details(0)
    shape, quantisation = details["shape"], details["quantization_parameters"]
    scale, zero = int(quantisation["scales"][0] * np.float32(1e6)), quantisation["zero_points"][0]
    assert f"input INT8 {scale} {zero} {' '.join(map(str, shape))}\n" in printed
    squares = 7 * np.arange(shape.prod()).reshape(shape) ** 2
    inputs = [((89 * call + squares) % 256 - 128).astype(np.int8) for call in (0, 1, 2, *[0] * 16)]
    assert rows("digits") == [tflm_host.run(reference, [x], 1)[0].ravel().tolist() for x in inputs]


def build_with_cmake(folder: Path, lists: str, *options: str) -> str:
    (folder / "CMakeLists.txt").write_text(f"cmake_minimum_required(VERSION 3.20)\n{lists}")
    cxx = ("-DCMAKE_CXX_COMPILER=arm-none-eabi-g++", f"-DCMAKE_CXX_FLAGS={CXX}")
    # g++ would compile the start-up code as C++, so it gets an object.
    builds.run(
        *("arm-none-eabi-gcc", *f"{builds.M4}hard -c".split(), builds.STAND_INS / "cortex_m.c"),
        cwd=folder,
    )
    link = f"--specs=rdimon.specs -Wl,--section-start=.vectors=0 {folder}/cortex_m.o"
    built = builds.cmake(folder, "arm-none-eabi-gcc", f"{builds.M4}hard", link, *cxx, *options)
    return builds.on_m4(built / "app")


def test_application_with_two_models_gives_the_outputs_of_tflm(
    project: Path, tmp_path: Path
) -> None:
    shutil.copytree(project, tmp_path, dirs_exist_ok=True)
    lists = (
        "project(app C CXX)\nadd_subdirectory(digits-tflm)\nadd_subdirectory(tally-tflm)\n"
        "add_executable(app main.cpp digits_data.c)\n"
        "target_link_libraries(app tinymlaas::digits tinymlaas::tally)\n"
    )
    assert_runs_as_on_tflm(build_with_cmake(tmp_path, lists))


@slow
def test_arduino_builds_the_export(modules: Modules, tmp_path: Path) -> None:
    """Debian has only Arduino's core for AVR."""
    entry = "void setup() { Serial.begin(115200); Recognise(); }\nvoid loop() {}"
    folder, libraries = tmp_path / "sketch", tmp_path / "libraries"
    text = write_old_application(
        modules("digits", AVR), folder, libraries, "Serial.print(text)", entry
    )
    (folder / "sketch.ino").write_text(text)
    assert_old_application_ran("\n".join(run_sketch(folder / "sketch.ino", libraries, "done")))


@slow
def test_zephyr_builds_the_export(modules: Modules, tmp_path: Path) -> None:
    entry = "int main() { Recognise(); }"
    text = write_old_application(
        modules("digits"), tmp_path, tmp_path, "fputs(text, stdout)", entry
    )
    (tmp_path / "main.cpp").write_text(text)
    (tmp_path / "prj.conf").write_text("CONFIG_TINYMLAAS_DIGITS=y\n")
    lists = (
        "enable_language(CXX)\nfind_package(Zephyr HINTS $ENV{ZEPHYR_BASE})\nproject(old)\n"
        "target_sources(app PRIVATE main.cpp)\n"
    )
    printed = build_with_cmake(tmp_path, lists, f"-DEXTRA_ZEPHYR_MODULES={tmp_path}/digits-tflm")
    assert_old_application_ran(printed)


@slow
def test_esp_idf_builds_the_export(modules: Modules, tmp_path: Path) -> None:
    """Debian has no C++ library for Espressif's cores, so the stand-in builds for a Cortex-M4."""
    main, entry = tmp_path / "main", 'extern "C" void app_main() { Recognise(); }'
    module, components = modules("digits"), tmp_path / "components"
    text = write_old_application(module, main, components, "fputs(text, stdout)", entry)
    (main / "main.cpp").write_text(text)
    (main / "CMakeLists.txt").write_text("idf_component_register(SRCS main.cpp)\n")
    lists = (
        "enable_language(CXX)\ninclude($ENV{IDF_PATH}/tools/cmake/project.cmake)\nproject(old)\n"
    )
    assert_old_application_ran(build_with_cmake(tmp_path, lists))


@slow
@pytest.mark.shared
def test_interface_costs_little_flash_and_time(
    modules: Modules, cross: Callable[[str], Cross], tmp_path: Path
) -> None:
    module = modules("kws")
    (tmp_path / "model.h").write_text(c_array("const uint8_t model", KWS.read_bytes()))
    library = export_tflm(module, tmp_path, tmp_path / "model.h")
    firmware, sections = Firmware(cross(M4)), ("-ffunction-sections", "-fdata-sections")
    command = (*firmware.cross.compiler("gcc"), "-O2", *sections, "-fno-exceptions", "-c")
    paths = (f"-I{library}/src", f"-I{library}/replacement")
    builds.run(*command, *library.glob("src/module/*.c"), cwd=tmp_path)
    builds.run(*command, *paths, *library.glob("src/*.cpp"), cwd=tmp_path)
    flash, instructions = [], []
    for way in ("-DDIRECT", "-DLAYER"):
        builds.run(*command, *paths, way, builds.STAND_INS / "tflm_cost.cpp", cwd=tmp_path)
        outcome = firmware.link_and_run("kws", (), tmp_path)
        assert "done" in outcome.printed
        text, data = builds.run("arm-none-eabi-size", tmp_path / "app").split()[6:8]
        flash.append(int(text) + int(data))
        instructions.append(outcome.instructions)
    assert 0 < flash[1] - flash[0] <= 1500
    assert instructions[0] < instructions[1] <= 1.01 * instructions[0]


def test_unsupported_calls_stop_the_build_by_name(project: Path, tmp_path: Path) -> None:
    calls = {
        "GetTensor": "interpreter.GetTensor(3)",
        "subgraphs": "tflite::GetModel(nullptr)->subgraphs()",
        "AddCustom": 'resolver.AddCustom("mine", nullptr)',
        "AddRfft": "resolver.AddRfft()",
        "GreedyMemoryPlanner": "tflite::GreedyMemoryPlanner planner",
    }
    (tmp_path / "main.cpp").write_text(
        "#include <tensorflow/lite/micro/memory_planner/greedy_memory_planner.h>\n"
        "void f(tflite::MicroInterpreter &interpreter, tflite::AllOpsResolver &resolver) {\n"
        + "".join(f"{call};\n" for call in calls.values())
        + "}\n"
    )
    command = ("arm-none-eabi-g++", "-fsyntax-only", f"-I{project}/digits-tflm/src", "main.cpp")
    said = builds.run(*command, cwd=tmp_path, check=False)
    assert [name for name in calls if not re.search(rf"error: .*\b{name}\b", said)] == []


def test_only_a_module_without_state_shares_its_arena(project: Path) -> None:
    assert "    false,\n" in (project / "digits-tflm/src/digits_tflm.cpp").read_text()
    assert "    true,\n" in (project / "tally-tflm/src/tally_tflm.cpp").read_text()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
def test_replacement_changes_only_the_bytes_and_their_count(
    encoding: str, line_end: str, modules: Modules
) -> None:
    manifest, size = read_archive(modules("digits").read_bytes()).manifest, len(DIGITS)
    other = c_array("const char zeros", bytes(size))
    form = f"// é {{ {size} }}\n{other}char m[%s] = {{%s}};\nint m_len = %s, n = 1{size};\n"
    elements = ", /* }, */\n".join(map(str, DIGITS)) + ","
    source = (form % (size, elements, f"{size:#x}U")).replace("\n", line_end).encode(encoding)
    macros = ("DIGITS_TFLM_MODEL_BYTES", "DIGITS_TFLM_MODEL", "DIGITS_TFLM_MODEL_BYTES")
    expected = f'#include "digits_tflm.h"\n{form % macros}'.replace("\n", line_end)
    replaced = replace_array(source, "m.cc", manifest)
    assert replaced.decode("utf-8-sig") == expected
    assert replace_array(replaced, "m.cc", manifest) == replaced


def test_array_that_does_not_go_with_the_module_is_refused(modules: Modules, user: Cli) -> None:
    manifest = read_archive(modules("digits").read_bytes()).manifest
    with pytest.raises(UsageError, match=r"has the inputs int8\[1, 3\], but the module has int8"):
        replace_array(c_array("char m", tally()).encode(), "m.cc", manifest)
    with pytest.raises(UsageError, match="no C array of a TFLite model"):
        replace_array(b"extern const unsigned char g_model[];\n", "m.h", manifest)
    with pytest.raises(UsageError, match=r"is not C source in UTF-8: give --array the C file"):
        replace_array(DIGITS, "digits.tflite", manifest)
    refused = user("export", modules("digits"), "--as", "cmake", "--array", "m.cc")
    assert refused.status == 2
    assert "add --as tflm" in refused.lines[0]


_WITH_BAD_READING = """
#include <math.h>
#include <stdio.h>
#include <sum_tflm.h>
#include <tinymlaas/tflm/interpreter.h>
const unsigned char model[] = {SUM_TFLM_MODEL};
static uint8_t arena[2000];
int main() {
  tflite::AllOpsResolver all;
  tflite::MicroInterpreter sum(tflite::GetModel(model), all, arena, sizeof arena);
  const float readings[] = {1, NAN, 2, INFINITY, 3};
  if (sum.AllocateTensors() != kTfLiteOk) return 1;
  for (float reading : readings) {
    for (int i = 0; i < 3; i++) sum.input(0)->data.f[i] = reading;
    if (sum.Invoke() == kTfLiteOk) printf("%g ", double(sum.output(0)->data.f[0]));
  }
}
"""


def test_invoke_succeeds_on_a_bad_reading_and_keeps_the_state(user: Cli, tmp_path: Path) -> None:
    (tmp_path / "sum.onnx").write_bytes(accumulator())
    asked = ("--board", M4, "--compiler", "native", "--first", "--state", "h=H")
    compiled = user("compile", "sum.onnx", *asked, "--export", "tflm", cwd=tmp_path)
    assert compiled.status == 0, compiled.err
    (tmp_path / "main.cpp").write_text(_WITH_BAD_READING)
    library = tmp_path / "sum-tflm/src"
    flags = f"{builds.M4}hard -I{library} -fno-exceptions"
    printed = builds.gcc_m4(tmp_path, flags, "main.cpp", *library.rglob("*.c*"), "-lstdc++")
    np.testing.assert_array_equal(np.float32(printed.split()), [1, np.nan, 3, np.nan, 6])


_WITH_CALLBACK = """
#include <stdio.h>
#include <tinymlaas/tflm/interpreter.h>
extern "C" const unsigned char g_digits[];
static uint8_t arena[2000];
struct Profiler : tflite::MicroProfilerInterface {
  uint32_t BeginEvent(const char *tag) override { return printf("%s", tag), 7; }
  void EndEvent(uint32_t event) override { printf(" %d ", int(event)); }
};
int main() {
  RegisterDebugLogCallback([](const char *text) { printf("%s", text); });
  Profiler profiler;
  tflite::AllOpsResolver all;
  tflite::MicroInterpreter digits(tflite::GetModel(g_digits), all, arena, 2000, NULL, &profiler);
  digits.Invoke();
  MicroPrintf("%s", "logged");
  printf("%d", int(digits.input(0)->data.uint8 - digits.output(0)->data.uint8));
}
"""


@slow
@pytest.mark.parametrize(
    ("macro", "log"),
    [("TINYMLAAS_TFLM_NO_STDIO", ["logged"]), ("TF_LITE_STRIP_ERROR_STRINGS", [])],
)
def test_macros_leave_out_copies_and_messages(
    macro: str, log: list[str], project: Path, modules: Modules, tmp_path: Path
) -> None:
    (tmp_path / "main.cpp").write_text(_WITH_CALLBACK)
    library, flags = project / "digits-tflm/src", f"{builds.M4}hard -Wall -Wextra -Werror"
    flags += f" -D{macro} -DTINYMLAAS_TFLM_OVERWRITE_INPUTS -I{library} -fno-exceptions"
    files = ("main.cpp", project / "digits_data.c", *library.rglob("*.c*"), "-lstdc++")
    *words, distance = builds.gcc_m4(tmp_path, flags, *files).split()
    manifest = read_archive(modules("digits").read_bytes()).manifest
    assert words == ["tinymlaas:digits", "7", *log]
    assert int(distance) == manifest.inputs[0].offset - manifest.outputs[0].offset


# The namespaces are those of tensorflow/lite/micro/micro_time.h in old and new versions of TFLM.
@pytest.mark.parametrize(
    ("space", "printed"), [("unused", "0 0"), ("tflite", "75 1500"), ("tflite::micro", "75 1500")]
)
def test_timer_is_the_applications_or_else_stands_still(
    space: str, printed: str, project: Path, tmp_path: Path
) -> None:
    (tmp_path / "main.cpp").write_text(
        "#include <stdio.h>\n#include <tinymlaas/tflm/log.h>\n"
        f"namespace {space} {{\nuint32_t ticks_per_second() {{ return 50; }}\n"
        "uint32_t GetCurrentTimeTicks() { return 75; }\n}\n"
        "int main() {\nconst int ticks = tflite::GetCurrentTimeTicks();\n"
        'printf("%d %d", ticks, int(tflite::TicksToMs(ticks)));\n}\n'
    )
    library = project / "digits-tflm/src"
    files = ("main.cpp", library / "digits_tflm_interpreter.cpp", "-lstdc++")
    flags = f"{builds.M4}hard -Wall -Wextra -Werror -fno-exceptions -I{library}"
    assert builds.gcc_m4(tmp_path, flags, *files).strip() == printed
