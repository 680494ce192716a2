"""Looks up the register address of the hardware multiplier on each MSP430 chip family."""

from __future__ import annotations

import re

PERIPHERAL = "hardware-multiplier"
"""What a profile lists among its `peripherals` if its chip has one."""
CLASSIC_ADDRESS = 0x130
NEWER_ADDRESS = 0x4C0

# The 5xx, 6xx and FRAM families moved their peripherals. The addresses are those of MPY_ in TI's
# device headers (Debian's msp430mcu 20120406), which have no later chip.
_FAMILIES = (
    (r"(msp430|cc430)(fr|fg?[56]|bt5)", NEWER_ADDRESS),
    (r"msp430(f[eg]?[124]|cg4|afe2|i2)", CLASSIC_ADDRESS),
)


def multiplier_address(cpu: str) -> int | None:
    """Return the address of the register MPY on the chip `cpu`; None if its family is unknown."""
    return next((address for family, address in _FAMILIES if re.match(family, cpu)), None)
