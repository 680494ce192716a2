"""Chooses the simulated machines for a target."""

from __future__ import annotations

from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.errors import ToolchainError
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import record_of
from tinymlaas.targets.machines import Machine
from tinymlaas.verify.avr_chips import Chip, chips_for


class CannotSimulate(ToolchainError):
    """No simulated machine runs code for this target, or none has enough memory for this module."""

    leaves_sandbox = True


def machines_for(target: CapabilityClass) -> tuple[Machine | Chip, ...]:
    """Return the simulated machines that run code for `target`, the most similar first; none for
    the host.

    Raises:
        ToolchainError: for an AVR: simavr or avr-gcc, which know the chips, is not installed.
    """
    record = record_of(target.core)
    return chips_for(target.cpu) if record.family is CoreFamily.AVR else record.machines
