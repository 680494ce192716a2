"""Writes the C of front ends, of Fourier transforms, and of sparse filters.

A front end computes a network's input features from raw samples. Its `Plan` holds the tables for
that. A *conversion* turns a computed feature into the type and scale of the network's input.

A *frame* is the samples from which one set of features is computed. A feature's *unit* is the real
value of one of its raw steps.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from tinymlaas.compiler.kernels.common.code import (
    C_TYPES,
    Constant,
    KernelCode,
    braces,
    float_literal,
)
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.pie.assembly import write_statement
from tinymlaas.compiler.kernels.common.templates import render_kernel
from tinymlaas.compiler.kernels.common.updatable import packed_constants
from tinymlaas.compiler.kernels.features import core_units
from tinymlaas.compiler.layers.features import FourierLayer, FrontEndLayer
from tinymlaas.compiler.packers.features import pack_conversion
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array
from tinymlaas.models.features.arithmetic import ARITHMETICS
from tinymlaas.models.features.conversion import InputConversion, for_frames
from tinymlaas.models.features.extraction import Plan, make_plan
from tinymlaas.models.features.filtering import plan_filter
from tinymlaas.models.features.fourier import Fourier
from tinymlaas.models.features.mel import MelPlan
from tinymlaas.models.features.motion import MotionPlan


@dataclass(frozen=True)
class _StoredConversion:
    """An `InputConversion` at `column` of the arrays `name` of an updatable module's constants.

    `column` is an index, or the name of the C variable ``column``. `dtype` is the type of the
    network's input, and `integers` says whether the conversion's factors are integers.
    """

    name: str
    dtype: DType
    integers: bool
    column: object

    @property
    def by_column(self) -> bool:
        return self.column == "column"


def front_end_kernel(layer: FrontEndLayer, prefix: str, context: KernelContext) -> KernelCode:
    """Return the C that turns raw sensor samples into the network's input features, frame
    by frame.
    """
    front_end = layer.front_end
    definition = front_end.features.definition
    plan = make_plan(definition)
    is_fixed_point = definition.arithmetic == "fixed"
    frame_stride, delta_stride, feature_stride = front_end.strides
    template, scratch, library = _choose_template(plan, front_end.frames)
    core_unit = core_units.choose_unit(definition, context.traits)
    # Scratch goes on with the micro front end's copy of a frame, and then with a clip's filter.
    copy_offset = scratch
    if definition.kind == "micro" and (definition.remove_dc or definition.filter_sos):
        scratch += 2 * definition.fft
    filter_offset = scratch
    scratch += 0 if front_end.continuous else 4 * layer.filter_words

    # The template calls these three to write a number, an energy and a table in fixed point or as
    # floats.
    def number(value: float) -> str:
        return str(int(value)) if is_fixed_point else float_literal(float(value))

    def energy(parts: Array) -> str:
        return f"(nn_fixed_energy){braces(*parts)}" if is_fixed_point else number(parts[0])

    def factors(table: Array) -> Array:
        return table.astype(np.uint16) if is_fixed_point else table

    packed = list[Constant]()

    def stored(name: str, units: Array, column: object) -> _StoredConversion:
        """Pack a conversion for an updatable module, and add its arrays to `packed`."""
        arrays = packed_constants(name, pack_conversion, layer, context, units=units.tolist())
        packed.extend(arrays)
        return _StoredConversion(
            name, front_end.feeds.dtype, arrays[0].data.dtype.kind == "i", column
        )

    def conversions(axis: int) -> Sequence[InputConversion | _StoredConversion]:
        """Return the conversions of an axis's first three motion features; else an empty list."""
        if not isinstance(plan, MotionPlan):
            return []
        units = plan.units.reshape(definition.axes, -1)[axis, :3]
        if context.updatable:
            first = stored(f"{prefix}_axis{axis}", units, 0)
            return [replace(first, column=column) for column in range(len(units))]
        return [InputConversion.for_input(definition, unit, front_end.feeds) for unit in units]

    # The template's variables. `front_end.feeds` describes the network's input tensor.
    values: dict[str, Any] = {
        "plan": plan,
        "definition": definition,
        "frames": front_end.frames,
        "samples": front_end.samples,
        "kept": layer.kept,
        "filter": plan_filter(definition.filter_sos) if definition.filter_sos else None,
        "filter_offset": filter_offset,
        "filter_words": layer.filter_words,
        "copy_offset": copy_offset,
        "outputs": 1 + len(layer.state_buffers),
        "conversions": conversions(0),
        "conversion": stored(prefix, plan.units, "column")
        if context.updatable and not isinstance(plan, MotionPlan)
        else for_frames(definition, tuple(plan.units.tolist()), front_end.feeds),
        # The distances in the result between frames, orders of deltas, and features of a frame.
        "along": frame_stride,
        "between": delta_stride,
        "across": feature_stride,
        "T": "int32_t" if is_fixed_point else "float",
        "factor": "uint16_t" if is_fixed_point else "float",
        "result": C_TYPES[front_end.feeds.dtype],
        "unroll": "" if is_fixed_point else "NN_UNROLL ",
        "unit": core_unit,
        "updatable": context.updatable,
        "core_units": core_units,
        "write_statement": write_statement,
    }
    if definition.by_axis:
        # Axes of one resolution share their constants, which are named after the first of them.
        values["first_alike"] = [
            definition.by_axis.index(resolution) for resolution in definition.by_axis
        ]
        values["others"] = {
            axis: conversions(axis) for axis in sorted(set(values["first_alike"]))[1:]
        }
    else:
        values |= {"first_alike": [], "others": {}}
    code = render_kernel(
        template, layer, prefix, number=number, energy=energy, factors=factors, **values
    )
    # A continuous front end keeps samples from one call to the next.
    if front_end.continuous and not definition.filter_sos:
        library += ("nn_samples_mve.h" if core_unit == "mve" else "nn_samples.h",)
    code = core_units.add_requirements(code, core_unit)
    code = replace(code, constants=(*code.constants, *packed))
    return replace(code, scratch_bytes=scratch, library=(*library, *code.library))


def _choose_template(plan: Plan, frames: int) -> tuple[str, int, tuple[str, ...]]:
    """Return a feature extractor's C template, its scratch bytes, and the library files
    it needs.
    """
    definition = plan.found
    spectrum = f"nn_spectrum_{plan.arithmetic.name}.h"
    if isinstance(plan, MelPlan):
        # A floor below the maximum (`top_db`) or levels relative to it need the logarithms of all
        # frames at once. Deltas and the mean need the features of all frames.
        log_words = plan.levels * (frames if definition.top_db or definition.relative else 1)
        feature_words = (
            definition.plane * frames if definition.deltas or definition.subtract_mean else 0
        )
        spectrum = f"nn_spectrum_{plan.fourier.arithmetic.name}.h"
        buffered_features = 0 if definition.log == "none" else log_words + feature_words
        # The FFT's buffer has complex points, of two words each.
        return "features/mel.c.j2", 4 * (2 * plan.fourier.buffer + buffered_features), (spectrum,)
    if isinstance(plan, MotionPlan):
        scratch = 8 * (plan.fourier.buffer + len(definition.bins))
        return "features/motion.c.j2", scratch, (spectrum, "nn_bits.h")
    return (
        "features/micro.c.j2",
        4 * (definition.fft + (0 if definition.continuous else definition.bands)),
        (),
    )


def fourier_f32(layer: FourierLayer, prefix: str, context: KernelContext) -> KernelCode:
    """Return the kernel that computes the float FFT of each frame of a signal."""
    fourier = Fourier(layer.points, ARITHMETICS["float"], real=layer.input_shape[2] == 1)
    # A `halved` FFT, a complex one of half the size, doubles its results. The window undoes that.
    window = None if layer.window is None else layer.window / np.float32(1 + fourier.halved)
    code = render_kernel(
        "features/fourier_f32.c.j2", layer, prefix, f=fourier, window=window, unit=""
    )
    return replace(code, scratch_bytes=8 * fourier.buffer)
