"""What the integer kernels of TFLite's operators demand of their tensors.

From LiteRT's "8-bit quantization specification", and from the checks in the kernels themselves.
"""

from __future__ import annotations

from typing import NamedTuple

from tinymlaas.contract.quantisation import Activations
from tinymlaas.models.quantise.graph import Scale

FUSED = "fusedActivationFunction"
ACTIVATION = {"RELU": 1, "RELU_N1_TO_1": 2, "RELU6": 3}
"""The schema's ``ActivationFunctionType``."""
SAME, VALID = 0, 1
"""The schema's ``Padding``."""


class Weighted(NamedTuple):
    """The weights are the second input, with their channels along `axis`. `source` and `bias` are
    places among the inputs.
    """

    axis: int
    source: int = 0
    bias: int = 2


WEIGHTED = {
    "CONV_2D": Weighted(0),
    "DEPTHWISE_CONV_2D": Weighted(3),
    "FULLY_CONNECTED": Weighted(0),
    "TRANSPOSE_CONV": Weighted(0, source=2, bias=3),
}

SHARED_SCALE = frozenset(
    (
        *("AVERAGE_POOL_2D", "BATCH_TO_SPACE_ND", "BROADCAST_TO", "CONCATENATION"),
        *("DEPTH_TO_SPACE", "GATHER", "GATHER_ND", "MAX_POOL_2D", "MAXIMUM", "MINIMUM"),
        *("MIRROR_PAD", "PACK", "PAD", "PADV2", "REDUCE_MAX", "REDUCE_MIN", "RESHAPE"),
        *("RESIZE_BILINEAR", "RESIZE_NEAREST_NEIGHBOR", "REVERSE_V2", "SELECT", "SELECT_V2"),
        *("SLICE", "SPACE_TO_BATCH_ND", "SPACE_TO_DEPTH", "SPLIT", "SPLIT_V", "STRIDED_SLICE"),
        *("TILE", "TOPK_V2", "TRANSPOSE", "UNPACK"),
        "RELU6",  # TFLM's kernel does not rescale
    )
)
"""Operators whose real inputs and outputs all have one scale."""

_UNIT = Scale((1 / 32768,))
FIXED_SCALE: dict[Activations, dict[str, Scale]] = {
    Activations.INT8: {
        **dict.fromkeys(("LOGISTIC", "SOFTMAX"), Scale((1 / 256,), -128)),
        **dict.fromkeys(("L2_NORMALIZATION", "TANH"), Scale((1 / 128,))),
        "LOG_SOFTMAX": Scale((16 / 256,), 127),
    },
    Activations.INT16X8: dict.fromkeys(("LOGISTIC", "SOFTMAX", "TANH"), _UNIT),
}
"""Operators whose output has a scale that their kernel fixes."""

_RESCALING = (
    *("ABS", "ADD", "BATCH_MATMUL", "ELU", "EXP", "HARD_SWISH", "LEAKY_RELU", "LOG"),
    *("MEAN", "MUL", "PRELU", "REDUCE_PROD", "RELU", "RSQRT", "SQUARED_DIFFERENCE"),
    *("SUB", "SUM"),
)
COMPARISONS = ("EQUAL", "GREATER", "GREATER_EQUAL", "LESS", "LESS_EQUAL", "NOT_EQUAL")
INTEGER = frozenset(
    (
        *(*WEIGHTED, *SHARED_SCALE, *FIXED_SCALE[Activations.INT8]),
        *(*_RESCALING, *COMPARISONS, "ARG_MAX", "ARG_MIN"),
    )
)
"""Operators that have a kernel for quantised numbers."""
INT8_ONLY = frozenset((*COMPARISONS, "ARG_MAX", "ARG_MIN", "LOG_SOFTMAX"))
"""Those of them that have none for int16."""
