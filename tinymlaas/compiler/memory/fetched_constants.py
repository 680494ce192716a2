"""Keeps constants in AVR flash for kernels that read only RAM: each layer copies its own to RAM.

An AVR's start-up code would copy any other constant into RAM for good, and a device image has no
start-up code.
"""

from __future__ import annotations

import re
from dataclasses import replace

import numpy as np

from tinymlaas.compiler.kernels.common.code import Constant, KernelCode, parameter_names
from tinymlaas.compiler.layers.steps import Program, Step

# The bytes of the widest element, to which copies are aligned.
_WORD = 8
# A struct or an array that a kernel defines among its statements.
_LOCAL_TABLE = re.compile(
    r"^(?P<indent> *)static const (?P<type>\w+) (?P<name>\w+)(?P<length>\[\d*\])? = "
    r"(?P<values>\{[^;]*\});",
    re.MULTILINE,
)


def with_ram_copy(program: Program, step: Step, code: KernelCode) -> KernelCode:
    """Return an AVR kernel that first copies its constants from flash to scratch RAM."""
    # Maps the left side of a C assignment to the constant whose copy it will point to.
    # A `far` constant is read from flash directly. One that a helper function names cannot become
    # a local pointer.
    copies = {
        f"const {c.ctype} *const {c.name}": c
        for c in code.constants
        if not c.far and c.data.nbytes and c.name not in code.body.helpers
    }
    copied_positions = []
    # Constant inputs are copied too. `parameter_names(...)[0]` are the C names of the inputs.
    for position, name in enumerate(parameter_names(len(step.inputs), 0)[0]):
        data = program.values[step.inputs[position]].data
        if data is not None and data.nbytes:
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
    statements, table_count = _LOCAL_TABLE.subn(_fetch_local_table, code.body.statements)
    return replace(
        code,
        body=replace(code.body, statements=lines + statements),
        constants=(*(c for c in code.constants if c not in copies.values()), *flash_constants),
        scratch_bytes=size,
        library=(*code.library, *(["nn_fetch.h"] if copies or table_count else [])),
        # The caller passes null for these inputs.
        fetched=tuple(copied_positions),
    )


def _fetch_local_table(table: re.Match[str]) -> str:
    """Return the C that defines a local table in flash, and copies it to the stack."""
    name = table["name"]
    flash_name = f"{name}_flash"
    length = f"[sizeof {flash_name} / sizeof *{flash_name}]" if table["length"] else ""
    lines = (
        f"static const NN_FLASH {table['type']} {flash_name}{table['length'] or ''} = "
        f"{table['values']};",
        f"{table['type']} {name}{length};",
        f"nn_fetch(&{name}, &{flash_name}, sizeof {name});",
    )
    return "\n".join(table["indent"] + line for line in lines)
