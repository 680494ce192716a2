"""Chooses the AVR chip that simavr simulates: the board's own, or a larger one that runs the same
code.
"""

from __future__ import annotations

import functools
import re
from dataclasses import dataclass, replace
from pathlib import Path

from tinymlaas import sandbox
from tinymlaas.module.toolchain.cross_compilers import toolchain_for
from tinymlaas.sandbox import WorkKind
from tinymlaas.system import tools
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import cores_in_families

SIMAVR = "simavr"
_HARNESS_DIR = Path(__file__).parent / "harness"
_PROBE_TIMEOUT = 30.0
# By gcc's architecture. Code for at most 8 KiB jumps across the end of the flash to its start, so
# it needs a chip with exactly 8 KiB. avr6 has longer return addresses than the others.
_LARGEST_COMPATIBLE = {
    **dict.fromkeys(("2", "25", "4"), "atmega88"),
    **dict.fromkeys(("3", "31", "35", "5", "51"), "atmega1280"),
    "6": "atmega2560",
}
# Code of these architectures can be linked for the larger chip that stands in for its own. The
# linker refuses to mix the others, so their programs are built for the board's own chip.
_LINKS_WITH_STAND_IN = ("5", "51", "6")
_MIN_RAM_BYTES = 1024  # the harness alone nearly fills 512
# The numbers are the architecture, the last address of the flash, the first and the last address of
# the RAM, and 1 if the chip has the register that the harness prints to.
_FACTS = re.compile(r"^\s*facts (\d+) (\d+) (\d+) (\d+) ([01])$", re.MULTILINE)


@dataclass(frozen=True)
class Chip:
    """A simulated chip.

    Attributes:
        cpu: Its name for gcc and simavr.
        architecture: gcc's number for its instruction set.
        flash: Its bytes of flash.
        ram: Its bytes of RAM.
        ram_start: The address of its RAM.
        prints: Whether it has the register that the harness prints to.
        built_for: The chip whose instructions and libraries the program uses.
    """

    cpu: str
    architecture: str
    flash: int
    ram: int
    ram_start: int
    prints: bool
    built_for: str

    @property
    def name(self) -> str:
        """The name of the simulated machine."""
        return f"{SIMAVR}-{self.cpu}"


def simavr_path() -> str:
    """Return the path of simavr.

    Raises:
        ToolchainError: it is not installed.
    """
    return tools.require(SIMAVR, SIMAVR)


@functools.cache
def chips_for(cpu: str) -> tuple[Chip, ...]:
    """Return the chips that run code for `cpu`, starting with `cpu` itself if simavr has it.

    Raises:
        ToolchainError: simavr or avr-gcc is not installed.
    """
    chips = sandbox.call(
        find_compatible_chips,
        cpu,
        step=WorkKind.LINK,
        what=f"looking for a simulated {cpu}",
    )
    return chips


def find_compatible_chips(cpu: str) -> tuple[Chip, ...]:
    """Find the chips for `chips_for`; runs in the sandbox, as it calls gcc."""
    target_chip = _read_chip_specs(cpu)
    if target_chip is None:
        return ()
    simulated_cpus = tools.run(
        [simavr_path(), "--list-cores"], Path(), _PROBE_TIMEOUT
    ).stdout.split()
    names = dict.fromkeys((cpu, _LARGEST_COMPATIBLE.get(target_chip.architecture, "")))
    candidates = (_read_chip_specs(name) for name in names if name in simulated_cpus)
    usable = (chip for chip in candidates if chip and chip.prints and chip.ram >= _MIN_RAM_BYTES)
    if target_chip.architecture in _LINKS_WITH_STAND_IN:
        return tuple(usable)
    return tuple(replace(chip, built_for=cpu) for chip in usable)


def _read_chip_specs(cpu: str) -> Chip | None:
    """Read an AVR chip's architecture and memory sizes from avr-libc; None if it is unknown."""
    gcc = toolchain_for(cores_in_families(CoreFamily.AVR)[0]).path("gcc")
    command = [gcc, f"-mmcu={cpu}", "-S", "-o", "-", "avr_facts.c"]
    result = tools.run(command, _HARNESS_DIR, _PROBE_TIMEOUT)
    facts = _FACTS.search(result.stdout)
    if facts is None:
        return None
    architecture = facts.group(1)
    flash_end, ram_start, ram_end = (int(number) for number in facts.groups()[1:4])
    prints = facts.group(5) == "1"
    # The flash starts at address 0, and both ends are inclusive.
    return Chip(
        cpu=cpu,
        architecture=architecture,
        flash=flash_end + 1,
        ram=ram_end + 1 - ram_start,
        ram_start=ram_start,
        prints=prints,
        built_for=cpu,
    )
