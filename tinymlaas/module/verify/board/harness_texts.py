"""Generates the make fragment and the README of an exported harness."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from pathlib import Path

from tinymlaas.contract.device import Counter
from tinymlaas.contract.module.manifest import ModuleManifest
from tinymlaas.module.archive_layout import library_path

_FRAGMENT = """\
# Include this in the Makefile of your firmware, compile TINYMLAAS_SOURCES with TINYMLAAS_CFLAGS
# and link TINYMLAAS_LIBS. The module was compiled with:
#   {flags}
{other}TINYMLAAS_DIR := $(patsubst %/,%,$(dir $(lastword $(MAKEFILE_LIST))))
TINYMLAAS_SOURCES := {sources}
TINYMLAAS_CFLAGS := -I$(TINYMLAAS_DIR) -I$(TINYMLAAS_DIR)/include
TINYMLAAS_LIBS := $(TINYMLAAS_DIR)/{library} -lm
"""

_NUMBERS = """
The arena takes {arena:,} bytes of RAM, in the section `.bss.tinymlaas_arena`. {counted}
"""
_NPU = """
The module runs on an {}: link Arm's ethos-u-core-driver, and call `ethosu_init` first.
The NPU must reach the module's constants and the arena.
"""
_COUNTER_DESCRIPTIONS = {
    Counter.STANDARD: "Instructions per inference are read from the core's `minstret`.",
    Counter.ESPRESSIF: "Cycles per inference are read from Espressif's counter, CSR 0x7e2.",
    Counter.NONE: "The harness reads no counter, so instructions and stack use are not reported.",
}


def makefile(sources: Sequence[str], manifest: ModuleManifest, libraries: Sequence[str]) -> str:
    """Return ``harness.mk``; `libraries` are the module's, for each float ABI."""
    other_libraries = [path for path in libraries if path != library_path(manifest.name)]
    return _FRAGMENT.format(
        flags=" ".join(manifest.compiler.cflags),
        other="".join(
            f"# Firmware that passes floats the other way takes {p}.\n" for p in other_libraries
        ),
        sources=" ".join(f"$(TINYMLAAS_DIR)/{name}" for name in sources),
        library=library_path(manifest.name),
    )


def generate_readme(manifest: ModuleManifest, file: str, *, uart: bool, counter: Counter) -> str:
    """Return ``README.md`` for the UART, or for semihosting; `file` is the archive's file name."""
    path = Path(__file__).with_name("uart.md" if uart else "semihosting.md")
    text = path.read_text(encoding="utf-8").format(name=manifest.name, file=shlex.quote(file))
    if manifest.target.accelerator:
        text += _NPU.format(manifest.target.accelerator)
    return text + _NUMBERS.format(arena=manifest.arena.size, counted=_COUNTER_DESCRIPTIONS[counter])
