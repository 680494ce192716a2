"""Keeps constants in AVR flash for kernels that read only RAM: each layer copies its own to RAM."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from tinymlaas.compiler.kernels.common.code import Constant, KernelCode, parameter_names
from tinymlaas.compiler.layers.steps import Program, Step

# The bytes of the widest element, to which copies are aligned. A constant of at most this size is
# not copied, since the call would cost more than it saves.
_WORD = 8


def with_ram_copy(program: Program, step: Step, code: KernelCode) -> KernelCode:
    """Return an AVR kernel that first copies its constants from flash to scratch RAM."""
    # Maps the left side of a C assignment to the constant whose copy it will point to.
    # A `far` constant is read from flash directly. One that a helper function names cannot become
    # a local pointer.
    copies = {
        f"const {c.ctype} *const {c.name}": c
        for c in code.constants
        if not c.far and c.data.nbytes > _WORD and c.name not in code.body.helpers
    }
    copied_positions = []
    # Constant inputs are copied too. `parameter_names(...)[0]` are the C names of the inputs.
    for position, name in enumerate(parameter_names(len(step.inputs), 0)[0]):
        data = program.values[step.inputs[position]].data
        if data is not None and data.nbytes > _WORD:
            copies[name] = Constant(
                f"{code.function}_{name}", np.frombuffer(data.tobytes(), np.int8)
            )
            copied_positions.append(position)
    # The copies lie behind the kernel's own scratch.
    lines = ""
    size = code.scratch_bytes
    for pointer, c in copies.items():
        size += -size % _WORD
        lines += f"  {pointer} = nn_fetch(scratch + {size}u, {c.name}_flash, {c.data.nbytes}u);\n"
        size += c.data.nbytes
    flash_constants = (Constant(f"{c.name}_flash", c.data, far=True) for c in copies.values())
    return replace(
        code,
        body=replace(code.body, statements=lines + code.body.statements),
        constants=(*(c for c in code.constants if c not in copies.values()), *flash_constants),
        scratch_bytes=size,
        library=(*code.library, *(["nn_fetch.h"] if copies else [])),
        # The caller passes null for these inputs.
        fetched=tuple(copied_positions),
    )
