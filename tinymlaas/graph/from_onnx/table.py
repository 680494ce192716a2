"""Maps each ONNX operator to the function that reads it, and to the operator that it becomes.

An element-wise operator whose record in `operators.py` has an ONNX name needs no row here.
"""

from __future__ import annotations

from typing import NamedTuple

from tinymlaas.graph.from_onnx import (
    classical,
    data_movement,
    dynamic,
    elementwise,
    fourier,
    indexing,
    matmul,
    pooling,
    quantisation,
    recurrent,
    reductions,
    resizing,
    selection,
    weighted,
)
from tinymlaas.graph.from_onnx.elementwise import make_formula_reader, make_operator_reader
from tinymlaas.graph.from_onnx.values import Reader
from tinymlaas.graph.operators import OPERATORS
from tinymlaas.models.onnx.trees import OPERATORS as TREE_OPERATORS


class Row(NamedTuple):
    """The function that reads one type of ONNX node, and the graph `operator` that it becomes.

    A compiler that has no kernel for `operator` cannot take the node.
    """

    operator: str
    read: Reader


def _row(operator: str, **defaults: float) -> Row:
    return Row(operator, make_operator_reader(operator, **defaults))


def _reduction_entry(operator: str) -> Row:
    return Row(operator, reductions.make_reduction_reader(operator))


ELEMENTWISE: dict[str, Row] = {
    **{
        op_traits.onnx: _row(name)
        for name, op_traits in OPERATORS.items()
        if op_traits.onnx and op_traits.elementwise
    },
    "And": _row("LOGICAL_AND"),
    "Celu": Row("SCALED_ELU", make_formula_reader(elementwise.celu)),
    "Clip": Row("CLIP", elementwise.clip_),
    "Elu": Row("SCALED_ELU", make_formula_reader(elementwise.elu)),
    "Gelu": Row("GELU", make_formula_reader(elementwise.gelu)),
    "HardSigmoid": _row("HARD_SIGMOID", alpha=0.2, beta=0.5),
    "LeakyRelu": _row("LEAKY_RELU", alpha=0.01),
    "Mod": Row("FLOOR_MOD", make_formula_reader(elementwise.modulo)),
    "Not": _row("LOGICAL_NOT"),
    "Or": _row("LOGICAL_OR"),
    "Pow": Row("POW", make_formula_reader(elementwise.power)),
    "Selu": Row("SCALED_ELU", make_formula_reader(elementwise.selu)),
    "Shrink": Row("SELECT_V2", make_formula_reader(elementwise.shrink)),
    "Sub": Row("SUB", classical.read_sub_or_distances),
    "Sum": _row("ADD"),
    "ThresholdedRelu": Row("SELECT_V2", make_formula_reader(elementwise.thresholded_relu)),
    "Where": _row("SELECT_V2"),
    "Xor": _row("NOT_EQUAL"),
}
TABULATED = frozenset(
    (
        *(
            op_traits.onnx
            for op_traits in OPERATORS.values()
            if op_traits.onnx and op_traits.function
        ),
        *("Celu", "Clip", "Div", "Elu", "Gelu", "HardSigmoid", "LeakyRelu", "Pow"),
        *("Ceil", "Floor", "Round", "Selu", "Shrink", "ThresholdedRelu"),
    )
)
"""Nodes that usually become a table between DequantizeLinear and QuantizeLinear."""

READERS: dict[str, Row] = {
    **ELEMENTWISE,
    # Products and windows.
    "BatchNormalization": Row("MUL", weighted.batch_normalization),
    "Conv": Row("CONV_2D", weighted.conv),
    "ConvTranspose": Row("TRANSPOSE_CONV", weighted.conv_transpose),
    "Gemm": Row("FULLY_CONNECTED", weighted.gemm),
    "MatMul": Row("FULLY_CONNECTED", matmul.matmul),
    "Resize": Row("RESAMPLE", resizing.resize),
    **dict.fromkeys(("AveragePool", "GlobalAveragePool"), Row("AVERAGE_POOL_2D", pooling.pool)),
    **dict.fromkeys(("GlobalMaxPool", "MaxPool"), Row("MAX_POOL_2D", pooling.pool)),
    # Along whole axes.
    "ArgMax": Row("ARG_MAX", reductions.make_arg_min_max_reader("ARG_MAX")),
    "ArgMin": Row("ARG_MIN", reductions.make_arg_min_max_reader("ARG_MIN")),
    "LogSoftmax": Row("LOG_SOFTMAX", reductions.log_softmax),
    "LpNormalization": Row("L2_NORMALIZATION", reductions.lp_normalization),
    "ReduceMax": _reduction_entry("REDUCE_MAX"),
    "ReduceMean": _reduction_entry("MEAN"),
    "ReduceMin": _reduction_entry("REDUCE_MIN"),
    "ReduceProd": _reduction_entry("REDUCE_PROD"),
    "ReduceSum": _reduction_entry("SUM"),
    "Softmax": Row("SOFTMAX", reductions.softmax),
    # Conversions. A Cast to the type that it has already needs no kernel.
    **dict.fromkeys(("Cast", "CastLike"), Row("RESHAPE", elementwise.cast)),
    "DequantizeLinear": Row("DEQUANTIZE", quantisation.dequantize),
    # It becomes part of the products after it, in a form that only our C kernels compute.
    "DynamicQuantizeLinear": Row("", dynamic.dynamic_quantize),
    "QuantizeLinear": Row("QUANTIZE", quantisation.quantize),
    # Moving and choosing elements.
    "Concat": Row("CONCATENATION", data_movement.concat),
    "Gather": Row("SLICE", indexing.gather),
    "GatherND": Row("GATHER", indexing.gather_nd),
    "Pad": Row("PAD", data_movement.pad),
    "ScatterND": Row("SCATTER", indexing.scatter),
    "Slice": Row("SLICE", data_movement.slice_),
    "Split": Row("SLICE", data_movement.split),
    "Transpose": Row("TRANSPOSE", data_movement.transpose),
    **dict.fromkeys(
        ("DepthToSpace", "SpaceToDepth"), Row("TRANSPOSE", data_movement.read_depth_space)
    ),
    **dict.fromkeys(("Dropout", "Identity"), Row("RESHAPE", data_movement.identity)),
    **dict.fromkeys(("Expand", "Tile"), Row("TILE", data_movement.tile_or_expand)),
    **dict.fromkeys(
        ("Flatten", "Reshape", "Squeeze", "Unsqueeze"), Row("RESHAPE", data_movement.reshape)
    ),
    **dict.fromkeys(("GatherElements", "ReverseSequence"), Row("GATHER", indexing.read_selection)),
    # Whole algorithms.
    "DFT": Row("FOURIER", fourier.dft),
    "NonMaxSuppression": Row("SUPPRESSION", selection.non_max_suppression),
    "STFT": Row("FOURIER", fourier.stft),
    "TopK": Row("TOP_K", selection.top_k),
    **dict.fromkeys(("GRU", "LSTM"), Row("RECURRENT", recurrent.recurrent)),
    **dict.fromkeys(
        ("ai.onnx.ml.SVMClassifier", "ai.onnx.ml.SVMRegressor"), Row("SVM", classical.svm)
    ),
    **{f"ai.onnx.ml.{name}": Row("TREES", classical.read_tree_ensemble) for name in TREE_OPERATORS},
}
FOLDED = ("Constant", "ConstantOfShape", "Shape")
"""Operators that are always computed at compile time, since all shapes are known."""
NOT_IN_TFLITE = ("Acos", "Acosh", "Asin", "Asinh", "Atan", "Atanh", "Cosh", "Sinh", "Tan")
"""Functions that are read only for our compiler: TFLite has nothing to express them with."""
NOT_QUANTISED = (*NOT_IN_TFLITE, "Ceil", "Floor", "Round")
"""Functions that the quantiser refuses."""
