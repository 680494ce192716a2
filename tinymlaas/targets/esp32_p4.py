"""Decides whether a module for an ESP32-P4 can have kernels for its vector unit."""

from __future__ import annotations

import os
from functools import cache

from tinymlaas.contract.device import ESP32_P4, CapabilityClass
from tinymlaas.system import tool_paths
from tinymlaas.targets import simulator_choice
from tinymlaas.targets.machines import VIRT_WITH_PIE


def can_verify_vector_unit(target: CapabilityClass) -> bool:
    """Return whether `target` is an ESP32-P4, and this machine can run its vector instructions.

    Our model of them needs QEMU; Unicorn would run only the plain C beside them.
    """
    if target.cpu != ESP32_P4 or simulator_choice.forced_simulator() == simulator_choice.UNICORN:
        return False
    return _has_qemu(os.environ.get("PATH"), os.environ.get(tool_paths.VARIABLE))


@cache  # this is called for every layer; the arguments serve only as the cache's key
def _has_qemu(_path: str | None, _toolchains: str | None) -> bool:
    return tool_paths.find_tool(VIRT_WITH_PIE.emulator) is not None
