"""Maps each TFLite operator to the function that lowers it, and to its element types.

To lower an operator is to turn it into the compiler's layers. Other compilers, such as those for
Arm's library and for a GPU, also compute the layers of the *common* operators. The layers of the
rest have only our C kernels.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from tinymlaas.compiler.lower import (
    activations,
    batching,
    convolution_and_dense,
    data_movement,
    elementwise,
    float32,
    functions,
    indexing,
    matmul,
    normalisation,
    plain,
    pooling,
    rearranging,
    recurrent,
    reductions,
    resizing,
    selection,
    state,
    unsigned,
)
from tinymlaas.compiler.lower.context import Context
from tinymlaas.contract.tensors import DType
from tinymlaas.models.graph.operators import traits
from tinymlaas.models.tflite.complex_tensors import PARTS, TRANSFORM
from tinymlaas.models.tflite.detections import DETECTION

Lowering = Callable[[Context], None]
SPACE_BATCH_OPERATORS = ("BATCH_TO_SPACE_ND", "SPACE_TO_BATCH_ND")
_SPACE_DEPTH_OPERATORS = ("DEPTH_TO_SPACE", "SPACE_TO_DEPTH")

_COMMON_LOWERINGS: dict[str, Lowering] = {
    "ASSIGN_VARIABLE": state.assign_variable,
    "BATCH_MATMUL": matmul.matmul,
    "CALL_ONCE": state.call_once,
    "CONCATENATION": data_movement.concatenation,
    "DEQUANTIZE": activations.dequantize,
    "FULLY_CONNECTED": matmul.dense_or_matmul,
    "HARD_SWISH": activations.hard_swish,
    "PACK": data_movement.pack,
    "QUANTIZE": activations.quantize,
    "READ_VARIABLE": state.read_variable,
    "RESIZE_BILINEAR": resizing.bilinear,
    "RESIZE_NEAREST_NEIGHBOR": resizing.nearest,
    "REVERSE_V2": data_movement.reverse,
    "SLICE": data_movement.slice_,
    "SOFTMAX": activations.softmax,
    "SPLIT": data_movement.split,
    "SPLIT_V": data_movement.split_v,
    "SQUARED_DIFFERENCE": elementwise.binary,
    "STRIDED_SLICE": data_movement.strided_slice,
    "SVDF": recurrent.svdf,
    "TILE": data_movement.tile,
    "TRANSPOSE": data_movement.transpose,
    "TRANSPOSE_CONV": convolution_and_dense.transpose_conv,
    "UNIDIRECTIONAL_SEQUENCE_LSTM": recurrent.lstm,
    "UNPACK": data_movement.unpack,
    "VAR_HANDLE": state.var_handle,
    **dict.fromkeys(("ADD", "MAXIMUM", "MINIMUM", "MUL", "PRELU", "SUB"), elementwise.binary),
    **dict.fromkeys(("AVERAGE_POOL_2D", "MAX_POOL_2D"), pooling.pool),
    **dict.fromkeys(("CONV_2D", "DEPTHWISE_CONV_2D"), convolution_and_dense.conv),
    **dict.fromkeys(("EXPAND_DIMS", "RESHAPE", "SQUEEZE"), data_movement.reshape),
    **dict.fromkeys(("LEAKY_RELU", "RELU", "RELU6"), activations.relu),
    **dict.fromkeys(functions.INT8_FUNCTIONS, functions.lower_int8_function),
    **dict.fromkeys(("LOGISTIC", "TANH"), activations.logistic_or_tanh),
    **dict.fromkeys(("MEAN", "SUM"), reductions.reduce),
    **dict.fromkeys(("PAD", "PADV2"), data_movement.pad),
}

# Their layers have C kernels only: neither Arm's library nor a GPU computes them.
_C_KERNEL_ONLY_LOWERINGS: dict[str, Lowering] = {
    "BROADCAST_TO": rearranging.broadcast_to,
    "CAST": plain.cast,
    "DIV": elementwise.divide,
    "SQRT": functions.lower_int8_function,
    "FILL": rearranging.fill,
    "GATHER": indexing.gather,
    "GATHER_ND": indexing.gather_nd,
    "L2_NORMALIZATION": normalisation.l2_normalization,
    "LOG_SOFTMAX": normalisation.log_softmax,
    "MIRROR_PAD": rearranging.mirror_pad,
    "POW": plain.power,
    "TOPK_V2": selection.top_k,
    "ZEROS_LIKE": rearranging.zeros_like,
    DETECTION: selection.detection_postprocess,
    unsigned.AVERAGE: unsigned.lower_average_pool,
    unsigned.WIDE: unsigned.lower_nine_bit_weights,
    **dict.fromkeys(SPACE_BATCH_OPERATORS, batching.lower_space_batch_operator),
    **dict.fromkeys(_SPACE_DEPTH_OPERATORS, rearranging.lower_space_depth_operator),
    **dict.fromkeys(indexing.EXTREMES, indexing.lower_min_max_reduction),
    **dict.fromkeys(indexing.LOGICAL_REDUCTIONS, indexing.lower_logical_reduction),
    **dict.fromkeys(plain.SELECT_OPERATORS, plain.lower_select),
    **dict.fromkeys(plain.COMPARISONS, plain.comparison),
    **dict.fromkeys(plain.LOGICAL_OPERATORS, plain.logic),
}
LOWERINGS = _COMMON_LOWERINGS | _C_KERNEL_ONLY_LOWERINGS
LOWERINGS_BY_TYPE: dict[DType, Mapping[str, Lowering]] = {
    DType.FLOAT32: float32.LOWERINGS,
    DType.INT16: {"ABS": functions.lower_int16_abs},
    **{
        dtype: dict.fromkeys(plain.ARITHMETIC_OPERATORS, plain.arithmetic)
        for dtype in plain.PLAIN_INTEGER_TYPES
    },
}
"""What takes the place of `LOWERINGS` where an operator computes this type from this type."""

# The parts of `C_KERNEL_ONLY_OPERATORS`, by the types that they take.
_ANY_TYPE_OPERATORS = ("BROADCAST_TO", "CAST", "FILL", "GATHER_ND")
_NUMERIC_OPERATORS = (*_ANY_TYPE_OPERATORS, *SPACE_BATCH_OPERATORS, "MIRROR_PAD", "TOPK_V2")
_INTEGER_OPERATORS = (
    *_NUMERIC_OPERATORS,
    *_SPACE_DEPTH_OPERATORS,
    "GATHER",
    *plain.SELECT_OPERATORS,
)
_SIGNED_INTEGER_OPERATORS = (*_INTEGER_OPERATORS, *indexing.EXTREMES)
_COMPARING_OPERATORS = (*indexing.EXTREMES, *plain.SELECT_OPERATORS, *plain.COMPARISONS)
_SPECTRUM_OPERATORS = (TRANSFORM, *PARTS)  # see `graph.spectra`
C_KERNEL_ONLY_OPERATORS: dict[DType, tuple[str, ...]] = {
    DType.FLOAT32: (
        *_NUMERIC_OPERATORS,
        *_COMPARING_OPERATORS,
        *_SPECTRUM_OPERATORS,
        *_SPACE_DEPTH_OPERATORS,
        "GATHER",
        "POW",
        "RESIZE_NEAREST_NEIGHBOR",
        "ZEROS_LIKE",
        DETECTION,
    ),
    DType.INT8: (
        *_SIGNED_INTEGER_OPERATORS,
        *plain.COMPARISONS,
        "DIV",
        "L2_NORMALIZATION",
        "LOG_SOFTMAX",
        "SQRT",
    ),
    DType.UINT8: (*_INTEGER_OPERATORS, DETECTION, *unsigned.OPERATORS),
    DType.INT16: _SIGNED_INTEGER_OPERATORS,
    **dict.fromkeys(
        plain.PLAIN_INTEGER_TYPES,
        (*_SIGNED_INTEGER_OPERATORS, *plain.COMPARISONS, *plain.ARITHMETIC_OPERATORS),
    ),
    DType.BOOL: (
        *_ANY_TYPE_OPERATORS,
        "EQUAL",
        "GATHER",
        "NOT_EQUAL",
        *plain.SELECT_OPERATORS,
        *plain.LOGICAL_OPERATORS,
        *indexing.LOGICAL_REDUCTIONS,
    ),
}
"""The operators that have C kernels only, by the type of their first input that is no constant."""
DATA_MOVEMENT_OPERATORS = tuple(sorted(name for name in _COMMON_LOWERINGS if traits(name).moves))
_CONVERSIONS = ("DEQUANTIZE", "QUANTIZE")
# But for ABS and RSQRT, TFLM has no int16 kernel for these either.
_OPERATORS_WITHOUT_INT16 = ("HARD_SWISH", "RESIZE_BILINEAR", "SVDF", *functions.INT8_FUNCTIONS)
_VARIABLE_OPERATORS = ("ASSIGN_VARIABLE", "CALL_ONCE", "READ_VARIABLE", "VAR_HANDLE")

OPERATORS_MISSING_IN_TFLM = ("EXP", "GELU", "LOG", "TILE")
"""Operators that TFLM lacks, at least for integers. Their results cannot be compared with it."""

# By the element type that they compute on. Data movement takes any type.
COMMON_OPERATORS: dict[DType, tuple[str, ...]] = {
    **{dtype: DATA_MOVEMENT_OPERATORS for dtype in DType if dtype is not DType.FLOAT16},
    DType.INT8: tuple(sorted(_COMMON_LOWERINGS)),
    DType.UINT8: tuple(sorted((*DATA_MOVEMENT_OPERATORS, *_CONVERSIONS, *_VARIABLE_OPERATORS))),
    DType.INT16: tuple(sorted(_COMMON_LOWERINGS.keys() - set(_OPERATORS_WITHOUT_INT16))),
    DType.INT32: tuple(sorted((*DATA_MOVEMENT_OPERATORS, "QUANTIZE"))),
    DType.FLOAT32: tuple(sorted((*DATA_MOVEMENT_OPERATORS, *_CONVERSIONS, *_VARIABLE_OPERATORS))),
}
RECURRENT_LOOP_OPERATORS = ("BROADCAST_TO", "WHILE")
"""What our quantiser writes for a recurrent layer, besides the operators of its cell."""
FLOAT_AND_LOOP_OPERATORS: dict[DType, tuple[str, ...]] = {
    DType.FLOAT32: (*(name for name in float32.LOWERINGS if not traits(name).own), "WHILE"),
    **dict.fromkeys((DType.INT8, DType.INT16, DType.INT32, DType.BOOL), ("WHILE",)),
}
"""Operators that compute floats. A loop's type is that of its first tensor that is no constant."""
