"""Finds the model's tensors that are left after all passes, and places their copies in the arena.

A debug module keeps these copies, so that layers can be compared with the reference one by one.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from tinymlaas.compiler.layers import LutLayer
from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.layers.strips import StripsLayer
from tinymlaas.compiler.memory.arena import Layout
from tinymlaas.contract.module.compiler import ArenaTensor, Tap
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.models.graph import TensorSource

_ALIGNMENT = 16


@dataclass(frozen=True)
class TensorDebugCopy:
    """After step `step` the module copies value `value` to `offset` in the arena."""

    step: int
    value: int
    offset: int
    source: TensorSource


def reserve_copies(program: Program, layout: Layout) -> tuple[tuple[TensorDebugCopy, ...], int]:
    """Reserve arena space for a debug copy of each intermediate tensor; also return the new size.

    Copies lie behind the layout, which stays as it is.
    """
    size = layout.size
    debug_copies = []
    for index, step in enumerate(program.steps):
        for number in step.outputs:
            value = program.values[number]
            # `source` is the tensor of the user's file that the value corresponds to.
            if value.source and number in layout.values:
                offset = -(-size // _ALIGNMENT) * _ALIGNMENT
                debug_copies.append(TensorDebugCopy(index, number, offset, value.source))
                size = offset + value.nbytes
    return tuple(debug_copies), size


def describe_debug_copies(
    debug_copies: tuple[TensorDebugCopy, ...], program: Program
) -> Iterator[Tap]:
    """Yield the `Tap` record, for ``compiled.json``, of each intermediate tensor's debug copy."""
    for debug_copy in debug_copies:
        value = program.values[debug_copy.value]
        source = debug_copy.source
        spec = TensorSpec(name=value.name, shape=value.shape, dtype=value.dtype)
        yield Tap(
            layer=source.index,
            output=source.output,
            operator=_producer_label(program, debug_copy),
            tensor=ArenaTensor(spec=spec, offset=debug_copy.offset),
            channels=value.channels,
            axes=source.axes,
        )


def _producer_label(program: Program, debug_copy: TensorDebugCopy) -> str:
    """Return a label that names the (possibly fused) operators which compute a copied tensor."""
    step = program.steps[debug_copy.step]
    # A step's `origin` is an operator's name and index, such as "CONV_2D 3". The label leaves the
    # indices out. For a cascade or a chain, it names the first and the last.
    steps = step.layer.steps if isinstance(step.layer, StripsLayer) else (step,)
    step = steps[-1]
    *before, last = (origin for part in steps for origin in part.origin.split(" to "))
    first = f"{before[0]} to " if before else ""
    origins = [last, f"{debug_copy.source.operator} {debug_copy.source.index}"]
    # If a table's input is no tensor of the model, the step before belongs to the label too.
    if isinstance(step.layer, LutLayer) and not program.values[step.inputs[0]].source:
        origins.insert(0, (program.find_producer(step.inputs[0]) or step).origin)
    return first + "+".join(origin.rpartition(" ")[0] for origin in dict.fromkeys(origins))
