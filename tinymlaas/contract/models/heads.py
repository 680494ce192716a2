"""Tells from a model's last operators whether it ends in scores from 0 to 1, or in raw numbers.

A model's *head* is its last operators, which decide the range of its outputs.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import TYPE_CHECKING

from tinymlaas.contract.models.classes import find_classification_output
from tinymlaas.contract.models.evaluation import EVERY_OUTPUT, Meaning

if TYPE_CHECKING:
    from tinymlaas.contract.models.model import ModelSummary
    from tinymlaas.contract.tensors import TensorSpec

_SIGMOIDS = frozenset(("Sigmoid", "HardSigmoid", "LOGISTIC"))
# Operators whose results lie between 0 and 1.
_SQUASHING = _SIGMOIDS | {"Softmax", "SOFTMAX"}
# Operators whose results may have either sign.
_SIGNED_OPERATORS = frozenset(
    ("Gemm", "MatMul", "Conv", "ConvTranspose", "QLinearConv", "QLinearMatMul", "Tanh",
     "FULLY_CONNECTED", "BATCH_MATMUL", "CONV_2D", "DEPTHWISE_CONV_2D", "TRANSPOSE_CONV", "TANH")
)  # fmt: skip
# These only move, scale or average numbers, so the operator before them decides.
_PASS_THROUGH_OPERATORS = frozenset(
    ("Identity", "Constant", "Cast", "Reshape", "Flatten", "Squeeze", "Unsqueeze", "Transpose",
     "QuantizeLinear", "DequantizeLinear", "Add", "Sub", "Mul", "BatchNormalization", "Resize",
     "ReduceMean", "GlobalAveragePool", "AveragePool", "CAST", "RESHAPE", "SQUEEZE", "EXPAND_DIMS",
     "TRANSPOSE", "QUANTIZE", "DEQUANTIZE", "ADD", "SUB", "MUL", "MEAN", "AVERAGE_POOL_2D",
     "RESIZE_BILINEAR", "RESIZE_NEAREST_NEIGHBOR")
)  # fmt: skip


SPLITS = {Meaning.LOGITS: 0.0, Meaning.SCORE: 0.5}
"""Where one number splits two classes, by its meaning."""


class Head(StrEnum):
    """What a model ends in: a sigmoid, a layer whose results have either sign, or another one.

    A module whose one number is known to be a logit has the head `LOGIT`. No graph shows that.
    """

    SIGMOID = "sigmoid"
    SIGNED = "signed"
    LOGIT = "logit"
    OTHER = "other"


def find_head(summary: ModelSummary) -> Head | None:
    """Return what all outputs of a model end in; None if they may differ."""
    uses = (use for use in summary.operators if use.name not in _PASS_THROUGH_OPERATORS)
    last = max(uses, key=lambda use: max(use.indices), default=None)
    signed = last is not None and last.name in _SIGNED_OPERATORS
    if len(summary.outputs) > 1:
        squashed = any(use.name in _SQUASHING for use in summary.operators)
        return Head.SIGNED if signed and not squashed else None
    if last is not None and last.name in _SIGMOIDS:
        return Head.SIGMOID
    return Head.SIGNED if signed and all(map(_can_be_negative, summary.outputs)) else Head.OTHER


def find_binary_score(summary: ModelSummary, classes: int) -> TensorSpec | None:
    """Return the output whose one number tells two `classes` apart, if there is one."""
    scored = find_classification_output(summary, classes) if classes == 2 else None
    return None if scored is None or summary.outputs[scored].size != 1 else summary.outputs[scored]


def find_binary_head(
    summary: ModelSummary, classes: int, meanings: Mapping[str, Meaning]
) -> Head | None:
    """Return what the one number is by which a model tells two `classes` apart, if it has one.

    `Head.SIGNED` leaves that open: it may be a logit, or may have been fitted to 0 and 1.
    """
    if (score := find_binary_score(summary, classes)) is None:
        return None
    if (meaning := meanings.get(score.name, meanings.get(EVERY_OUTPUT))) is not None:
        return Head.LOGIT if meaning is Meaning.LOGITS else Head.OTHER
    # Among several outputs, only a sigmoid can have made one number a probability.
    has_sigmoid = any(use.name in _SIGMOIDS for use in summary.operators)
    has_linear_layer = any(use.name in _SIGNED_OPERATORS for use in summary.operators)
    return find_head(summary) or (Head.SIGNED if has_linear_layer and not has_sigmoid else None)


def _can_be_negative(output: TensorSpec) -> bool:
    """Return False for integers whose range begins at 0, as it does after a fused ReLU."""
    least = 0 if output.dtype.startswith("u") else -(1 << (8 * output.dtype.itemsize - 1))
    return output.quantization is None or output.quantization.zero_point > least
