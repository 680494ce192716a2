"""Judges whether a module that our own compiler has planned will fit, before it is built.

Such an estimate has the exact bytes of the arena and the constants as its lower bounds. Only the
code and the stack are guessed.
"""

from __future__ import annotations

from tinymlaas.contract.device import Core
from tinymlaas.contract.module.compiler import Estimate

# The bytes that the planner leaves beside the arena for the stack: on a core with 16-bit pointers,
# on other microcontrollers, and under Linux.
_SMALL_STACK = 256
_STACK = 512
_HOSTED_STACK = 4096
# By how much linked code and its stack may exceed their estimates. The bytes are for small routines
# of the C library, such as memmove. `python -m tests.fuzz.fitting` tests all three.
_CODE_FACTOR = 1.5
_UNCOUNTED_CODE_BYTES = 512
_STACK_FACTOR = 1.6


def stack_reserve(core: Core) -> int:
    """Return the bytes of RAM that the planner of memory leaves free beside the arena."""
    if core.small:
        return _SMALL_STACK
    return _HOSTED_STACK if core.hosted else _STACK


def max_flash_bytes(estimate: Estimate) -> int:
    """Return the most flash that a planned module is expected to take when it is linked."""
    code_bytes = estimate.flash_bytes - estimate.flash_at_least
    return estimate.flash_at_least + round(code_bytes * _CODE_FACTOR) + _UNCOUNTED_CODE_BYTES


def max_stack_bytes(estimate: Estimate) -> int:
    """Return the most stack that a planned module is expected to take."""
    return round((estimate.ram_bytes - estimate.ram_at_least) * _STACK_FACTOR)


def max_ram_bytes(estimate: Estimate, core: Core) -> int:
    """Return the most RAM that a planned module is expected to take, with its stack."""
    return estimate.ram_at_least + max(stack_reserve(core), max_stack_bytes(estimate))
