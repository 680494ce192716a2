"""Describes the compiler for the K230, and answers the plugin interface's calls."""

from __future__ import annotations

from importlib.metadata import PackageNotFoundError, version
from pathlib import Path

from tinymlaas.contract.accelerators import K230_KPU
from tinymlaas.contract.module.chips import Ran, RunTask
from tinymlaas.contract.module.compiler import Compiled, CompilerDescription, CompileTask
from tinymlaas.workers.compilers.nncase.runtime import describe_missing_dotnet
from tinymlaas.workers.compilers.plugin_program import serve

MAX_CALIBRATION_SAMPLES = 32  # nncase evaluates every layer for each, which is slow
# What OnnxImporter.cs and TFLiteImporter.cs of nncase 2.11 read, without quantised and random ones.
ONNX_OPERATORS = """
Abs Acos Acosh Add And ArgMax ArgMin Asin Asinh AveragePool BatchNormalization Cast Ceil Celu Clip
Concat Constant ConstantOfShape Conv ConvTranspose Cos Cosh CumSum DepthToSpace Div Dropout Einsum
Elu Equal Erf Exp Expand Flatten Floor Gather GatherElements GatherND Gemm GlobalAveragePool
GlobalMaxPool Greater GreaterOrEqual HardSigmoid HardSwish Hardmax Identity InstanceNormalization
LRN LSTM LeakyRelu Less LessOrEqual Log LogSoftmax LpNormalization MatMul Max MaxPool Min Mod Mul
Neg Not OneHot Or PRelu Pad Pow Range ReduceL1 ReduceL2 ReduceLogSum ReduceLogSumExp ReduceMax
ReduceMean ReduceMin ReduceProd ReduceSum ReduceSumSquare Relu Reshape Resize ReverseSequence Round
ScatterND Selu Shape Sigmoid Sign Sin Sinh Size Slice Softmax Softplus Softsign SpaceToDepth Split
Sqrt Squeeze Sub Sum Tanh Tile TopK Transpose Trilu Unsqueeze Where
"""
TFLITE_OPERATORS = """
ABS ADD ARG_MAX ARG_MIN AVERAGE_POOL_2D BATCH_MATMUL BATCH_TO_SPACE_ND CAST CEIL CONCATENATION
CONV_2D COS DEPTHWISE_CONV_2D DIV EXP EXPAND_DIMS FILL FLOOR FLOOR_DIV FLOOR_MOD FULLY_CONNECTED
GATHER GATHER_ND GREATER GREATER_EQUAL HARD_SWISH L2_NORMALIZATION LEAKY_RELU LESS LOG LOGISTIC
LOG_SOFTMAX MAXIMUM MAX_POOL_2D MEAN MINIMUM MIRROR_PAD MUL NEG NOT_EQUAL ONE_HOT PACK PAD PADV2 POW
PRELU RANGE REDUCE_MAX REDUCE_MIN REDUCE_PROD RELU RELU6 RESHAPE RESIZE_BILINEAR
RESIZE_NEAREST_NEIGHBOR ROUND RSQRT SHAPE SIN SLICE SOFTMAX SPACE_TO_BATCH_ND SPLIT SQRT SQUARE
SQUARED_DIFFERENCE SQUEEZE STRIDED_SLICE SUB SUM TANH TILE TRANSPOSE TRANSPOSE_CONV WHERE
"""
_TYPES = ("float32", "int32", "int64", "bool")  # all but float32 are for shapes and conditions


def describe() -> CompilerDescription:
    """Describe the compiler without importing nncase, which starts .NET."""
    try:
        kpu, missing_tool_note = version("nncase-kpu"), describe_missing_dotnet()
    except PackageNotFoundError:
        kpu, missing_tool_note = "", f"not installed: pip install nncase-kpu=={version('nncase')}"
    return CompilerDescription.model_validate(
        {
            "name": "nncase",
            "version": version("nncase"),
            "build": kpu,
            "cores": [],
            "custom_cores": ["c908"],
            "accelerators": [K230_KPU],
            "operators": [
                {"format": format, "dtype": dtype, "operators": names.split()}
                for format, names in (("onnx", ONNX_OPERATORS), ("tflite", TFLITE_OPERATORS))
                for dtype in _TYPES
            ],
            # How calibration finds each tensor's range, and the type of quantised activations.
            "options": {"ranges": ["min-max", "kld"], "quant-type": ["uint8", "int16"]},
            "unavailable": {"generated": missing_tool_note} if missing_tool_note else {},
            "runs": True,
            "abilities": {"calibration_samples": MAX_CALIBRATION_SAMPLES},
        },
        strict=False,
    )


def _compile(task: CompileTask, model: Path, out: Path) -> Compiled:
    from tinymlaas.workers.compilers.nncase.compile_model import compile_model

    return compile_model(task, model, out)


def _run(task: RunTask, task_folder: Path, out: Path) -> Ran:
    from tinymlaas.workers.compilers.nncase.simulation import simulate

    return simulate(task, task_folder, out)


if __name__ == "__main__":
    serve(describe, _compile, _run)
