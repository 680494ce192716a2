"""Validates the table ``[chip]`` of a board profile for the built-in FPGA compiler."""

from __future__ import annotations

from tinymlaas.contract.accelerators import FPGA
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.system.settings import from_environment


def check_chip(profile: DeviceProfile) -> list[tuple[str, str, bool]]:
    """Return the mistakes in an FPGA board's ``[chip]`` table; see `targets.check.ChipCheck`.

    They are only warnings if the table may be meant for another compiler.
    """
    if profile.accelerator != FPGA:
        return []
    from tinymlaas.workers.compilers.fpga.board import find_chip_table_errors, is_fpga_chip_table

    chip = profile.chip or {}
    only_warn = bool(from_environment().compilers) or not is_fpga_chip_table(chip)
    whose = f" (for the built-in compiler {FPGA})" if only_warn else ""
    return [(key, reason + whose, only_warn) for key, reason in find_chip_table_errors(chip)]
