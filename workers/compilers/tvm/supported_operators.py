"""Lists the operators that the tvm compiler supports, without importing TVM, ONNX or TFLite.

`test_supported_operators.py` compares these lists with the tables of TVM's importers
and with `onnx_rewrites`.
"""

from __future__ import annotations

from collections.abc import Iterable

from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.compiler import CompileTask, OperatorSupport
from tinymlaas.contract.tensors import DType

# ONNX operators that TVM's importer converts and that can become C. Left out are operators whose
# output size depends on values, sequences and optionals, and what needs TVM's run-time library.
_ONNX_IMPORTED = """
    Abs Acos Acosh Add AffineGrid And ArgMax ArgMin Asin Asinh Atan Atanh Attention
    AveragePool BatchNormalization BitShift BitwiseAnd BitwiseNot BitwiseOr BitwiseXor Cast
    CastLike Ceil Clip Compress Concat Constant ConstantOfShape Conv ConvTranspose Cos Cosh
    CumSum DepthToSpace DequantizeLinear Div Dropout DynamicQuantizeLinear Einsum Elu Equal
    Erf Exp Expand EyeLike Flatten Floor Gather GatherElements GatherND Gelu Gemm
    GlobalAveragePool GlobalLpPool GlobalMaxPool Greater GreaterOrEqual GridSample
    GroupNormalization HardSigmoid HardSwish Hardmax Identity InstanceNormalization IsInf
    IsNaN LRN LayerNormalization LeakyRelu Less LessOrEqual Log LogSoftmax LpPool MatMul
    MatMulInteger Max MaxPool MaxRoiPool Mean MeanVarianceNormalization Min Mish Mod Mul Neg
    NonZero Not OneHot Or PRelu Pad Pow QuantizeLinear RMSNormalization Range Reciprocal
    ReduceL1 ReduceL2 ReduceLogSum ReduceLogSumExp ReduceMax ReduceMean ReduceMin ReduceProd
    ReduceSum ReduceSumSquare Relu Reshape Resize RoiAlign Round Scatter ScatterElements
    ScatterND Selu Shape Shrink Sigmoid Sign Sin Sinh Size Slice Softmax Softplus Softsign
    SpaceToDepth Split Sqrt Squeeze Sub Sum Tan Tanh ThresholdedRelu Tile Transpose
    Trilu Unsqueeze Where Xor
"""
# TFLite operators that are tested to give the results of TFLite's reference kernels:
# The tests' tflite_cases.py has cases for each. Operators that keep a state from one
# inference to the next (LSTM, RNN, SVDF) are left out, since these modules keep none.
_TFLITE = """
    ABS ADD ADD_N ARG_MAX ARG_MIN ATAN2 AVERAGE_POOL_2D BATCH_MATMUL CAST
    CONCATENATION CONV_2D COS DEPTHWISE_CONV_2D DEQUANTIZE DIV EQUAL EXP
    FLOOR FLOOR_DIV FLOOR_MOD FULLY_CONNECTED GELU GREATER GREATER_EQUAL
    HARD_SWISH L2_NORMALIZATION L2_POOL_2D LEAKY_RELU LESS LESS_EQUAL LOG LOGICAL_AND
    LOGICAL_NOT LOGICAL_OR LOGISTIC LOG_SOFTMAX MAXIMUM MAX_POOL_2D MEAN MINIMUM MIRROR_PAD
    MUL NEG NOT_EQUAL ONE_HOT POW PRELU QUANTIZE REDUCE_ALL REDUCE_ANY REDUCE_MAX REDUCE_MIN
    REDUCE_PROD RELU RELU6 RELU_0_TO_1 RELU_N1_TO_1 RESHAPE RESIZE_BILINEAR RSQRT SELECT
    SELECT_V2 SHAPE SIGN SIN SOFTMAX SQRT SQUARE SQUARED_DIFFERENCE SUB SUM TANH TRANSPOSE_CONV
    ZEROS_LIKE
"""
_TFLITE_QUANTISED = """
    ABS ADD AVERAGE_POOL_2D CONCATENATION CONV_2D DEPTHWISE_CONV_2D DEQUANTIZE
    FULLY_CONNECTED HARD_SWISH LEAKY_RELU LOGISTIC MAXIMUM MAX_POOL_2D MEAN MINIMUM MUL
    QUANTIZE REDUCE_MAX REDUCE_MIN RELU RELU6 RELU_N1_TO_1 RESHAPE RESIZE_BILINEAR SOFTMAX
    SUB TANH
"""
# Operators that only move elements. TVM itself refuses them for quantised tensors.
_TFLITE_MOVES = """
    DEPTH_TO_SPACE EXPAND_DIMS GATHER PACK PAD PADV2 RESIZE_NEAREST_NEIGHBOR RESHAPE REVERSE_V2
    SLICE SPACE_TO_DEPTH SPLIT SPLIT_V SQUEEZE STRIDED_SLICE TILE TRANSPOSE UNPACK
"""

# Operators that TFLite's own kernels lack for these types.
_NOT_UINT8 = "ABS"
_NOT_INT16 = "DEPTH_TO_SPACE HARD_SWISH RELU_N1_TO_1 SPACE_TO_DEPTH TILE"
_NOT_FLOAT32 = "LOGICAL_AND LOGICAL_NOT LOGICAL_OR ONE_HOT REDUCE_ALL REDUCE_ANY"
# Operators on integers that are not quantised, and on booleans.
_TFLITE_INT64 = """
    ADD CAST CONCATENATION DEPTH_TO_SPACE EQUAL EXPAND_DIMS FLOOR_MOD GATHER GREATER GREATER_EQUAL
    LESS LESS_EQUAL MAXIMUM MEAN MINIMUM MIRROR_PAD MUL NEG NOT_EQUAL PACK PAD PADV2 REDUCE_MAX
    REDUCE_MIN REDUCE_PROD RESHAPE REVERSE_V2 SHAPE SLICE SPACE_TO_DEPTH SPLIT SPLIT_V SQUEEZE
    STRIDED_SLICE SUB SUM TILE TRANSPOSE ZEROS_LIKE
"""
_TFLITE_INT32 = "ABS ADD_N ARG_MAX ARG_MIN DIV FLOOR_DIV ONE_HOT SIGN UNPACK"  # and all of int64
_TFLITE_BOOL = """
    CAST CONCATENATION EQUAL EXPAND_DIMS GATHER LOGICAL_AND LOGICAL_NOT LOGICAL_OR NOT_EQUAL PAD
    PADV2 REDUCE_ALL REDUCE_ANY RESHAPE REVERSE_V2 SELECT SELECT_V2 SHAPE SLICE SQUEEZE
    STRIDED_SLICE TILE TRANSPOSE UNPACK
"""

# Operators that `onnx_rewrites` replaces, or that only occur on constants.
_ONNX_REWRITTEN = """
    Celu CenterCropPad ConvInteger DFT GRU If LSTM Loop LpNormalization QLinearConv QLinearMatMul
    RNN RotaryEmbedding STFT Scan Swish ai.onnx.ml.Binarizer
    OptionalGetElement OptionalHasElement
    ai.onnx.ml.TreeEnsemble ai.onnx.ml.TreeEnsembleClassifier ai.onnx.ml.TreeEnsembleRegressor
"""
# Operators that are only computed at compile time, on constants.
_ONNX_FOLDED = "BlackmanWindow HammingWindow HannWindow MelWeightMatrix"

# All element types except float16, which has no portable C type.
_COMPUTED_TYPES = tuple(dtype for dtype in DType if dtype != DType.FLOAT16)

ONNX = frozenset(f"{_ONNX_IMPORTED} {_ONNX_REWRITTEN} {_ONNX_FOLDED}".split())
TFLITE_MOVES = frozenset(_TFLITE_MOVES.split())
TFLITE = frozenset(_TFLITE.split()) | TFLITE_MOVES
TFLITE_QUANTISED = frozenset(_TFLITE_QUANTISED.split()) | TFLITE_MOVES
_TFLITE_BY_TYPE = {
    DType.FLOAT32: TFLITE - frozenset(_NOT_FLOAT32.split()),
    DType.INT8: TFLITE_QUANTISED,
    DType.UINT8: TFLITE_QUANTISED - frozenset(_NOT_UINT8.split()),
    DType.INT16: TFLITE_QUANTISED - frozenset(_NOT_INT16.split()),
    DType.INT32: frozenset(f"{_TFLITE_INT64} {_TFLITE_INT32}".split()),
    DType.INT64: frozenset(_TFLITE_INT64.split()),
    DType.BOOL: frozenset(_TFLITE_BOOL.split()),
}
# The operators that give the bits of TensorFlow Lite Micro, which lacks TILE and RELU_N1_TO_1.
_EXACT_FOR_ANY_TYPE = (TFLITE_MOVES - {"TILE"}) | {"CONCATENATION", "DEQUANTIZE", "QUANTIZE"}
_EXACT = {
    DType.INT8: TFLITE_QUANTISED - {"TILE", "RELU_N1_TO_1"},
    DType.UINT8: _EXACT_FOR_ANY_TYPE,
    DType.FLOAT32: _EXACT_FOR_ANY_TYPE,
}


def names_for(fmt: ModelFormat, dtype: DType) -> frozenset[str]:
    """Return the ONNX or TFLite operators that TVM can compile for the element type `dtype`."""
    if dtype not in _COMPUTED_TYPES:
        return frozenset()
    if fmt == ModelFormat.ONNX:
        return ONNX
    return _TFLITE_BY_TYPE[dtype]


def list_supported() -> tuple[OperatorSupport, ...]:
    """Return all operators that TVM can compile, grouped by model format and element type."""
    return tuple(
        OperatorSupport(format=fmt, dtype=dtype, operators=tuple(sorted(names)), exact=is_exact)
        for fmt in ModelFormat
        for dtype in _COMPUTED_TYPES
        for is_exact, names in _split_by_exactness(fmt, dtype).items()
        if names
    )


def _split_by_exactness(fmt: ModelFormat, dtype: DType) -> dict[bool, frozenset[str]]:
    """Return the operators that give TensorFlow Lite Micro's bits, and the others."""
    names = names_for(fmt, dtype)
    exact = names & _EXACT.get(dtype, frozenset()) if fmt is ModelFormat.TFLITE else frozenset()
    return {True: exact, False: names - exact}


def check_tensor_types(task: CompileTask) -> Iterable[str]:
    """Yield a reason for each input and output whose element type has no C type."""
    for tensor in (*task.summary.inputs, *task.summary.outputs):
        if tensor.dtype not in _COMPUTED_TYPES:
            yield f"tensor {tensor.name}: element type {tensor.dtype} is not supported"


def unsupported_reasons(task: CompileTask) -> Iterable[str]:
    """Yield a reason for each operator and tensor of the task's model that cannot be compiled."""
    summary = task.summary
    yield from check_tensor_types(task)
    for use in summary.operators:
        if use.name in names_for(summary.format, use.dtype):
            continue
        if any(use.name in names_for(summary.format, dtype) for dtype in _COMPUTED_TYPES):
            yield f"{use.name}: not supported for {use.dtype}"
        else:
            yield f"{use.name}: this operator is not supported"
