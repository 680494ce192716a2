"""The table of operator properties that the readers, the quantiser and the compiler share.

The quantisation constraints come from LiteRT's "8-bit quantization specification" and from the
checks in its kernels. An operator that is not in the table can still be read, and can be left to
another compiler.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import NamedTuple

import numpy as np

from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import Affine

# The option that names the activation which an operator applies to its own result.
FUSED = "fused_activation_function"
ACTIVATION = {"RELU": 1, "RELU_N1_TO_1": 2, "RELU6": 3}
"""The clamping activations, with their values for the option `FUSED`.

The values are those of the schema's ``ActivationFunctionType``.
"""
FUSED_TANH = 4
SAME = 0
VALID = 1
"""The values of the schema's ``Padding`` enum."""
CLAMPS = {
    "RELU": (0.0, math.inf),
    "RELU6": (0.0, 6.0),
    "RELU_0_TO_1": (0.0, 1.0),
    "RELU_N1_TO_1": (-1.0, 1.0),
}
"""The operators that only clamp their input, with their lower and upper bounds."""

_INT8 = (DType.INT8,)
_INTEGERS = (DType.INT8, DType.INT16)


class WeightLayout(NamedTuple):
    """The operand layout of an operator with weights. The weights are always its second input.

    Attributes:
        axis: The axis of the weights that indexes the output channels.
        source: The position of the input activations among the inputs.
        bias: The position of the bias among the inputs.
    """

    axis: int
    source: int = 0
    bias: int = 2


@dataclass(frozen=True)
class Traits:
    """The properties of an operator type, which hold in every model.

    Attributes:
        types: The quantised activation types for which the operator has a kernel.
        weights: The layout of its operands, if it has weights.
        shares_scale: Its data inputs and outputs must all have the same quantisation parameters.
        fixed_scale: The output quantisation that its kernel requires, for each activation type.
        moves: It only copies elements, so it works on every element type.
        elementwise: Each output element depends only on the input elements at the same position. So
            it does not mix channels, and pruning and streaming can pass through it.
        fuses: It can apply one of `ACTIVATION` to its result.
        function: A NumPy implementation, if it is a unary element-wise function without options.
            Such an operator can also be quantised to types outside `types`. It then stays a float
            operator between a DEQUANTIZE and a QUANTIZE, which for int8 the compiler turns into a
            lookup table.
        onnx: The ONNX operator that computes the same from the same inputs, without attributes.
        table: The name of its options table in the schema, without the suffix "Options". None means
            that the table is named after the operator, and "" that no options are written.
        version: The lowest operator version that interpreters accept in a TFLite file.
        own: It is one of our own operators, which TFLite lacks. Our compiler may have a kernel for
            it, and `expansion` may replace it by TFLite operators.
    """

    types: tuple[DType, ...] = ()
    weights: WeightLayout | None = None
    shares_scale: bool = False
    fixed_scale: Mapping[DType, Affine] = field(default_factory=dict)
    moves: bool = False
    elementwise: bool = False
    fuses: bool = False
    function: Callable[[Array], Array] | None = None
    onnx: str = ""
    table: str | None = None
    version: int = 1
    own: bool = False


def _unary_traits(
    function: Callable[[Array], Array], onnx: str = "", types: tuple[DType, ...] = _INTEGERS
) -> Traits:
    """Return the traits of an element-wise `function`; the arguments are fields of `Traits`."""
    return Traits(types, elementwise=True, function=function, onnx=onnx)


def _clamp_traits(name: str, onnx: str = "", types: tuple[DType, ...] = _INTEGERS) -> Traits:
    return _unary_traits(lambda x: np.clip(x, *CLAMPS[name]), onnx, types)


def _binary(onnx: str = "", types: tuple[DType, ...] = _INTEGERS, *, fuses: bool = False) -> Traits:
    return Traits(types, elementwise=True, fuses=fuses, onnx=onnx)


def _fixed_scale(int8: Affine) -> dict[DType, Affine]:
    """Return the `fixed_scale` of a kernel with this int8 output, and a Q0.15 int16 output."""
    return {DType.INT8: int8, DType.INT16: Affine.of(1 / 32768)}


# The int8 quantisations of the ranges 0 to 1 and -1 to 1.
_PROBABILITY = Affine.of(1 / 256, -128)
_UNIT = Affine.of(1 / 128)
_MOVE = Traits(_INTEGERS, shares_scale=True, moves=True)
_SELECTION = Traits(_INTEGERS, shares_scale=True)
_POOL = Traits(_INTEGERS, shares_scale=True, fuses=True, table="Pool2D")
_EXTREME = Traits(_INTEGERS, shares_scale=True, elementwise=True, table="MaximumMinimum")

OPERATORS: dict[str, Traits] = {
    # Unary element-wise functions.
    "ABS": _unary_traits(np.abs, "Abs", _INT8),
    "COS": _unary_traits(np.cos, "Cos", types=()),
    "ELU": _unary_traits(lambda x: np.where(x < 0, np.expm1(np.minimum(x, 0)), x), types=_INT8),
    "EXP": _unary_traits(np.exp, "Exp", _INT8),
    "HARD_SWISH": _unary_traits(lambda x: x * np.clip(x + 3, 0, 6) / 6, "HardSwish", _INT8),
    "LOG": _unary_traits(np.log, "Log", _INT8),
    "LOGISTIC": replace(
        _unary_traits(lambda x: 1 / (1 + np.exp(-x)), "Sigmoid"),
        fixed_scale=_fixed_scale(_PROBABILITY),
    ),
    "NEG": _unary_traits(np.negative, "Neg", ()),
    "RELU": _clamp_traits("RELU", "Relu"),
    "RELU6": replace(_clamp_traits("RELU6"), shares_scale=True),  # TFLM's kernel does not rescale
    "RELU_0_TO_1": _clamp_traits("RELU_0_TO_1", types=()),
    "RELU_N1_TO_1": _clamp_traits("RELU_N1_TO_1", types=()),
    "RSQRT": _unary_traits(lambda x: 1 / np.sqrt(x), types=_INT8),
    "SIN": _unary_traits(np.sin, "Sin", types=()),
    "SQRT": _unary_traits(np.sqrt, "Sqrt", ()),
    "SQUARE": _unary_traits(np.square, types=()),
    "TANH": replace(_unary_traits(np.tanh, "Tanh"), fixed_scale=_fixed_scale(_UNIT)),
    # Without a `function` these are not quantised: a rounding error would move a whole step.
    **{name.upper(): Traits(elementwise=True, onnx=name) for name in ("Ceil", "Floor", "Round")},
    # Unary element-wise functions that have options.
    "GELU": Traits(elementwise=True),
    "LEAKY_RELU": Traits(_INTEGERS, elementwise=True),
    # Binary element-wise functions, with broadcasting, and logical operators.
    "ADD": _binary("Add", fuses=True),
    "DIV": _binary("Div", ()),
    "MAXIMUM": replace(_EXTREME, onnx="Max"),
    "MINIMUM": replace(_EXTREME, onnx="Min"),
    "MUL": _binary("Mul", fuses=True),
    "POW": _binary("Pow", ()),
    "PRELU": _binary("PRelu"),
    "SQUARED_DIFFERENCE": _binary(),
    "SUB": _binary("Sub", fuses=True),
    "EQUAL": _binary("Equal", _INT8),
    "GREATER": _binary("Greater", _INT8),
    "GREATER_EQUAL": _binary("GreaterOrEqual", _INT8),
    "LESS": _binary("Less", _INT8),
    "LESS_EQUAL": _binary("LessOrEqual", _INT8),
    "NOT_EQUAL": _binary(types=_INT8),
    **dict.fromkeys(("FLOOR_MOD", "LOGICAL_AND", "LOGICAL_NOT", "LOGICAL_OR"), _binary(types=())),
    # Matrix multiplications and convolutions.
    "BATCH_MATMUL": Traits(_INTEGERS),
    "CONV_2D": Traits(_INTEGERS, WeightLayout(0), fuses=True),
    "DEPTHWISE_CONV_2D": Traits(_INTEGERS, WeightLayout(3), fuses=True),
    "FULLY_CONNECTED": Traits(_INTEGERS, WeightLayout(0), fuses=True),
    "TRANSPOSE_CONV": Traits(_INTEGERS, WeightLayout(0, source=2, bias=3), fuses=True),
    # Pools, reductions and normalisations.
    "ARG_MAX": Traits(_INT8),
    "ARG_MIN": Traits(_INT8),
    "AVERAGE_POOL_2D": _POOL,
    "L2_NORMALIZATION": Traits(_INT8, fixed_scale={DType.INT8: _UNIT}, table="L2Norm"),
    "L2_POOL_2D": Traits(table="Pool2D"),
    "LOG_SOFTMAX": Traits(_INT8, fixed_scale={DType.INT8: Affine.of(16 / 256, 127)}),
    "MAX_POOL_2D": _POOL,
    "SOFTMAX": Traits(_INTEGERS, fixed_scale=_fixed_scale(_PROBABILITY)),
    **dict.fromkeys(("MEAN", "SUM"), Traits(_INTEGERS, table="Reducer")),
    **dict.fromkeys(("REDUCE_ALL", "REDUCE_ANY", "REDUCE_PROD"), Traits(table="Reducer")),
    **dict.fromkeys(("REDUCE_MAX", "REDUCE_MIN"), replace(_SELECTION, table="Reducer")),
    # Operators that select or interpolate elements.
    **dict.fromkeys(("GATHER", "GATHER_ND", "SELECT", "SELECT_V2", "TOPK_V2"), _SELECTION),
    **dict.fromkeys(("RESIZE_BILINEAR", "RESIZE_NEAREST_NEIGHBOR"), _SELECTION),
    # Data movement, with positions that are known at compile time.
    **dict.fromkeys(("BATCH_TO_SPACE_ND", "CONCATENATION", "DEPTH_TO_SPACE", "MIRROR_PAD"), _MOVE),
    **dict.fromkeys(("PACK", "PAD", "PADV2", "REVERSE_V2", "SLICE", "SPACE_TO_BATCH_ND"), _MOVE),
    **dict.fromkeys(("SPACE_TO_DEPTH", "SPLIT", "SPLIT_V", "STRIDED_SLICE", "TILE"), _MOVE),
    **dict.fromkeys(("TRANSPOSE", "UNPACK"), _MOVE),
    **dict.fromkeys(("EXPAND_DIMS", "SQUEEZE"), Traits(moves=True)),
    "BROADCAST_TO": replace(_MOVE, version=2),
    "RESHAPE": replace(_MOVE, table=""),  # no options: its second input is the shape
}
_erf = np.vectorize(math.erf, otypes=[float])
_OWN_OPERATORS: dict[str, Traits] = {
    # Unary element-wise functions of floats.
    "ERF": _unary_traits(_erf, "Erf", ()),
    "RECIPROCAL": _unary_traits(np.reciprocal, "Reciprocal", ()),
    "SOFTSIGN": _unary_traits(lambda x: x / (1 + abs(x)), "Softsign", ()),
    "MISH": _unary_traits(lambda x: x * np.tanh(np.logaddexp(0, x)), "Mish", ()),
    "SOFTPLUS": _unary_traits(lambda x: np.logaddexp(0, x), "Softplus", ()),
    "ACOS": _unary_traits(np.arccos, "Acos", ()),
    "ACOSH": _unary_traits(np.arccosh, "Acosh", ()),
    "ASIN": _unary_traits(np.arcsin, "Asin", ()),
    "ASINH": _unary_traits(np.arcsinh, "Asinh", ()),
    "ATAN": _unary_traits(np.arctan, "Atan", ()),
    "ATANH": _unary_traits(np.arctanh, "Atanh", ()),
    "COSH": _unary_traits(np.cosh, "Cosh", ()),
    "SINH": _unary_traits(np.sinh, "Sinh", ()),
    "TAN": _unary_traits(np.tan, "Tan", ()),
    "CLIP": Traits(elementwise=True),  # clamps to the options low and high
    "HARD_SIGMOID": Traits(elementwise=True),  # x × alpha + beta, clamped to 0 … 1
    "SCALED_ELU": Traits(elementwise=True),  # ELU times gamma, and below 0 also times alpha
    "IS_NAN": Traits(onnx="IsNaN", elementwise=True),
    "FMOD": Traits(elementwise=True),  # the remainder of floats, with the sign of the dividend
    # Operators on int8.
    "LOOKUP": Traits(elementwise=True),  # a lookup table for the inputs −128 … 127
    "RELABEL": Traits(),  # keeps the integers, and changes or removes their quantisation
    # Generalisations of TFLite's operators.
    "GENERAL_POOL_2D": Traits(),  # a pool with dilation, or whose average counts the padding
    "RESAMPLE": Traits(),  # resizes an image with one interpolation matrix for each spatial axis
    "TAKE": Traits(),  # GATHER, but a negative index counts from the end
    "TAKE_ND": Traits(),  # GATHER_ND, but a negative index counts from the end
    "TOP_K": Traits(),  # the k largest or smallest values, with int64 indices
    # Whole algorithms.
    "BANDS": Traits(),  # multiplies by a banded matrix, such as a mel filter bank
    "DISTANCES": Traits(),  # the distance from each input row to each of a set of constant points
    "FOURIER": Traits(),  # the DFT of frames of a signal
    "RECURRENT": Traits(),  # one direction of an LSTM or GRU
    "SCATTER": Traits(),  # a copy of the first input, with the second written at constant indices
    "SCATTER_AT": Traits(),  # like SCATTER, with run-time indices in the third input
    "SUPPRESSION": Traits(),  # non-maximum suppression of overlapping boxes
    "SVM": Traits(),  # a support vector machine
    "TREES": Traits(),  # an ensemble of decision trees
    "FOREIGN": Traits(),  # an ONNX node that was not translated; the option reason says why
}
OPERATORS |= {name: replace(op_traits, own=True) for name, op_traits in _OWN_OPERATORS.items()}
_UNKNOWN = Traits()


def traits(name: str) -> Traits:
    """Return the properties of the operator type `name`, or the defaults if it is unknown."""
    return OPERATORS.get(name, _UNKNOWN)


WEIGHTED = {name: op_traits.weights for name, op_traits in OPERATORS.items() if op_traits.weights}
"""The operand layout of each operator that has weights."""

MIN_NONZERO_WEIGHTS = 0.3
"""A float TRANSPOSE_CONV is too slow if a smaller share of its weights is not zero."""
