"""The TFLite operators that TFLM supports, with the ``Add…`` method that registers each of them.

The methods are those of its C++ operator resolver.
"""

from __future__ import annotations

from tinymlaas.contract.models.model import STATEFUL_OPERATORS
from tinymlaas.contract.tensors import DType
from tinymlaas.models.tflite.model import TfliteGraph, TfliteOperator

# Operators whose method is not called like the operator in camel case.
_IRREGULAR = {
    "BATCH_MATMUL": "AddBatchMatMul",
    "CUMSUM": "AddCumSum",
    "CONV_2D": "AddConv2D",
    "DEPTHWISE_CONV_2D": "AddDepthwiseConv2D",
    "AVERAGE_POOL_2D": "AddAveragePool2D",
    "MAX_POOL_2D": "AddMaxPool2D",
    "L2_POOL_2D": "AddL2Pool2D",
    "PADV2": "AddPadV2",
    "SELECT_V2": "AddSelectV2",
    "SPLIT_V": "AddSplitV",
    "UNIDIRECTIONAL_SEQUENCE_LSTM": "AddUnidirectionalSequenceLSTM",
}
_REGULAR = """
    ABS ADD ADD_N ARG_MAX ARG_MIN ASSIGN_VARIABLE BATCH_TO_SPACE_ND BROADCAST_ARGS BROADCAST_TO
    CALL_ONCE CAST CEIL CONCATENATION COS DEPTH_TO_SPACE DEQUANTIZE DIV ELU EMBEDDING_LOOKUP EQUAL
    EXP EXPAND_DIMS FILL FLOOR FLOOR_DIV FLOOR_MOD FULLY_CONNECTED GATHER GATHER_ND GREATER
    GREATER_EQUAL HARD_SWISH IF L2_NORMALIZATION LEAKY_RELU LESS LESS_EQUAL LOG LOGICAL_AND
    LOGICAL_NOT LOGICAL_OR LOGISTIC LOG_SOFTMAX MAXIMUM MEAN MINIMUM MIRROR_PAD MUL NEG NOT_EQUAL
    PACK PAD PRELU QUANTIZE READ_VARIABLE REDUCE_MAX REDUCE_MIN RELU RELU6 RESHAPE RESIZE_BILINEAR
    RESIZE_NEAREST_NEIGHBOR REVERSE_V2 ROUND RSQRT SHAPE SIN SLICE SOFTMAX SPACE_TO_BATCH_ND
    SPACE_TO_DEPTH SPLIT SQRT SQUARE SQUARED_DIFFERENCE SQUEEZE STRIDED_SLICE SUB SUM SVDF TANH
    TRANSPOSE TRANSPOSE_CONV UNPACK VAR_HANDLE WHILE ZEROS_LIKE
"""


def _add_method_name(operator: str) -> str:
    return "Add" + "".join(part.capitalize() for part in operator.split("_"))


METHODS = {name: _add_method_name(name) for name in _REGULAR.split()} | _IRREGULAR
"""TFLite's operator name → the resolver's method."""
STATEFUL_METHODS = frozenset(METHODS[name] for name in STATEFUL_OPERATORS & METHODS.keys())

_RESHAPE_AND_CONCAT = ("CONCATENATION", "RESHAPE", "SQUEEZE")
_MIN_MAX_AND_PACK = ("MAXIMUM", "MINIMUM", "PACK")
_SLICES = ("SLICE", "STRIDED_SLICE")
_ARITHMETIC = ("ADD", "MUL", "SUB")

_LOGICAL = ("LOGICAL_AND", "LOGICAL_NOT", "LOGICAL_OR")
_FLOAT_ONLY = "CEIL COS EXP FLOOR FLOOR_DIV FLOOR_MOD L2_POOL_2D LOG NEG ROUND SIN SQRT SQUARE"
_NOT_INT16 = """
    ADD_N ARG_MAX ARG_MIN BATCH_TO_SPACE_ND CUMSUM DEPTH_TO_SPACE DIV ELU EMBEDDING_LOOKUP EQUAL
    GATHER GATHER_ND GREATER_EQUAL HARD_SWISH L2_NORMALIZATION LESS LESS_EQUAL LOG_SOFTMAX
    MIRROR_PAD NOT_EQUAL REDUCE_MAX REDUCE_MIN RESIZE_BILINEAR SPACE_TO_BATCH_ND SPACE_TO_DEPTH
    SVDF ZEROS_LIKE
"""


def _all_operators_except(*names: str) -> tuple[str, ...]:
    return tuple(sorted(METHODS.keys() - set(" ".join(names).split())))


# TFLM computes in int8, int16 and float32. It supports other types for a few operators only.
OPERATORS: dict[DType, tuple[str, ...]] = {
    DType.FLOAT32: _all_operators_except(*_LOGICAL),
    DType.INT8: _all_operators_except(*_LOGICAL, _FLOAT_ONLY),
    DType.INT16: _all_operators_except(*_LOGICAL, _FLOAT_ONLY, _NOT_INT16),
    DType.UINT8: ("DEQUANTIZE", "QUANTIZE", "RESHAPE", "SQUEEZE"),
    DType.INT32: tuple(
        sorted(
            (*_RESHAPE_AND_CONCAT, *_MIN_MAX_AND_PACK, *_SLICES, *_ARITHMETIC, "PAD", "QUANTIZE")
        )
    ),
    DType.INT64: tuple(sorted((*_RESHAPE_AND_CONCAT, *_MIN_MAX_AND_PACK))),
    DType.BOOL: tuple(sorted((*_RESHAPE_AND_CONCAT, *_SLICES, *_LOGICAL))),
}
"""The supported operators by the element type that they compute on."""


def supports(operator: TfliteOperator, graph: TfliteGraph) -> bool:
    """Return whether `OPERATORS` has `operator` for the type of its first computed input."""
    tensors = (graph.tensors[number] for number in operator.inputs if number >= 0)
    types = (DType.__members__.get(x.type) for x in tensors if x.data_bytes is None)
    dtype = next(filter(None, types), DType.FLOAT32)
    return operator.name in OPERATORS.get(dtype, ())


def has_growing_slice(graph: TfliteGraph) -> bool:
    """Return whether a SLICE has computed sizes, as where a loop of Keras collects its steps.

    TFLM keeps the declared shape of its result, so it writes beyond it and gives wrong answers.
    """
    sizes = (index for op in graph.operators if op.name == "SLICE" for index in op.inputs[2:])
    return any(graph.tensors[index].data_bytes is None for index in sizes)
