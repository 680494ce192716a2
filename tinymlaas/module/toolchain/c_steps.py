"""Generates the part of a module's C interface that runs an inference in steps."""

from __future__ import annotations

from tinymlaas.contract.module.compiler import Compiled

_HEADER = """
/* An inference in steps, each one layer or one strip of rows. Calling {name}_step for 0, 1, ...
 * {upper}_STEP_COUNT - 1 in this order does what {name}_invoke does. Other work may be done between
 * the calls, but the arena, with its inputs, must stay untouched until the last has returned.
 * Returns 0, or -1 before {name}_init or for a step out of range. */
#define {upper}_STEP_COUNT {count}u
int32_t {name}_step(uint32_t step);

/* The same for a further instance. */
int32_t {name}_run_step(uint8_t *arena, uint32_t step);
"""

# Only for a module whose weights can be replaced, which is one with a `weights_layout`.
_WITH = "int32_t {name}_run_step_with(uint8_t *arena, uint32_t step, const uint8_t *constants);\n"

_SOURCE = """
int32_t {name}_step(uint32_t step) {{
  return module_arena == NULL ? -1 : {name}_run_step(module_arena, step);
}}
"""


def steps_header(name: str, compiled: Compiled) -> str:
    """Return the C declarations for running an inference in steps; empty if unsupported."""
    if not compiled.steps:
        return ""
    text = _HEADER + (_WITH if compiled.weights_layout else "")
    return text.format(name=name, upper=name.upper(), count=compiled.steps)


def steps_source(name: str, compiled: Compiled) -> str:
    """Return the definition of ``<name>_step``; empty for a module without steps."""
    return _SOURCE.format(name=name) if compiled.steps else ""
