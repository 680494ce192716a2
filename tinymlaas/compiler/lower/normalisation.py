"""LOG_SOFTMAX and L2_NORMALIZATION of int8."""

from __future__ import annotations

from tinymlaas.compiler.layers.arithmetic import quantize_multiplier
from tinymlaas.compiler.layers.normalisation import L2NormalisationLayer, LogSoftmaxLayer
from tinymlaas.compiler.lower.activations import checked_element_count, softmax_s8
from tinymlaas.compiler.lower.context import Context
from tinymlaas.compiler.lower.tensor_checks import CannotLower, require_affine
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph import Affine
from tinymlaas.models.graph.operators import traits

_MAX_ROW_ELEMENTS = (2**31 - 1) // 255**2
"""The sum of the squares of a longer row may not fit into 32 bits."""


def log_softmax(context: Context) -> None:
    """Lower LOG_SOFTMAX, which scales its differences as SOFTMAX does."""
    rows, size, source = _rows_and_quantisation(context)
    softmax = softmax_s8(rows, size, 1.0, float(source.scale))
    # The inverse of the factor multiplier × 2^(shift − 31).
    backward = quantize_multiplier((1 << 31 - softmax.shift) / softmax.multiplier)
    context.add(
        LogSoftmaxLayer(rows, size, (softmax.multiplier, softmax.shift), backward, softmax.diff_min)
    )


def l2_normalization(context: Context) -> None:
    """Lower L2_NORMALIZATION."""
    rows, size, source = _rows_and_quantisation(context)
    if context.options.fused_activation_function:
        raise CannotLower("a fused activation is not supported")
    if size > _MAX_ROW_ELEMENTS:
        raise CannotLower(f"rows of {size} elements are too long: the limit is {_MAX_ROW_ELEMENTS}")
    context.add(L2NormalisationLayer(rows, size, source.zero_point))


def _rows_and_quantisation(context: Context) -> tuple[int, int, Affine]:
    """Return the number of rows, their length, and the quantisation of the input."""
    count = checked_element_count(context)
    source = require_affine(context.input(), DType.INT8)
    context.check_shapes(bool(context.input().shape))
    fixed = traits(context.operator.name).fixed_scale[DType.INT8]
    if not fixed.equals(require_affine(context.output(), DType.INT8)):
        raise CannotLower(
            f"its output must have scale {fixed.scale} and zero point {fixed.zero_point}"
        )
    return count // context.input().shape[-1], context.input().shape[-1], source
