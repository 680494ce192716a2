"""Describes IREE, and answers the plugin interface's calls."""

from __future__ import annotations

import importlib.util
from importlib.metadata import version
from pathlib import Path

from tinymlaas.contract.module.compiler import Compiled, CompilerDescription, CompileTask
from tinymlaas.workers.compilers.iree.llvm_targets import CORES
from tinymlaas.workers.compilers.plugin_program import serve

# What TOSA's and torch-mlir's importers lower without control flow or data-dependent shapes.
_TFLITE_ANY_TYPE = """
ADD ARG_MAX AVERAGE_POOL_2D CONCATENATION CONV_2D DEPTH_TO_SPACE DEPTHWISE_CONV_2D DEQUANTIZE
EXPAND_DIMS FULLY_CONNECTED HARD_SWISH LEAKY_RELU LOGISTIC MAX_POOL_2D MAXIMUM MEAN MINIMUM
MIRROR_PAD MUL PACK PAD PRELU QUANTIZE REDUCE_MAX REDUCE_MIN RELU RELU6 RELU_N1_TO_1 RESHAPE
RESIZE_BILINEAR REVERSE_V2 SLICE SOFTMAX SPACE_TO_DEPTH SQUEEZE STRIDED_SLICE SUB SUM TANH TILE
TRANSPOSE TRANSPOSE_CONV
"""
_TFLITE_SIGNED = "ABS BATCH_MATMUL PADV2 RESIZE_NEAREST_NEIGHBOR SPLIT SPLIT_V UNPACK"
_TFLITE_FLOAT = """
ADD_N ARG_MIN COS DIV ELU EQUAL EXP FLOOR GELU GREATER GREATER_EQUAL L2_NORMALIZATION LESS
LESS_EQUAL LOG LOG_SOFTMAX NEG NOT_EQUAL POW REDUCE_PROD RELU_0_TO_1 RSQRT SIGN SIN SQRT SQUARE
SQUARED_DIFFERENCE ZEROS_LIKE
"""
_TFLITE_BOOL = "LOGICAL_AND LOGICAL_NOT LOGICAL_OR REDUCE_ALL REDUCE_ANY SELECT SELECT_V2"
_ONNX = """
Abs Add ArgMax ArgMin AveragePool BatchNormalization Cast Ceil Celu Clip Concat Constant Conv
ConvTranspose Cos DepthToSpace Div Dropout Elu Erf Exp Expand Flatten Floor Gather Gelu Gemm
GlobalAveragePool GlobalMaxPool GroupNormalization GRU HardSigmoid HardSwish Identity
InstanceNormalization LayerNormalization LeakyRelu Log LogSoftmax LRN LSTM MatMul Max MaxPool Mean
Min Mish Mul Neg Pad Pow PRelu Reciprocal ReduceMax ReduceMean ReduceMin ReduceProd ReduceSum Relu
Reshape RNN Round Selu Sigmoid Sign Sin Slice Softmax Softplus Softsign SpaceToDepth Split Sqrt
Squeeze Sub Sum Tanh ThresholdedRelu Transpose Unsqueeze
"""


def describe() -> CompilerDescription:
    """Describe the IREE compiler; it reads TFLite only where Arm's TOSA converter is installed."""
    operators = [("onnx", "float32", _ONNX), ("onnx", "int64", "Constant")]
    if tflite := importlib.util.find_spec("tosa_converter_for_tflite"):
        operators += [
            ("tflite", "bool", _TFLITE_BOOL),
            ("tflite", "uint8", _TFLITE_ANY_TYPE),
            ("tflite", "int8", f"{_TFLITE_ANY_TYPE} {_TFLITE_SIGNED}"),
            ("tflite", "float32", f"{_TFLITE_ANY_TYPE} {_TFLITE_SIGNED} {_TFLITE_FLOAT}"),
        ]
    return CompilerDescription.model_validate(
        {
            "name": "iree",
            "version": version("iree-base-compiler"),
            "build": version("tosa-converter-for-tflite") if tflite else "",
            "cores": CORES,
            # Why it is left out of the compilers that are tried by default.
            "sits_out": [{"why": "slower than native on all models measured"}],
            "abilities": {"wrapped": True, "converted_int8": True},
            "operators": [
                {"format": format, "dtype": dtype, "operators": sorted(names.split())}
                for format, dtype, names in operators
            ],
        },
        strict=False,
    )


def _compile(task: CompileTask, model: Path, out: Path) -> Compiled:
    from tinymlaas.workers.compilers.iree.compile_model import compile_model

    return compile_model(task, model, out, version("iree-base-compiler"))


if __name__ == "__main__":
    serve(describe, _compile)
