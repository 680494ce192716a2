"""Defines the file layout for each firmware build system, with the source of its format."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from tinymlaas.contract.device import Core
from tinymlaas.contract.errors import UsageError
from tinymlaas.module.exports import tflm_layout
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import (
    cores_in_families,
    non_custom_cores,
    record_of,
    source_only_cores,
)

_ALL = frozenset(non_custom_cores())
_CORTEX_M = frozenset(cores_in_families(CoreFamily.CORTEX_M))
_RISC_V = frozenset(cores_in_families(CoreFamily.RV32))
_LINUX = frozenset(cores_in_families(CoreFamily.LINUX))
_SOURCE = frozenset(source_only_cores())


@dataclass(frozen=True)
class BuildSystem:
    """The layout of an exported package for one firmware build system, such as Zephyr.

    Attributes:
        name: The name by which the user chooses it.
        files: The template for each path in the package. Paths may contain ``{package}`` and
            ``{version}``.
        install: What the user is told to do with the package.
        headers: The package's folder for headers.
        sources: The package's folder for C sources.
        result: The name of the folder that is written or, with `zipped_below`, of the ZIP file.
        zipped_below: The prefix of all paths in the ZIP file; None if a folder is written.
        cores: The cores that the system builds for.
        board: An example board, for messages.
        links: The cores for which the system can use a module's compiled library in place of
            sources.
        takes_library: Whether it gets both the library and the sources.
        uses_esp_idf: Whether its firmware for an ESP32 runs on ESP-IDF, which takes a share of the
            memory, and saves the S3's vector unit at a task switch.
        partitions: The path of its example's partition table, if that needs one.
    """

    name: str
    files: Mapping[str, str]
    install: str
    headers: str = "include"
    sources: str = "src"
    result: str = "{package}-{system}"
    zipped_below: str | None = None
    cores: frozenset[Core] = _ALL
    board: str = "nucleo-l4r5zi"
    links: frozenset[Core] = frozenset()
    takes_library: bool = False
    uses_esp_idf: bool = False
    partitions: str = ""

    def check_core_supported(self, core: Core) -> None:
        """Raise a UsageError unless this firmware build system supports the CPU `core`."""
        if core not in _ALL:
            raise UsageError(
                "a module for a custom core is not exported: unpack it, and build "
                "src/NAME_module.c and lib/ with its vendor's tools"
            )
        if core not in self.cores:
            raise UsageError(
                f"{self.name} does not build a module for {core}: compile the model for a board "
                f"such as {self.board}"
            )


SYSTEMS = (
    # Arduino CLI's "Library specification", 1.5 format, rev. 2.2
    BuildSystem(
        "arduino",
        {
            "library.properties": "arduino/library.properties",
            "keywords.txt": "arduino/keywords.txt",
            "examples/Golden/Golden.ino": "arduino/Golden.ino",
        },
        "Sketch > Include Library > Add .ZIP Library, then File > Examples > {package}",
        headers="src",
        result="{package}-arduino.zip",
        zipped_below="{package}/",
        partitions="examples/Golden/partitions.csv",
        uses_esp_idf=True,
    ),
    # Zephyr's "Modules (External projects)", and the schema in its scripts/zephyr_module.py
    BuildSystem(
        "zephyr",
        {
            "zephyr/module.yml": "zephyr/module.yml",
            "zephyr/Kconfig": "zephyr/Kconfig",
            "CMakeLists.txt": "zephyr/module.cmake",
            "samples/golden/CMakeLists.txt": "zephyr/sample.cmake",
            "samples/golden/prj.conf": "zephyr/prj.conf",
            "samples/golden/sample.yaml": "zephyr/sample.yaml",
            "samples/golden/src/main.c": "zephyr/main.c",
        },
        "west build -b BOARD {path}/samples/golden",
        cores=_CORTEX_M | _RISC_V | _SOURCE | {Core.HOST},
        links=_CORTEX_M | _RISC_V,
    ),
    # Open-CMSIS-Pack's "Pack Description Format", PACK.xsd
    BuildSystem(
        "cmsis-pack",
        {"tinymlaas.{package}.pdsc": "cmsis-pack/pack.pdsc", "example/main.c": "main.c"},
        "cpackget add {path}",
        result="tinymlaas.{package}.{version}.pack",
        zipped_below="",
        cores=_CORTEX_M,
        links=_CORTEX_M,
        takes_library=True,
    ),
    # ESP-IDF's "Build System", and its component manager's "idf_component.yml Manifest File"
    BuildSystem(
        "esp-idf",
        {
            "CMakeLists.txt": "esp-idf/component.cmake",
            "idf_component.yml": "esp-idf/idf_component.yml",
            "examples/golden/CMakeLists.txt": "esp-idf/project.cmake",
            "examples/golden/sdkconfig.defaults": "esp-idf/sdkconfig.defaults",
            "examples/golden/main/CMakeLists.txt": "esp-idf/main.cmake",
            "examples/golden/main/main.c": "esp-idf/main.c",
        },
        "move it into your project's components/, or: idf.py -C {path}/examples/golden build",
        cores=_RISC_V | _SOURCE | {Core.HOST},
        links=_RISC_V,
        partitions="examples/golden/partitions.csv",
        board="esp32-s3-devkitc-1 or esp32-c3-devkitm-1",
        uses_esp_idf=True,
    ),
    # PlatformIO's "library.json"
    BuildSystem(
        "platformio",
        {
            "library.json": "platformio/library.json",
            "examples/Golden/Golden.ino": "arduino/Golden.ino",
            "examples/plain/main.c": "main.c",
        },
        "move it into your project's lib/",
        links=_ALL,
        partitions="examples/Golden/partitions.csv",
        uses_esp_idf=True,
    ),
    BuildSystem(
        "cmake",
        {"CMakeLists.txt": "cmake/library.cmake", "example/main.c": "main.c"},
        "add_subdirectory() it, and link tinymlaas::{name}",
        links=_ALL,
        takes_library=True,
    ),
    # A project of STM32CubeMX compiles Core/Src and includes from Core/Inc.
    BuildSystem(
        "stm32cubeide",
        {"example/main.c": "main.c"},
        "copy its Core/ into your project, and refresh that",
        headers="Core/Inc",
        sources="Core/Src",
        cores=_CORTEX_M,
    ),
)
# It is not among the `SYSTEMS`, which build C: its package has machine code; see micropython.py.
MICROPYTHON = BuildSystem(
    "micropython",
    {
        "README.md": "micropython/README.md",
        "example.py": "micropython/example.py",
        "lib/{name}.py": "micropython/model.py",
    },
    "in it: mpremote cp -r lib : + run example.py",
    cores=_CORTEX_M | {Core.HOST} | {core for core in _RISC_V if not record_of(core).always_fpu},
    board="rpi-pico",
)
# pip builds this package on the board; see python_package.py.
PYTHON = BuildSystem(
    "python",
    {
        "README.md": "python/README.md",
        "pyproject.toml": "python/pyproject.toml",
        "PKG-INFO": "python/PKG-INFO",
        "backend/tinymlaas_backend.py": "python/backend.py",
        "runtime/entry_points.c": "python/entry_points.c",
        "runtime/threads.c": "python/threads.c",
        "runtime/check.c": "python/check.c",
    },
    "pip install {path}/",  # without a slash, pip would look for a package of that name on PyPI
    # pip takes a name with a hyphen for a numbered release, and would reuse its cached wheel.
    result="{package}_{system}",
    cores=_LINUX,
    board="raspberry-pi-5 or host",
    links=_LINUX,
)
# It is no build system, but TensorFlow Lite Micro's interface as a library for five of them.
TFLM = BuildSystem(
    "tflm",
    tflm_layout.FILES,
    "build with it instead of TensorFlow Lite Micro, and replace the model's array: see README.md",
    headers="src/module",  # not on the include path: applications have a model.h of their own
    sources="src/module",
    uses_esp_idf=True,  # under ESP-IDF and Arduino; its README warns of the others
)
EXPORT_FORMATS = (*SYSTEMS, MICROPYTHON, PYTHON, TFLM)


def find_build_systems(names: Iterable[str]) -> list[BuildSystem]:
    """Look up firmware build systems by name, ignoring case and splitting at commas.

    Raises:
        UsageError: one is unknown.
    """
    systems_by_name = {_normalise_name(system.name): system for system in EXPORT_FORMATS}
    requested_names = {_normalise_name(name): name for text in names for name in text.split(",")}
    for plain, name in requested_names.items():
        if plain not in systems_by_name:
            choices = ", ".join(system.name for system in systems_by_name.values())
            raise UsageError(f"there is no export format {name[:80]!r}: choose from {choices}")
    return [systems_by_name[plain] for plain in requested_names]


def _normalise_name(name: str) -> str:
    return re.sub(r"[-_ ]", "", name.lower())
