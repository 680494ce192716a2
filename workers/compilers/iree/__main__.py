"""Describes IREE, and answers the plugin interface's calls."""

from __future__ import annotations

import importlib.util
from importlib.metadata import version
from pathlib import Path

from tinymlaas.contract.module.compiler import Compiled, CompilerDescription, CompileTask
from tinymlaas.workers.compilers.iree.llvm_targets import CORES
from tinymlaas.workers.compilers.plugin_program import serve

# What TOSA's and torch-mlir's importers lower without control flow or data-dependent shapes.
_TFLITE = """
ABS ADD ARG_MAX AVERAGE_POOL_2D BATCH_MATMUL CONCATENATION CONV_2D DEPTH_TO_SPACE
DEPTHWISE_CONV_2D DEQUANTIZE EXPAND_DIMS FULLY_CONNECTED HARD_SWISH LEAKY_RELU LOGISTIC
MAX_POOL_2D MAXIMUM MEAN MINIMUM MUL PACK PAD PADV2 PRELU QUANTIZE REDUCE_MAX RELU RELU6 RESHAPE
RESIZE_BILINEAR RESIZE_NEAREST_NEIGHBOR SLICE SOFTMAX SPACE_TO_DEPTH SPLIT SPLIT_V SQUEEZE
STRIDED_SLICE SUB SUM TANH TRANSPOSE TRANSPOSE_CONV UNPACK
"""
_TFLITE_FLOAT = "DIV ELU EXP GELU LOG LOG_SOFTMAX NEG POW RSQRT SQRT SQUARE SQUARED_DIFFERENCE"
_ONNX = """
Abs Add ArgMax AveragePool BatchNormalization Cast Clip Concat Constant Conv ConvTranspose Div Elu
Erf Exp Expand Flatten Gather Gelu Gemm GlobalAveragePool HardSigmoid HardSwish Identity
LayerNormalization LeakyRelu Log LogSoftmax MatMul Max MaxPool Min Mul Neg Pad Pow PRelu
Reciprocal ReduceMax ReduceMean ReduceSum Relu Reshape Sigmoid Slice Softmax Softplus Split Sqrt
Squeeze Sub Sum Tanh Transpose Unsqueeze
"""


def describe() -> CompilerDescription:
    """Describe the IREE compiler; it reads TFLite only where Arm's TOSA converter is installed."""
    operators = [("onnx", "float32", _ONNX), ("onnx", "int64", "Constant")]
    if tflite := importlib.util.find_spec("tosa_converter_for_tflite"):
        operators += [
            ("tflite", "int8", _TFLITE),
            ("tflite", "float32", f"{_TFLITE} {_TFLITE_FLOAT}"),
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
