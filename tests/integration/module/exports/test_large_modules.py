"""A large module for Linux has its weights in a binary file, and works like any other."""

from __future__ import annotations

import zipfile
from pathlib import Path

import numpy as np
import pytest
from onnx import TensorProto, helper, numpy_helper

from tests.integration.module.exports import builds
from tests.support.cli.runner import Cli
from tests.support.module.exports.exported_projects import assert_golden, exported, slow
from tinymlaas.module.archive import read_archive
from tinymlaas.module.verify.replay.sources_run import HostLibrary

WIDTH = 750  # its square is just over 2 MiB of floats
WEIGHTS = "src/large_weights.h.bin"


def compile_large(user: Cli, folder: Path, board: str, *options: str, seed: int = 0) -> Path:
    """Compile two dense layers, from `large.onnx` in `folder`, and return the module."""
    random = np.random.default_rng(seed)
    shapes = {"hidden": (WIDTH, WIDTH), "last": (WIDTH, 10)}
    graph = helper.make_graph(
        [
            helper.make_node("MatMul", ["x", "hidden"], ["sums"]),
            helper.make_node("Relu", ["sums"], ["features"]),
            helper.make_node("MatMul", ["features", "last"], ["y"]),
        ],
        "large",
        [helper.make_tensor_value_info("x", TensorProto.FLOAT, (1, WIDTH))],
        [helper.make_tensor_value_info("y", TensorProto.FLOAT, (1, 10))],
        [
            numpy_helper.from_array(random.normal(0, 0.03, shape).astype(np.float32), name)
            for name, shape in shapes.items()
        ],
    )
    model = helper.make_model(graph, ir_version=8, opset_imports=[helper.make_opsetid("", 17)])
    (folder / "large.onnx").write_bytes(model.SerializeToString())
    ran = user("compile", "large.onnx", "--board", board, "--first", "--json", *options, cwd=folder)
    assert ran.status == 0, ran.err
    return folder / ran.json["module"]


@pytest.fixture(scope="module")
def module(user: Cli, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return compile_large(user, tmp_path_factory.mktemp("large"), "host")


def test_module_holds_its_weights_only_twice(module: Path) -> None:
    assert WEIGHTS in zipfile.ZipFile(module).namelist()
    assert module.stat().st_size < 2.2 * module.with_name("large.onnx").stat().st_size


def test_cmake_export_builds_although_the_build_maps_paths(module: Path, tmp_path: Path) -> None:
    library = exported(module, "cmake", tmp_path / "with space")
    build = builds.cmake(library, "gcc", f"-ffile-prefix-map={tmp_path}=/usr/src", "")
    assert_golden(builds.run(build / "large_golden"), module)


def test_sources_build_from_another_folder(module: Path, tmp_path: Path) -> None:
    library = exported(module, "platformio", tmp_path / "export")
    zipfile.ZipFile(module).extractall(tmp_path / "unpacked")
    sources = [path.relative_to(tmp_path) for path in tmp_path.glob("unpacked/src/*.c")]
    example = (f"-I{library}/include", library / "examples/plain/main.c")
    builds.run("gcc", *example, *sources, "-lm", "-o", "app", cwd=tmp_path)
    assert_golden(builds.run(tmp_path / "app"), module)


@pytest.mark.parametrize("system", ["platformio", "zephyr", "esp-idf", "tflm"])
def test_export_has_the_weights_beside_their_header(
    system: str, module: Path, tmp_path: Path
) -> None:
    package = exported(module, system, tmp_path)
    (header,) = package.rglob("large_weights.h")
    weights = header.with_suffix(".h.bin")
    assert weights.read_bytes() == zipfile.ZipFile(module).read(WEIGHTS)
    if system != "platformio":  # Zephyr and ESP-IDF map paths by default
        path = weights.relative_to(package)
        definition = f'LARGE_WEIGHTS_PATH=\\"${{CMAKE_CURRENT_LIST_DIR}}/{path}\\"'
        assert definition in (package / "CMakeLists.txt").read_text()


@slow
def test_commands_take_a_large_module(module: Path, user: Cli) -> None:
    for command in ("verify", "rebuild", "image"):
        ran = user(command, module, cwd=module.parent)
        assert ran.status == 0, ran.err


@slow
def test_other_weights_get_no_stored_library(module: Path, user: Cli, tmp_path: Path) -> None:
    other = compile_large(user, tmp_path, "host", seed=1)
    for archive in map(zipfile.ZipFile, (module, other)):
        assert archive.read(WEIGHTS) in archive.read("lib/liblarge.a")
    assert zipfile.ZipFile(other).read(WEIGHTS) != zipfile.ZipFile(module).read(WEIGHTS)


@slow
@pytest.mark.parametrize("board", ["raspberry-pi-4", "beaglebone-black", "visionfive-2"])
def test_linux_boards_get_binary_weights(board: str, user: Cli, tmp_path: Path) -> None:
    archive = read_archive(compile_large(user, tmp_path, board).read_bytes())
    assert WEIGHTS in archive.members
    assert HostLibrary.of(archive) is not None  # for more samples than QEMU has time for


@slow
@pytest.mark.parametrize("board", ["wasm", "teensy41"])
def test_other_boards_keep_standard_c(board: str, user: Cli, tmp_path: Path) -> None:
    names = zipfile.ZipFile(compile_large(user, tmp_path, board)).namelist()
    assert {Path(name).suffix for name in names if name.startswith("src/")} == {".c", ".h"}
