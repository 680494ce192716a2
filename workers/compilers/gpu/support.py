"""Checks that a GPU can compute each layer and hold each tensor of a program."""

from __future__ import annotations

from collections.abc import Iterator
from math import prod

from tinymlaas.compiler import layers
from tinymlaas.compiler.layers.float32 import QuantizeRowsLayer, RecurrentF32Layer
from tinymlaas.compiler.layers.indexing import GatherLayer, MinMaxLayer, UnquantisedLayer
from tinymlaas.compiler.layers.matmul import MatMulLayer
from tinymlaas.compiler.layers.steps import Program, Step
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.tensors import DType
from tinymlaas.workers.compilers.gpu.kernels.elements import FORMULAS
from tinymlaas.workers.compilers.gpu.kernels.plain_elements import OPERATIONS
from tinymlaas.workers.compilers.gpu.kernels.recurrent import MAX_UNITS, count_units
from tinymlaas.workers.compilers.gpu.kernels.table import WRITERS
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
        raise UnsupportedModel(*dict.fromkeys(reasons))


def _find_lack(layer: layers.Layer) -> str | None:
    match layer:
        case RecurrentF32Layer() | layers.LstmLayer() if count_units(layer) > MAX_UNITS:
            return f"a GPU kernel has at most {MAX_UNITS:,} recurrent units"
        case (
            layers.ElementwiseLayer(kind="div")
            | layers.LstmLayer(dtype=DType.INT16)
            | MatMulLayer(dtype=DType.INT16)
            | QuantizeRowsLayer(as_onnx=True)
        ):
            has_kernel = False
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
    for number, tensor_users in sorted(users.items()):
        value = program.values[number]
        is_copied_input = number in outputs and number in program.inputs
        if value.dtype is DType.FLOAT16 or (
            value.dtype is DType.INT64
            and (is_copied_input or not _holds_positions(number, tensor_users, holders))
        ):
            yield f"tensor {value.name!a}: GPU kernels have no {value.dtype}"
        elif value.data is None and prod(value.shape) > _MAX_ELEMENTS:
            yield f"tensor {value.name!a} has more than {_MAX_ELEMENTS:,} elements"


def _is_state_of(step: Step, number: int) -> bool:
    return isinstance(step.layer, _Recurrent) and number in step.outputs[1:]


def _holds_positions(number: int, users: list[Step], holders: dict[int, int]) -> bool:
    """Return whether an int64 tensor only has positions in another, for which 32 bits suffice."""

    def finds_positions(step: Step) -> bool:
        layer = step.layer
        return isinstance(layer, MinMaxLayer) and layer.index is not None and number in step.outputs

    return any(map(finds_positions, users)) or all(
        isinstance(step.layer, GatherLayer) and holders[step.inputs[1]] == number for step in users
    )
