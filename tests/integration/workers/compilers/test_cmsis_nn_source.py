"""``cmsis-nn/source`` from the command line: its result, its export, and what it refuses."""

from __future__ import annotations

import json
import zipfile
from pathlib import Path

import kconfiglib
import pytest

from scripts import reference_combinations as table
from tests.integration.module.exports import builds
from tests.integration.workers.compilers.model_files import files
from tests.support.cli.runner import Cli, Ran
from tests.support.project.project import DIGITS
from tinymlaas.workers.compilers.cmsis_nn.source.stand_ins import write_stand_ins

INT8 = DIGITS / "digits_int8.tflite"
# The target of Arm's CMakeLists.txt, made of our stand-ins.
CMAKE_LIBRARY = """\
add_library(cmsis-nn STATIC stand_ins/kernels.c)
target_include_directories(cmsis-nn PUBLIC stand_ins)
"""


@pytest.fixture(scope="module")
def user(tmp_path_factory: pytest.TempPathFactory, caches: Path) -> Cli:
    return Cli(tmp_path_factory.mktemp("cmsis-nn-source"), caches)


def compile_source(user: Cli, model: Path, *options: str | Path, board="nucleo-l4r5zi") -> Ran:
    order = ("--board", board, "--name", "net", "--compiler", "cmsis-nn/source")
    return user("compile", model, *order, *options)


@pytest.fixture(scope="module")
def result(user: Cli) -> dict:
    ran = compile_source(user, INT8, "--json")
    assert ran.status == 0, ran.err
    return ran.json


def test_the_module_is_only_built_and_states_no_time_or_flash(user: Cli, result: dict) -> None:
    (candidate,) = result["candidates"]
    assert (candidate["status"], candidate["level"]) == ("built", "host")
    assert candidate["bit_exact"]
    figures = ("flash_bytes", "instructions", "cycles", "milliseconds")
    assert [candidate.get(name) for name in figures] == [None] * 4
    summary = " ".join(compile_source(user, INT8).out.split())
    assert summary.startswith("compiler cmsis-nn/source")
    assert "Arm's code has not run" in summary
    assert "accuracy not measured" in summary


def test_the_module_has_no_stand_ins(user: Cli, result: dict) -> None:
    with zipfile.ZipFile(user.home / result["module"]) as module:
        sources = [module.read(name) for name in module.namelist() if name.startswith("src/")]
    assert b"arm_convolve_wrapper_s8(&ctx" in b"".join(sources)
    assert b"arm_cmsis_nn_status" not in b"".join(sources)


@pytest.mark.full_setup
def test_the_export_passes_its_self_test_with_the_users_library(
    user: Cli, result: dict, tmp_path: Path
) -> None:
    library = tmp_path / "library"
    library.mkdir()
    write_stand_ins(library)
    (library / "CMakeLists.txt").write_text(CMAKE_LIBRARY)
    ran = user("export", result["module"], "--as", "cmake", "-o", tmp_path)
    assert ran.status == 0, ran.err
    project = tmp_path / "net-cmake"
    assert not (project / "lib").exists(), "that library has only the interface"
    assert "It calls Arm's CMSIS-NN" in (project / "README.md").read_text()
    output = builds.cmake_m4(project, f"-DCMSIS_NN_DIR={library}", program="net_golden")
    assert "5 of 5 golden samples are right" in output
    assert "FAILED" not in output


def test_zephyrs_sample_switches_the_library_and_its_functions_on(
    user: Cli, result: dict, tmp_path: Path
) -> None:
    """The options are those of Zephyr 4.1's modules/cmsis-nn/Kconfig."""
    assert user("export", result["module"], "--as", "zephyr", "-o", tmp_path).status == 0
    project = tmp_path / "net-zephyr"
    groups = ("BASICMATH", "CONVOLUTION", "FULLYCONNECTED", "NNSUPPORT", "POOLING", "SOFTMAX")
    options = "".join(f'config CMSIS_NN_{group}\n  bool "{group}"\n' for group in groups)
    (tmp_path / "Kconfig").write_text(
        f'config CMSIS_NN\n  bool "CMSIS-NN"\nif CMSIS_NN\n{options}endif\n'
        f'source "{project}/zephyr/Kconfig"\n'
    )
    kconfig = kconfiglib.Kconfig(str(tmp_path / "Kconfig"))
    kconfig.load_config(str(project / "samples/golden/prj.conf"))
    assert {kconfig.syms[f"CMSIS_NN_{group}"].str_value for group in groups} == {"y"}


@pytest.mark.parametrize(
    "command",
    [
        ("run", DIGITS / "test_digits.npz"),
        ("verify", "--rerun"),
        ("image",),
        ("harness", "-o", "harness"),
    ],
)
def test_what_would_run_the_module_says_why_it_cannot(user: Cli, result: dict, command) -> None:
    ran = user(command[0], result["module"], *command[1:])
    assert ran.status != 0
    assert "without the kernels of CMSIS-NN" in " ".join(ran.err.split())


@pytest.mark.slow
@pytest.mark.parametrize("board", ["rpi-pico", "nucleo-h743zi", "mps3-an547", "esp32-c3-devkitm-1"])
def test_a_float_onnx_model_is_quantised_and_checked_by_layer(user: Cli, board: str) -> None:
    calibration = ("--calibration", DIGITS / "calibration_digits.npz")
    ran = compile_source(user, DIGITS / "digits.onnx", *calibration, "--json", board=board)
    assert ran.status == 0, ran.err
    candidate = ran.json["candidates"][ran.json["chosen"]]
    assert (candidate["kernels"], candidate["status"]) == ("source", "built")
    assert candidate["quantised"]


@pytest.mark.slow
@pytest.mark.parametrize("limit", [("--min-accuracy", "50%"), ("--max-time", "1s")])
def test_a_limit_that_needs_a_run_is_not_called_met(user: Cli, limit: tuple[str, str]) -> None:
    ran = compile_source(user, INT8, "--data", DIGITS / "test_digits.npz", *limit, "--json")
    assert ran.json["status"] == "rejected", ran.out


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        ("--name", "n" * 40),
        ("--weights-section", ".weights"),
        ("--objective", "ram"),
    ],
)
def test_the_calls_stay_exact_with_other_options(user: Cli, options: tuple[str, ...]) -> None:
    ran = compile_source(user, INT8, *options, "--json")
    assert ran.status == 0, ran.err
    assert ran.json["candidates"][ran.json["chosen"]]["bit_exact"]


@pytest.mark.slow
@pytest.mark.parametrize("kind", [table.INT8_TFLITE, table.INT8_ONNX])
@pytest.mark.parametrize("option", [table.FEATURES, table.STREAM, table.STATE])
def test_features_streams_and_state_are_built_around_the_calls(
    user: Cli, kind: str, option: str
) -> None:
    model, _ = files(user.home, kind, with_state=option == table.STATE)
    features = user.home / "features.toml"
    features.write_text(
        "".join(f"{key} = {json.dumps(value)}\n" for key, value in table.FEATURE_KEYS.items())
    )
    values = {
        table.FEATURES: (features,),
        table.STREAM: ("1", "--time-axis", "1"),
        table.STATE: ("auto",),
    }
    ran = compile_source(user, model, option, *values[option], "--json")
    assert ran.status == 0, ran.err
    candidate = ran.json["candidates"][ran.json["chosen"]]
    assert (candidate["status"], candidate["machine"]) == ("built", "host")
