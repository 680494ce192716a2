"""Chooses the simulated machines for a target."""

from __future__ import annotations

from tinymlaas.contract.accelerators import ETHOS_U
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.errors import ToolchainError, ToolNotInstalled
from tinymlaas.contract.module.compiler import Estimate
from tinymlaas.module.verify.avr_chips import Chip, chips_for
from tinymlaas.system import tool_paths
from tinymlaas.targets import simulator_choice as choice
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import record_of
from tinymlaas.targets.esp32_p4 import can_verify_vector_unit
from tinymlaas.targets.machines import VIRT_WITH_PIE, Machine


class CannotSimulate(ToolchainError):
    """No simulated machine runs code for this target, or none has enough memory for this module."""

    leaves_sandbox = True


def machines_for(target: CapabilityClass) -> tuple[Machine | Chip, ...]:
    """Return the simulated machines that run code for `target`, the most similar first; none for
    the host.

    Raises:
        CannotSimulate: there is only Unicorn, which cannot run it.
        ToolchainError: there is no simulator; or for an AVR no avr-gcc, which knows the chips.
    """
    record = record_of(target.core)
    if record.family is CoreFamily.AVR:
        return chips_for(target.cpu)
    if can_verify_vector_unit(target):
        return (VIRT_WITH_PIE,)
    return tuple(_choose_simulator(machine, target) for machine in record.machines)


def _choose_simulator(machine: Machine, target: CapabilityClass) -> Machine:
    """Return `machine` with the simulator that runs it here."""
    npu = target.accelerator if target.accelerator in ETHOS_U else None
    unicorn_can_run = machine.unicorn_cpu and not npu
    forced = choice.forced_simulator()
    install = f"apt-get install {machine.package}"
    if choice.unicorn_replaces(machine.emulator):
        if unicorn_can_run:
            return choice.in_unicorn(machine)
        remedy = f"unset {choice.VARIABLE} to use QEMU" if forced else install
        raise CannotSimulate(f"Unicorn cannot run {npu or target.core}: {remedy}")
    if unicorn_can_run and not tool_paths.find_tool(machine.emulator):
        lack = f"{machine.emulator} is not installed"
        raise ToolNotInstalled.with_way_around(lack, choice.how_to_use_unicorn(), install)
    return machine


def too_large_to_run(estimate: Estimate, target: CapabilityClass) -> bool:
    """Return whether a module certainly needs more memory than each simulated machine has."""
    machines = record_of(target.core).machines
    return bool(machines) and all(
        estimate.flash_at_least
        > machine.flash.length + (machine.weights.length if machine.weights else 0)
        or estimate.ram_at_least > machine.ram.length
        for machine in machines
    )
