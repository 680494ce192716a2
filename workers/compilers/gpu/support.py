"""Checks that a GPU can compute each layer and hold each tensor of a program."""

from __future__ import annotations

from collections.abc import Iterator
from math import prod

import numpy as np

from tinymlaas.compiler import layers
from tinymlaas.compiler.kernels.common.float_functions import apply
from tinymlaas.compiler.layers.float32 import ActivationF32Layer, RecurrentF32Layer
from tinymlaas.compiler.layers.indexing import GatherLayer, UnquantisedLayer
from tinymlaas.compiler.layers.matmul import MatMulLayer
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.contract.accelerators import GPU, LIMIT_ADVICE
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.tensors import DType
from tinymlaas.workers.compilers.gpu.kernels.elements import FORMULAS
from tinymlaas.workers.compilers.gpu.kernels.float_elements import PRINTER
from tinymlaas.workers.compilers.gpu.kernels.plain_elements import OPERATIONS
from tinymlaas.workers.compilers.gpu.kernels.recurrent import MAX_UNITS, count_units
from tinymlaas.workers.compilers.gpu.kernels.table import WRITERS
from tinymlaas.workers.compilers.gpu.language.expressions import MAX_INT32
from tinymlaas.workers.compilers.gpu.language.kernel import MAX_BLOCKS

_MAX_ELEMENTS = MAX_BLOCKS * 128  # a thread for each, in blocks of the usual size
_Recurrent = RecurrentF32Layer | layers.LstmLayer


def check_supported(program: Program, holders: dict[int, int]) -> None:
    """Check a program whose reshaped tensors have these `holders`.

    Raises:
        UnsupportedModel: with all reasons.
    """
    reasons = [
        f"{step.origin}: {reason}" for step in program.steps if (reason := _find_lack(step.layer))
    ]
    reasons += _list_tensor_reasons(program, holders)
    if reasons:
        raise UnsupportedModel(*dict.fromkeys(reasons), LIMIT_ADVICE[GPU])


def _find_lack(layer: layers.Layer) -> str | None:
    match layer:
        case RecurrentF32Layer() | layers.LstmLayer() if count_units(layer) > MAX_UNITS:
            return f"a GPU kernel has at most {MAX_UNITS:,} recurrent units"
        case (
            layers.ElementwiseLayer(kind="div")
            | layers.LstmLayer(dtype=DType.INT16)
            | MatMulLayer(dtype=DType.INT16)
        ):
            has_kernel = False
        case ActivationF32Layer(kind=kind, parameters=parameters):
            has_kernel = PRINTER.knows(apply(kind, "x", *parameters))
        case UnquantisedLayer(kind=kind):
            has_kernel = kind in OPERATIONS
        case _:
            has_kernel = type(layer) in {*FORMULAS, *WRITERS, layers.ReshapeLayer}
    return None if has_kernel else "no GPU kernel"


def _list_tensor_reasons(program: Program, holders: dict[int, int]) -> Iterator[str]:
    steps = [step for step in program.steps if not isinstance(step.layer, layers.ReshapeLayer)]
    users: dict[int, list[Step]] = {number: [] for number in program.inputs}
    for step in steps:
        for number in (*step.inputs, *step.outputs):
            users.setdefault(holders[number], []).append(step)
    outputs = {holders[number] for number in program.outputs}
    for number, value in program.values.items():
        if value.dtype is not program.values[holders[number]].dtype:
            yield f"tensor {value.name!a}: no GPU kernel takes bytes for another type"
        if value.persistent and (
            number in outputs
            or holders[number] != number
            or not all(_is_state_of(step, number) for step in users.get(number, ()))
        ):
            yield "a GPU module keeps no state between inferences, except that of an LSTM"
    wide_tensors = _list_wide_int64(program, holders)
    for number in sorted(users):
        value = program.values[number]
        if value.dtype is DType.FLOAT16 or number in wide_tensors:
            yield f"tensor {value.name!a}: GPU kernels have no {value.dtype}"
        elif value.data is None and prod(value.shape) > _MAX_ELEMENTS:
            yield f"tensor {value.name!a} has more than {_MAX_ELEMENTS:,} elements"


def _is_state_of(step: Step, number: int) -> bool:
    return isinstance(step.layer, _Recurrent) and number in step.outputs[1:]


def _list_wide_int64(program: Program, holders: dict[int, int]) -> set[int]:
    """Return the int64 tensors for which the 32 bits of a GPU kernel may be too few."""
    values = program.values
    # Inputs and constants may be large. They lie in the memory whole, and saturate when read.
    large = {number for number in program.inputs if values[number].dtype is DType.INT64}
    large |= {
        number
        for number, value in values.items()
        if value.dtype is DType.INT64
        and value.data is not None
        and np.abs(value.data.astype(float)).max(initial=0) >= MAX_INT32
    }
    wide_tensors = large & {holders[number] for number in program.outputs}
    for step in program.steps:
        inputs = [holders[number] for number in step.inputs]
        wide_tensors.update(
            number
            for position, number in enumerate(inputs)
            if number in large and not _allows_saturation(program, step, position)
        )
        if not _keeps_integers_small(step.layer):
            wide_tensors.update(n for n in step.outputs if values[n].dtype is DType.INT64)
    return wide_tensors


def _allows_saturation(program: Program, step: Step, position: int) -> bool:
    """Return whether a step's result is right if its int64 input at `position` is very large."""
    match step.layer:
        case GatherLayer():
            return position == 1
        case UnquantisedLayer(kind="cast", result=result_type):
            return result_type in (DType.FLOAT32, DType.BOOL)
        case UnquantisedLayer(result=DType.BOOL) if len(step.inputs) == 2:  # a comparison
            return program.values[step.inputs[1 - position]].data is not None
    return isinstance(step.layer, layers.ReshapeLayer)


def _keeps_integers_small(layer: layers.Layer) -> bool:
    """Return whether a layer's results fit 32 bits if its inputs do."""
    match layer:
        case UnquantisedLayer(kind="cast", dtypes=(source_type,)):
            return source_type is not DType.FLOAT32
        case UnquantisedLayer(kind=kind):
            return kind in ("select", "minimum", "maximum")
        case layers.MoveLayer(fill=fill):
            return not fill
    return True
