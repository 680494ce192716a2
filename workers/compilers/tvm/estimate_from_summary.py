"""Estimates flash and RAM of a module with TVM layers from the summary, without running TVM.

Flash is the constants, a base, and a number of bytes for each convolution, dense layer and softmax.
Quantised layers that are computed in float take more, since each also rounds and clamps its
results. The coefficients are least squares over the linked modules of MLPerf Tiny's four models and
of six small models, for each kind of core and objective. Those for int8 are fitted to the four
models on a Cortex-M4 only. `benchmarks/estimate.py` shows the remaining error.

RAM is the activations, with all element-wise operators fused, and the stack. The stack was 40 to
160 bytes without convolutions and 80 to 600 with them.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from tinymlaas.compiler.switches import parse
from tinymlaas.contract.device import Fpu
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.compiler import CompileTask, Estimate
from tinymlaas.contract.tensors import DType
from tinymlaas.models.memory_estimate import STACK_BYTES
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import record_of

_DENSE = ("FULLY_CONNECTED", "BATCH_MATMUL", "Gemm", "MatMul")
_SOFTMAX = ("SOFTMAX", "LOG_SOFTMAX", "Softmax", "LogSoftmax")


@dataclass(frozen=True)
class _CodeSizeCoefficients:
    """Coefficients of the code size estimate, in bytes: a `base`, and a cost per operator kind."""

    base: int
    convolution: int
    dense: int
    softmax: int
    quantised: int


_STACK_BYTES_SOFT_FLOAT = 150
_STACK_BYTES_WITH_FPU = 100
_STACK_BYTES_CONVOLUTION = 264
# The four tables are for floating-point arithmetic by an FPU, or in software on Thumb-1, on Thumb-2
# and on other cores. Each has a row for each objective.
_HARD = {
    "latency": _CodeSizeCoefficients(1100, 580, 130, 220, 640),
    "flash": _CodeSizeCoefficients(1080, 140, 0, 1180, 140),
}
_THUMB1 = {
    "latency": _CodeSizeCoefficients(2900, 320, 0, 3000, 220),
    "flash": _CodeSizeCoefficients(2890, 175, 0, 2940, 160),
}
_THUMB2 = {
    "latency": _CodeSizeCoefficients(2100, 330, 30, 1350, 150),
    "flash": _CodeSizeCoefficients(2100, 150, 0, 1350, 130),
}
_SOFT = {
    "latency": _CodeSizeCoefficients(2900, 490, 270, 4200, 180),
    "flash": _CodeSizeCoefficients(3200, 200, 160, 4000, 200),
}
# Layers of int8 need no floats. A convolution's share includes its multipliers and shifts.
_INT8 = {
    "latency": _CodeSizeCoefficients(400, 1150, 350, 800, 0),
    "flash": _CodeSizeCoefficients(400, 600, 100, 800, 0),
}
# By the version of the core's Thumb instruction set.
_CODE_SIZES_BY_THUMB = {1: _THUMB1, 2: _THUMB2}


def sizes(task: CompileTask) -> Estimate:
    """Return the flash and RAM that the module of `task` will need."""
    has_fpu = task.target.fpu is not Fpu.NONE or task.target.core.hosted
    core = record_of(task.target.core)
    soft_float_table = (
        _THUMB2 if core.family is CoreFamily.AVR else _CODE_SIZES_BY_THUMB.get(core.thumb, _SOFT)
    )
    summary = task.summary
    is_int8 = summary.dtype is DType.INT8
    table = _INT8 if is_int8 else _HARD if has_fpu else soft_float_table
    coefficients = table[parse(task.options).objective]
    convolutions = _count_operators(summary, lambda name: "conv" in name.lower())
    dense = _count_operators(summary, _DENSE.__contains__)
    quantised = convolutions + dense if _is_quantised(summary) else 0
    code_bytes = (
        coefficients.base
        + coefficients.convolution * convolutions
        + coefficients.dense * dense
        + coefficients.softmax * _count_operators(summary, _SOFTMAX.__contains__)
        + coefficients.quantised * quantised
    )
    activations = summary.estimated_fused_ram_bytes or summary.estimated_ram_bytes
    if is_int8:  # the fused figure counts four bytes for a quantised value
        activations = min(activations, summary.estimated_ram_bytes)
    constants = summary.weight_bytes
    stack = (
        _STACK_BYTES_CONVOLUTION
        if convolutions
        else _STACK_BYTES_WITH_FPU
        if has_fpu
        else _STACK_BYTES_SOFT_FLOAT
    )
    io_bytes = _min_io_ram_bytes(summary, overlap=parse(task.options).overlap)
    flash = constants + code_bytes
    # The summary's figure includes a general allowance for the stack, which is replaced here.
    ram = max(activations - STACK_BYTES, io_bytes) + stack
    # The weights that are multiplied are a lower bound on flash. Integer layers have no such bound,
    # since they lose the weights of channels that are constant or never read.
    integer = any(use.dtype in (DType.INT8, DType.UINT8) for use in summary.operators)
    min_flash = 0 if integer else summary.multiplied_bytes
    return Estimate(
        flash_bytes=flash,
        ram_bytes=ram,
        flash_at_least=min_flash,
        ram_at_least=io_bytes,
    )


def _min_io_ram_bytes(summary: ModelSummary, *, overlap: bool) -> int:
    """Return a lower bound on a module's RAM: the bytes of its inputs and its largest output.

    Only one output counts, since outputs may be parts of each other. With `overlap`, it may also
    share the inputs' memory.

    The memory between layers is uncertain, since TVM fuses, folds and works in place.
    """
    inputs = sum(tensor.nbytes for tensor in summary.inputs)
    output = max((tensor.nbytes for tensor in summary.outputs), default=0)
    return max(inputs, output) if overlap else inputs + output


def _is_quantised(summary: ModelSummary) -> bool:
    return summary.dtype in (DType.INT8, DType.UINT8, DType.INT16)


def _count_operators(summary: ModelSummary, kind: Callable[[str], bool]) -> int:
    return sum(len(use.indices) for use in summary.operators if kind(use.name))
