"""Checks that each step of a program reads only what was written, and writes all of its results."""

from __future__ import annotations

import numpy as np

from tinymlaas.compiler import layers
from tinymlaas.compiler.layers import float32 as f32
from tinymlaas.compiler.layers.extents import access_extents, extent
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.contract.errors import Failure


def internal_error(problem: str) -> Failure:
    """Return the internal-error report for a compiled program that would compute wrong results."""
    return Failure(
        f"this is a bug in tinymlaas, not in the model: {problem}."
        " No module was made; please report it, and try another --compiler meanwhile"
    )


def tensor_label(program: Program, number: int) -> str:
    """Return how error messages refer to tensor `number`: by its name, or else by its number."""
    name = program.values[number].name if number in program.values else ""
    return f"tensor {name!a}" if name else f"tensor {number}"


def check_steps(program: Program) -> None:
    """Verify that each step reads only tensors written before it, and with the right sizes.

    Raises:
        Failure: the program is wrong; the reason names the step and the tensor.
    """
    values = program.values
    persistent = {number for number, value in values.items() if value.persistent}
    written = {*program.inputs, *persistent, *(n for n, v in values.items() if v.data is not None)}
    for step in program.steps:
        for number in step.inputs:
            if number not in written:
                raise internal_error(
                    f"{step.origin} reads {tensor_label(program, number)}, which nothing wrote"
                )
        _check_sizes(program, step)
        skips_first_output = (
            isinstance(step.layer, f32.RecurrentF32Layer) and not step.layer.sequence
        )
        # As an index, True is 1.
        for number in step.outputs[skips_first_output:]:
            if number in written and number not in persistent:
                name = tensor_label(program, number)
                raise internal_error(f"{step.origin} overwrites {name}, which has a value already")
            written.add(number)
    for number in program.outputs:
        if number not in written:
            raise internal_error(f"nothing writes the output {tensor_label(program, number)}")


def _check_sizes(program: Program, step: Step) -> None:
    """Verify that `step` reads within its inputs, and writes exactly the size of its outputs."""
    layer = step.layer
    # Layers that only copy count in units of their own, all others in elements.
    copies = isinstance(layer, layers.ReshapeLayer | layers.MoveLayer | layers.ResizeNearestLayer)
    unit = getattr(layer, "itemsize", 1) if copies else 0
    reads, writes = access_extents(layer)
    for verb, numbers, counts in (("reads", step.inputs, reads), ("writes", step.outputs, writes)):
        for number, count in zip(numbers, counts, strict=False):
            value = program.values[number]
            nbytes = count * (unit or value.dtype.itemsize)
            if nbytes > value.nbytes or (verb == "writes" and nbytes < value.nbytes):
                raise internal_error(
                    f"{step.origin} {verb} {nbytes:,} B of {tensor_label(program, number)},"
                    f" which has {value.nbytes:,} B"
                )
    if isinstance(layer, layers.MoveLayer) and not _covers_whole_output(layer):
        raise internal_error(
            f"{step.origin} does not copy exactly into {tensor_label(program, step.outputs[0])}"
        )


def _covers_whole_output(layer: layers.MoveLayer) -> bool:
    """Return whether a data-movement layer's copies stay in bounds and cover its whole output."""
    done = np.full(layer.size, layer.fill is not None)
    for r in layer.regions:
        # Negative strides read so many elements before the offset.
        before = extent(r.counts, [-stride for stride in r.source_strides]) - 1
        if before > r.source_offset:
            return False
        try:
            # Mark the region's targets through a strided view of `done`.
            np.ndarray(r.counts, bool, done, r.target_offset, r.target_strides)[...] = True
        except (ValueError, TypeError):  # NumPy checks the bounds of a view
            return False
    return bool(done.all())
