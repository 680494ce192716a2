"""Describes the compiler for xcore.ai, and answers the plugin interface's calls."""

from __future__ import annotations

from importlib.metadata import version
from pathlib import Path

from tinymlaas.contract.accelerators import XCORE_VPU
from tinymlaas.contract.module.chips import Ran, RunTask
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.workers.compilers.plugin_program import serve
from tinymlaas.workers.compilers.xmos.compile_model import PACKAGE, compile_model

# Those of XMOS's copy of TFLM that take int8. xcore-opt moves some of them to the vector unit.
OPERATORS = """
ABS ADD ADD_N ARG_MAX ARG_MIN AVERAGE_POOL_2D BATCH_TO_SPACE_ND BROADCAST_TO CONCATENATION CONV_2D
DEPTHWISE_CONV_2D DEPTH_TO_SPACE DEQUANTIZE ELU EXPAND_DIMS FULLY_CONNECTED GATHER GATHER_ND
HARD_SWISH L2_NORMALIZATION LEAKY_RELU LOGISTIC LOG_SOFTMAX MAXIMUM MAX_POOL_2D MEAN MINIMUM
MIRROR_PAD MUL PACK PAD PADV2 PRELU QUANTIZE REDUCE_MAX RELU RELU6 RESHAPE RESIZE_BILINEAR
RESIZE_NEAREST_NEIGHBOR RSQRT SLICE SOFTMAX SPACE_TO_BATCH_ND SPACE_TO_DEPTH SPLIT SPLIT_V
SQUARED_DIFFERENCE SQUEEZE STRIDED_SLICE SUB SUM TANH TRANSPOSE TRANSPOSE_CONV UNPACK
"""
# A model that was converted from ONNX wraps its negative indices with these.
INDEX_OPERATORS = ["ADD", "MAXIMUM", "MINIMUM", "MUL"]


def describe() -> CompilerDescription:
    """Describe the compiler without importing XMOS's package."""
    return CompilerDescription.model_validate(
        {
            "name": "xmos",
            "version": version(PACKAGE),
            "cores": [],
            "custom_cores": ["xs3a"],
            "accelerators": [XCORE_VPU],
            "operators": [
                {"format": "tflite", "dtype": "int8", "operators": OPERATORS.split()},
                {"format": "tflite", "dtype": "int32", "operators": INDEX_OPERATORS},
                {"format": "tflite", "dtype": "float32", "operators": ["QUANTIZE"]},
            ],
            "options": {"threads": ["1", "2", "3", "4", "5"]},
            "runs": True,
            "abilities": {"integers_only": True, "converted_int8": True, "own_arithmetic": True},
        },
        strict=False,
    )


def _run(task: RunTask, task_folder: Path, out: Path) -> Ran:
    from tinymlaas.workers.compilers.xmos.simulation import simulate

    return simulate(task, task_folder, out)


if __name__ == "__main__":
    serve(describe, compile_model, _run)
