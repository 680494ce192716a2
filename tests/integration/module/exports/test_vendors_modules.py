"""Exports of modules that are more than our own C: objects, kernel libraries, licences."""

from __future__ import annotations

import functools
import zipfile
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from xml.etree import ElementTree

import pytest

from tests.integration.module.exports import builds
from tests.integration.module.exports.conftest import C3, M4
from tests.integration.workers.compilers.plugins.vendor import (
    GCC_M4,
    PLAIN,
    SCALE,
    module,
    vendor,
)
from tests.support.module.exports.exported_projects import both
from tinymlaas.client.delivery.exporting import export
from tinymlaas.contract.errors import UsageError
from tinymlaas.module.archive import Archive
from tinymlaas.module.exports.package import PackageMetadata, make_files
from tinymlaas.module.exports.systems import SYSTEMS, find_build_systems

TERMS = "Terms of the scale kernels"
RIGHT = "twice: 5 of 5 golden samples are right"
# Two headers of one name, includes of both kinds, and a C file that is only included.
TREE = {
    "model.c": f'#include "kernels/a/part.h"\n{SCALE}'.replace("factors[i]", "factors[i] * ONE"),
    "kernels/a/part.h": "#define ONE 1\n",
    "kernels/a/empty.c": "typedef int nothing;\n",
    "kernels/b/part.h": "#include <deep/type.h>\n",
    "kernels/b/weights.c": '#include "part.h"\nconst real factors[4] = {\n#include "w.c"\n};\n',
    "kernels/b/w.c": "@W@\n",
    "kernels/inc/deep/type.h": "typedef float real;\n",
    "kernels/LICENSE": TERMS,
}
Modules = Callable[..., Archive]


def vendors_module(style: str, folder: Path, cache: Path, name: str, board: str) -> Archive:
    if style == "tree":
        sources = ["model.c", "kernels/a/empty.c", "kernels/b/weights.c"]
        listed = {"include_dirs": ["kernels/inc"], "extras": ["kernels/b/w.c"]}
        vendor(folder, TREE, sources=sources, **listed)
    else:
        gcc = GCC_M4 if board == M4 else "riscv64-unknown-elf-gcc -march=rv32imc -mabi=ilp32"
        listed = {"sources": ["model.c"], "objects": ["weights.o"], "extras": ["terms.txt"]}
        vendor(folder, PLAIN | {"terms.txt": TERMS}, f"{gcc} -c weights.c", **listed)
    return module(folder, cache, len(name), name, board)


@pytest.fixture(scope="module")
def vendors(tmp_path_factory: pytest.TempPathFactory, caches: Path) -> Modules:
    @functools.cache
    def made(style: str, name: str = "twice", board: str = M4) -> Archive:
        return vendors_module(style, tmp_path_factory.mktemp("scale"), caches, name, board)

    return made


def exported(archive: Archive, system: str, folder: Path) -> Path:
    return Path(export(archive, *find_build_systems([system]), folder, PackageMetadata()).path)


@pytest.mark.parametrize("style", ["tree", "object"])
def test_every_export_has_the_licence_or_is_refused(style: str, vendors: Modules) -> None:
    refused = []
    for system in SYSTEMS:
        archive = vendors(style, board=C3) if system.name == "esp-idf" else vendors(style)
        try:
            files = make_files(archive, system, PackageMetadata())
        except UsageError as error:
            refused.append((system.name, "export it as cmake, cmsis-pack" in str(error)))
            continue
        (licence,) = (path for path, content in files.items() if content == TERMS.encode())
        assert licence.encode() in files["LICENSE.txt"]
    assert refused == [("arduino", True), ("stm32cubeide", True)] * (style == "object")


def test_an_older_module_with_an_object_is_linked_too(vendors: Modules) -> None:
    gone = ("sources.json", "src/terms.txt")
    members = {path: data for path, data in vendors("object").members.items() if path not in gone}
    files = make_files(replace(vendors("object"), members=members), SYSTEMS[1], PackageMetadata())
    assert b"libtwice.a" in files["CMakeLists.txt"]


@pytest.mark.wide("object")
@pytest.mark.parametrize("style", ["tree", "object"])
def test_vendor_module_builds_as_a_cmake_export(
    style: str, vendors: Modules, tmp_path: Path
) -> None:
    library = exported(vendors(style), "cmake", tmp_path / "with space")
    assert RIGHT in builds.cmake_m4(library, program="twice_golden")


@pytest.mark.slow
@pytest.mark.parametrize("style", ["tree", "object"])
def test_vendor_module_builds_as_zephyr_and_esp_idf_exports(
    style: str, vendors: Modules, tmp_path: Path
) -> None:
    assert RIGHT in builds.cmake_m4(exported(vendors(style), "zephyr", tmp_path) / "samples/golden")
    component = exported(vendors(style, board=C3), "esp-idf", tmp_path)
    assert RIGHT in builds.cmake_riscv(component / "examples/golden")


@pytest.mark.parametrize("style", ["tree", "object"])
def test_vendor_module_builds_as_a_cmsis_pack(style: str, vendors: Modules, tmp_path: Path) -> None:
    zipfile.ZipFile(exported(vendors(style), "cmsis-pack", tmp_path)).extractall(tmp_path)
    package = ElementTree.parse(tmp_path / "tinymlaas.twice.pdsc").getroot()
    built = [
        file.attrib["name"]
        for category in ("sourceC", "library")
        for file in package.iter("file")
        if file.get("category") == category
    ]
    assert RIGHT in builds.gcc_m4(tmp_path, f"{builds.M4}hard -Iinclude", *built)


def test_two_kernel_libraries_share_a_project(vendors: Modules, tmp_path: Path) -> None:
    for name in ("twice", "thrice"):
        files = make_files(
            vendors("tree", name), *find_build_systems(["stm32cubeide"]), PackageMetadata()
        )
        for path in (path for path in files if path.startswith("Core/")):
            (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
            assert not (tmp_path / path).exists()
            (tmp_path / path).write_bytes(files[path])
    program = both("twice", "thrice", "fputs(text, stdout)", "int main(void) { %s }")
    (tmp_path / "main.c").write_text(program)
    sources = tmp_path.glob("Core/Src/*.c")
    said = builds.gcc_m4(tmp_path, f"{builds.M4}hard -ICore/Inc", "main.c", *sources)
    assert said.count("5 of 5 golden samples are right") == 2
