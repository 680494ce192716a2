"""An export of our own kernels has typed tensors, and switches off only warnings with a reason."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.integration.module.exports.builds import run
from tests.integration.module.exports.flag_sets import STRICT_WARNINGS
from tests.support.module.exports.kernel_models import FAMILIES
from tests.support.project.project import ROOT
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.exports.package import PackageMetadata, make_files
from tinymlaas.module.exports.systems import find_build_systems

M4 = "mps2-an386"
BOARDS = ("rpi-pico", M4, "mps3-an547", "esp32-c3-devkitm-1")
CASES = [
    pytest.param(board, model, marks=[pytest.mark.slow] * ((board, model) != (M4, "mixed")))
    for board in BOARDS
    for model in FAMILIES[board]
]


def write_export(archive: Archive, folder: Path) -> list[Path]:
    """Write the export for CMake, and return its C files."""
    for name, content in make_files(
        archive, find_build_systems(["cmake"])[0], PackageMetadata()
    ).items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content)
    return sorted(folder.glob("src/*.c"))


@pytest.mark.pairwise(each=1)
@pytest.mark.parametrize(("board", "model"), CASES)
def test_export_builds_with_strict_warnings(board, model, kernel_modules, cross, tmp_path) -> None:
    flags = ["-Werror", *(f"-W{warning}" for warning in STRICT_WARNINGS), f"-I{tmp_path}/include"]
    for source in write_export(kernel_modules(board, model), tmp_path):
        if model != "real":  # which has layers from TVM
            ignored = re.findall(r'GCC diagnostic ignored "-W([\w-]+)"(.*)', source.read_text())
            assert {warning for warning, _ in ignored}.isdisjoint(STRICT_WARNINGS)
            assert all(reason for _, reason in ignored)
        run(*cross(board).compiler("gcc"), *flags, "-O2", "-S", "-o/dev/null", source)
        run(*cross(board).compiler("clang"), *flags, "-fsyntax-only", source)


def test_released_module_keeps_all_its_warnings_off(tmp_path: Path) -> None:
    released = ROOT / "tests/integration/stored_modules/2026-12/features-m4.zip"
    for source in write_export(read_archive(released.read_bytes()), tmp_path):
        assert 'ignored "-Wbad-function-cast"' in source.read_text()


def test_layers_take_pointers_of_their_tensors_types(kernel_modules, tmp_path: Path) -> None:
    write_export(kernel_modules(M4, "hybrid"), tmp_path)
    text = (tmp_path / "src" / "hybrid_model.c").read_text()
    layers = re.findall(r"(?s)/\* [^\n]*\n(   in .*?) \*/.*?NN_LAYER void \w+\((.*?)\) \{", text)
    assert any("float32" in tensors for tensors, _ in layers)
    for tensors, parameters in layers:
        dtypes = re.findall(r"(?m)^   (?:in |out) (\w+)\[", tensors)
        c_types = ["float" if dtype == "float32" else f"{dtype}_t" for dtype in dtypes]
        assert re.findall(r"(\w+) \*(?:in|out)", parameters) == c_types
