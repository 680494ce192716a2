"""Finds the model's tensors, or parts of them, that are still in the arena after an inference.

Verification compares them with the reference's. Unlike debug copies of tensors, they need no
second build, so it is the delivered code that is checked.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import numpy as np

from tinymlaas.compiler.kernels.common.code import KernelCode
from tinymlaas.compiler.layers import ExternalCallLayer
from tinymlaas.compiler.layers.steps import Program
from tinymlaas.compiler.layers.strips import StripsLayer, all_layers
from tinymlaas.compiler.memory.arena import Layout
from tinymlaas.compiler.memory.debug_copies import TensorDebugCopy, describe_debug_copies
from tinymlaas.contract.module.compiler import MAX_SHOWN_BYTES, MAX_VISIBLE_TENSORS, VisibleTensor
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array

_INTEGERS = (DType.INT8, DType.UINT8, DType.INT16)


def find_visible_tensors(
    program: Program, codes: Sequence[KernelCode], layout: Layout
) -> tuple[VisibleTensor, ...]:
    """Return the integer tensors, including state, that remain in the arena after an inference.

    If later steps overwrite some of a tensor, its longest intact range is returned.

    They are in the order in which they are computed. The model's outputs are left out.
    There are none if another compiler's code is called, which may write anywhere, or if the arena
    is too large to be shown.
    """
    external = any(isinstance(layer, ExternalCallLayer) for layer in all_layers(program))
    if external or layout.arena_bytes > MAX_SHOWN_BYTES:
        return ()
    offsets = {**layout.values, **layout.persistent}
    # For each byte, the index of the last step that may write it.
    last_writer = np.full(layout.size, -1, np.int32)
    for index, start, size in _list_writes(program, codes, layout):
        last_writer[start : start + size] = index
    writers = {
        number: step_index
        for step_index, step in enumerate(program.steps)
        for number in step.outputs
    }
    used_spans = {(offsets[n], program.values[n].nbytes) for n in program.outputs if n in offsets}
    visible_tensors = []
    for number, index in sorted(writers.items(), key=lambda pair: pair[1]):
        value = program.values[number]
        offset = offsets.get(number)
        # A value without a `source` corresponds to no tensor of the user's model.
        if value.source is None or value.dtype not in _INTEGERS or offset is None:
            continue
        if offset + value.nbytes > layout.arena_bytes:  # it is in the fast RAM
            continue
        # A byte is intact if no later step writes it, and an element if all its bytes are.
        intact = last_writer[offset : offset + value.nbytes] <= index
        start, end = _find_longest_run(intact.reshape(-1, value.dtype.itemsize).min(axis=1))
        span = offset + start * value.dtype.itemsize, (end - start) * value.dtype.itemsize
        if start < end and span not in used_spans:  # a reshape has the same bytes as its input
            used_spans.add(span)
            location = TensorDebugCopy(index, number, offset, value.source)
            (inner_tensor,) = describe_debug_copies((location,), program)
            visible_tensors.append(VisibleTensor(**dict(inner_tensor), start=start, end=end))
    return tuple(visible_tensors[-MAX_VISIBLE_TENSORS:])


def _list_writes(
    program: Program, codes: Sequence[KernelCode], layout: Layout
) -> Iterator[tuple[int, int, int]]:
    """Yield the index of a step, and the offset and size of memory that it may write."""
    offsets = {**layout.values, **layout.persistent}
    for index, (step, code) in enumerate(zip(program.steps, codes, strict=True)):
        if index in layout.elided:
            continue
        if code.scratch_bytes:
            yield index, layout.scratch[index], code.scratch_bytes
        # A cascade that runs in strips of rows may write `room` bytes, beyond its result's end.
        if isinstance(step.layer, StripsLayer):
            yield index, offsets[step.outputs[0]], step.layer.room
        for number in step.outputs:
            yield index, offsets[number], program.values[number].nbytes


def _find_longest_run(flags: Array) -> tuple[int, int]:
    """Return the start and end of the longest run of true `flags`; (0, 0) if there is none."""
    # The flags change where a run starts and where it ends, so each row is (start, end).
    edges = np.flatnonzero(np.diff(flags, prepend=False, append=False)).reshape(-1, 2)
    if not edges.size:
        return 0, 0
    start, end = edges[np.diff(edges).argmax()]
    return int(start), int(end)
