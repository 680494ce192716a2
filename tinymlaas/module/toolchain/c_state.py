"""Generates the part of a module's header that says where its state is, and what guards it."""

from __future__ import annotations

from tinymlaas.contract.module.compiler import Compiled

_STATEFUL = """
/* This module keeps state: its outputs depend on all inferences since {name}_init or {name}_reset.
 * Reset it between samples that do not continue each other. */
#define {upper}_STATEFUL 1

/* {guards} */
#define TINYMLAAS_NOT_FINITE (-1000)
"""

_RANGE = """
/* The state is these bytes of the arena. To keep it through deep sleep, or to let streams take
 * turns in one arena, copy them out after an inference, and back before you write the next inputs.
 * They belong to this build of the module, and to the weights that computed them.
 * {rest} */
#define {upper}_STATE_OFFSET {state.offset}u
#define {upper}_STATE_BYTES {state.size}u
#define {upper}_STATE_NEEDS_INIT {state.needs_init:d}
"""
_REST_IS_FREE = "In between, anything may overwrite the arena."
_REST_NEEDS_INIT = "If other code or a sleep has changed the arena, call {name}_init first."


def state_code(name: str, compiled: Compiled) -> str:
    """Return the header's macros for a module's state; empty if it has none."""
    if not compiled.stateful:
        return ""
    upper = name.upper()
    text = _STATEFUL.format(name=name, upper=upper, guards="\n * ".join(_describe_guards(compiled)))
    if state := compiled.state:
        rest = _REST_NEEDS_INIT.format(name=name) if state.needs_init else _REST_IS_FREE
        text += _RANGE.format(upper=upper, state=state, rest=rest)
    return text


def _describe_guards(compiled: Compiled) -> list[str]:
    """Return the lines of the C comment that says when the status is TINYMLAAS_NOT_FINITE."""
    lines = []
    if compiled.checked_inputs:
        inputs = " or ".join(map(str, compiled.checked_inputs))
        lines.append(
            f"If input {inputs} has NaN or infinity, an inference keeps the state and returns this."
        )
    if compiled.checks_state:
        lines.append("If the state has overflowed, an inference resets it and returns this.")
    if not lines:
        return ["This module has no test for NaN or infinity: do not rely on this status."]
    return [*lines, "Float outputs are then NaN. Go on with the next reading."]
