"""The families of instruction sets. Each has a test file, so that processes can share the sweep."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.compiler.operators.sweep.cases import (
    Extent,
    Row,
    RowCases,
    SweepCase,
    list_rows,
)
from tests.integration.compiler.operators.sweep.running import (
    SYSTEM,
    TARGETS,
    CaseRunner,
    use_toolchain,
)
from tests.support.optional import optional
from tinymlaas.compiler.kernels.choice.table import GENERIC
from tinymlaas.system.tool_paths import ZIG, ZIG_CAN_REPLACE
from tinymlaas.targets import esp32_p4, xtensa
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of, record_of

FAMILIES = {
    "thumb": ("m0+", "m3"),
    "dsp": ("m4", "m7", "m33"),
    "helium": ("m55", "m55-integer"),
    "riscv": ("rv32", "rv32f", "p4"),
    "xtensa": ("esp32", "s3"),
    "small_cores": ("avr", "msp430"),
    "hosted": ("x86-64", "aarch64", "armv7", "rv64gc", "rv64gcv", "wasm32"),
}
"""The cores that `test_FAMILY.py` sweeps."""
# A core of each instruction set and width of int.
_MAIN_CORES = ("m0+", "m4", "m55", "p4", "s3", "avr", "x86-64")
_GENERIC_SHARE = 0.25  # of the generic rows, which the other cores and zig build


def skip_without_tools(core: str) -> pytest.MarkDecorator:
    """Return a mark that skips an ESP32 whose tools are missing; it would get other kernels."""
    if core == "p4":
        can_run = esp32_p4.can_verify_vector_unit(TARGETS[core])
        return pytest.mark.skipif(not can_run, reason=optional("there is no QEMU for RISC-V"))
    is_xtensa = family_of(TARGETS[core].core) is CoreFamily.XTENSA
    reason = optional("this distribution has no clang-22")
    return pytest.mark.skipif(is_xtensa and not xtensa.tools_installed(), reason=reason)


def parametrize_family(family: str) -> pytest.MarkDecorator:
    """Return the parameters `core` and `toolchain`, with each toolchain of each core."""

    def list_parameters() -> Iterator[object]:
        for core in FAMILIES[family]:
            yield pytest.param(core, SYSTEM, marks=skip_without_tools(core))
            if f"{record_of(TARGETS[core].core).tools.prefix}gcc" in ZIG_CAN_REPLACE:
                yield pytest.param(core, ZIG)

    return pytest.mark.parametrize(("core", "toolchain"), list(list_parameters()))


def sweep_rows(
    core: str, toolchain: str, rows: list[Row], extent: Extent, folder: Path, cache: Path
) -> tuple[list[SweepCase], list[str]]:
    """Return the cases, and their faults."""
    target = TARGETS[core]
    with use_toolchain(toolchain):
        cases = [case for r in rows for case in RowCases(r, target, toolchain).list_cases(extent)]
        return cases, list(CaseRunner(target, folder, cache).find_faults(cases))


def check_every_row(core: str, toolchain: str, request: pytest.FixtureRequest) -> None:
    """Assert that the rows that the core has build with `toolchain`, and equal the reference."""
    rows = list_rows()
    if request.config.getoption("every_combination"):
        extent = Extent.ALL
    elif core in _MAIN_CORES and toolchain == SYSTEM:
        extent = Extent.ASSEMBLY
    else:
        extent = Extent.ONE
        rng = random.Random(f"{core} {toolchain}")
        rows = [r for r in rows if r.kernel.family is not GENERIC or rng.random() < _GENERIC_SHARE]
    folder = request.getfixturevalue("tmp_path")
    cache = request.getfixturevalue("cache")
    cases, faults = sweep_rows(core, toolchain, rows, extent, folder, cache)
    generic_count = sum(row.kernel.family is GENERIC for row in rows)
    assert len({case.row for case in cases}) > generic_count / 2
    assert faults == []
