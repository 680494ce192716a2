"""Chooses the simulated machines for a target."""

from __future__ import annotations

from tinymlaas.contract.compiler import Estimate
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


def too_large_to_run(estimate: Estimate, target: CapabilityClass) -> bool:
    """Return whether a module certainly needs more memory than each of QEMU's machines has."""
    machines = record_of(target.core).machines
    return bool(machines) and all(
        estimate.flash_at_least > each.flash.length + (each.weights.length if each.weights else 0)
        or estimate.ram_at_least > each.ram.length
        for each in machines
    )
