"""Maps each TFLite operator to the function that lowers it, and to its element types.

To lower an operator is to turn it into the compiler's layers. The layers of the *further* operators
have only our C kernels, unlike the *common* ones.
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
BATCHING = ("BATCH_TO_SPACE_ND", "SPACE_TO_BATCH_ND")
_BLOCKS = ("DEPTH_TO_SPACE", "SPACE_TO_DEPTH")

_COMMON: dict[str, Lowering] = {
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
    **dict.fromkeys(functions.OF_INT8, functions.lower_int8_function),
    **dict.fromkeys(("LOGISTIC", "TANH"), activations.logistic_or_tanh),
    **dict.fromkeys(("MEAN", "SUM"), reductions.reduce),
    **dict.fromkeys(("PAD", "PADV2"), data_movement.pad),
}

# Their layers have C kernels only: neither Arm's library nor a GPU computes them.
_FURTHER: dict[str, Lowering] = {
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
    **dict.fromkeys(BATCHING, batching.lower_space_batch_operator),
    **dict.fromkeys(_BLOCKS, rearranging.lower_space_depth_operator),
    **dict.fromkeys(indexing.EXTREMES, indexing.lower_min_max_reduction),
    **dict.fromkeys(indexing.LOGICAL_REDUCTIONS, indexing.lower_logical_reduction),
    **dict.fromkeys(plain.CHOICES, plain.lower_select),
    **dict.fromkeys(plain.COMPARISONS, plain.comparison),
    **dict.fromkeys(plain.LOGIC, plain.logic),
}
LOWERINGS = _COMMON | _FURTHER
BY_TYPE: dict[DType, Mapping[str, Lowering]] = {
    DType.FLOAT32: float32.LOWERINGS,
    DType.INT16: {"ABS": functions.lower_int16_abs},
    **{dtype: dict.fromkeys(plain.ARITHMETIC, plain.arithmetic) for dtype in plain.WHOLE},
}
"""What takes the place of `LOWERINGS` where an operator computes this type from this type."""

# Groups of further operators, by the types that they take. `FURTHER` is put together from them.
_OF_ANY = ("BROADCAST_TO", "CAST", "FILL", "GATHER_ND")
_OF_NUMBERS = (*_OF_ANY, *BATCHING, "MIRROR_PAD", "TOPK_V2")
_OF_INTEGERS = (*_OF_NUMBERS, *_BLOCKS, "GATHER", *plain.CHOICES)
_OF_SIGNED = (*_OF_INTEGERS, *indexing.EXTREMES)
_OF_DECISIONS = (*indexing.EXTREMES, *plain.CHOICES, *plain.COMPARISONS)
_SPECTRA = (TRANSFORM, *PARTS)  # see `graph.spectra`
FURTHER: dict[DType, tuple[str, ...]] = {
    DType.FLOAT32: (
        *_OF_NUMBERS,
        *_OF_DECISIONS,
        *_SPECTRA,
        *_BLOCKS,
        "GATHER",
        "POW",
        "RESIZE_NEAREST_NEIGHBOR",
        "ZEROS_LIKE",
        DETECTION,
    ),
    DType.INT8: (*_OF_SIGNED, *plain.COMPARISONS, "DIV", "L2_NORMALIZATION", "LOG_SOFTMAX", "SQRT"),
    DType.UINT8: (*_OF_INTEGERS, DETECTION, *unsigned.OPERATORS),
    DType.INT16: _OF_SIGNED,
    **dict.fromkeys(plain.WHOLE, (*_OF_SIGNED, *plain.COMPARISONS, *plain.ARITHMETIC)),
    DType.BOOL: (
        *_OF_ANY,
        "EQUAL",
        "GATHER",
        "NOT_EQUAL",
        *plain.CHOICES,
        *plain.LOGIC,
        *indexing.LOGICAL_REDUCTIONS,
    ),
}
"""The operators that have C kernels only, by the type of their first input that is no constant."""
# The operators that only move data.
MOVES = tuple(sorted(name for name in _COMMON if traits(name).moves))
_CONVERSIONS = ("DEQUANTIZE", "QUANTIZE")
# Operators without int16: but for ABS and RSQRT, TFLM has no kernel for them either.
_INT8_ONLY = ("HARD_SWISH", "RESIZE_BILINEAR", "SVDF", *functions.OF_INT8)
_VARIABLES = ("ASSIGN_VARIABLE", "CALL_ONCE", "READ_VARIABLE", "VAR_HANDLE")

BEYOND_TFLM = ("EXP", "GELU", "LOG", "TILE")
"""Operators that TFLM lacks, at least for integers. Their results cannot be compared with it."""

# The operators by the element type that they compute on. Data movement takes any type.
OPERATORS: dict[DType, tuple[str, ...]] = {
    **{dtype: MOVES for dtype in DType if dtype is not DType.FLOAT16},
    DType.INT8: tuple(sorted(_COMMON)),
    DType.UINT8: tuple(sorted((*MOVES, *_CONVERSIONS, *_VARIABLES))),
    DType.INT16: tuple(sorted(_COMMON.keys() - set(_INT8_ONLY))),
    DType.INT32: tuple(sorted((*MOVES, "QUANTIZE"))),
    DType.FLOAT32: tuple(sorted((*MOVES, *_CONVERSIONS, *_VARIABLES))),
}
LOOPS = ("BROADCAST_TO", "WHILE")
"""What our quantiser writes for a recurrent layer, besides the operators of its cell."""
BEYOND_INTEGERS: dict[DType, tuple[str, ...]] = {
    DType.FLOAT32: (*(name for name in float32.LOWERINGS if not traits(name).own), "WHILE"),
    **dict.fromkeys((DType.INT8, DType.INT16, DType.INT32, DType.BOOL), ("WHILE",)),
}
"""Operators that compute floats. A loop's type is that of its first tensor that is no constant."""
