"""Maps each ONNX operator to the function that reads it, and to the operator that it becomes.

An element-wise operator whose record in `operators.py` has an ONNX name needs no row here.
"""

from __future__ import annotations

from typing import NamedTuple

from tinymlaas.models.graph.from_onnx import (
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
from tinymlaas.models.graph.from_onnx.elementwise import make_formula_reader, make_operator_reader
from tinymlaas.models.graph.from_onnx.values import Reader
from tinymlaas.models.graph.operators import OPERATORS
from tinymlaas.models.onnx.trees import OPERATORS as TREE_OPERATORS


class ReaderRow(NamedTuple):
    """The function that reads one type of ONNX node, and the graph `operator` that it becomes.

    A compiler that has no kernel for `operator` cannot take the node.
    """

    operator: str
    read: Reader


def _row(operator: str, **defaults: float) -> ReaderRow:
    return ReaderRow(operator, make_operator_reader(operator, **defaults))


def _reduction_entry(operator: str) -> ReaderRow:
    return ReaderRow(operator, reductions.make_reduction_reader(operator))


ELEMENTWISE: dict[str, ReaderRow] = {
    **{
        op_traits.onnx: _row(name)
        for name, op_traits in OPERATORS.items()
        if op_traits.onnx and op_traits.elementwise
    },
    "And": _row("LOGICAL_AND"),
    "Celu": ReaderRow("SCALED_ELU", make_formula_reader(elementwise.celu)),
    "Clip": ReaderRow("CLIP", elementwise.clip_),
    "Elu": ReaderRow("SCALED_ELU", make_formula_reader(elementwise.elu)),
    "Gelu": ReaderRow("GELU", make_formula_reader(elementwise.gelu)),
    "HardSigmoid": _row("HARD_SIGMOID", alpha=0.2, beta=0.5),
    "LeakyRelu": _row("LEAKY_RELU", alpha=0.01),
    "Mod": ReaderRow("FLOOR_MOD", make_formula_reader(elementwise.modulo)),
    "Not": _row("LOGICAL_NOT"),
    "Or": _row("LOGICAL_OR"),
    "Pow": ReaderRow("POW", make_formula_reader(elementwise.power)),
    "Selu": ReaderRow("SCALED_ELU", make_formula_reader(elementwise.selu)),
    "Shrink": ReaderRow("SELECT_V2", make_formula_reader(elementwise.shrink)),
    "Sub": ReaderRow("SUB", classical.read_sub_or_distances),
    "Sum": _row("ADD"),
    "ThresholdedRelu": ReaderRow("SELECT_V2", make_formula_reader(elementwise.thresholded_relu)),
    "Where": _row("SELECT_V2"),
    "Xor": _row("NOT_EQUAL"),
}
TABULATED_OPERATORS = frozenset(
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

READERS: dict[str, ReaderRow] = {
    **ELEMENTWISE,
    # Products and windows.
    "BatchNormalization": ReaderRow("MUL", weighted.batch_normalization),
    "Conv": ReaderRow("CONV_2D", weighted.conv),
    "ConvTranspose": ReaderRow("TRANSPOSE_CONV", weighted.conv_transpose),
    "Gemm": ReaderRow("FULLY_CONNECTED", weighted.gemm),
    "MatMul": ReaderRow("FULLY_CONNECTED", matmul.matmul),
    "Resize": ReaderRow("RESAMPLE", resizing.resize),
    **dict.fromkeys(
        ("AveragePool", "GlobalAveragePool"), ReaderRow("AVERAGE_POOL_2D", pooling.pool)
    ),
    **dict.fromkeys(("GlobalMaxPool", "MaxPool"), ReaderRow("MAX_POOL_2D", pooling.pool)),
    # Along whole axes.
    "ArgMax": ReaderRow("ARG_MAX", reductions.make_arg_min_max_reader("ARG_MAX")),
    "ArgMin": ReaderRow("ARG_MIN", reductions.make_arg_min_max_reader("ARG_MIN")),
    "LogSoftmax": ReaderRow("LOG_SOFTMAX", reductions.log_softmax),
    "LpNormalization": ReaderRow("L2_NORMALIZATION", reductions.lp_normalization),
    "ReduceMax": _reduction_entry("REDUCE_MAX"),
    "ReduceMean": _reduction_entry("MEAN"),
    "ReduceMin": _reduction_entry("REDUCE_MIN"),
    "ReduceProd": _reduction_entry("REDUCE_PROD"),
    "ReduceSum": _reduction_entry("SUM"),
    "Softmax": ReaderRow("SOFTMAX", reductions.softmax),
    # Conversions. A Cast to the type that it has already needs no kernel.
    **dict.fromkeys(("Cast", "CastLike"), ReaderRow("RESHAPE", elementwise.cast)),
    "DequantizeLinear": ReaderRow("DEQUANTIZE", quantisation.dequantize),
    # It becomes part of the products after it, in a form that only our C kernels compute.
    "DynamicQuantizeLinear": ReaderRow("", dynamic.dynamic_quantize),
    "QuantizeLinear": ReaderRow("QUANTIZE", quantisation.quantize),
    # Moving and choosing elements.
    "Concat": ReaderRow("CONCATENATION", data_movement.concat),
    "Gather": ReaderRow("SLICE", indexing.gather),
    "GatherND": ReaderRow("GATHER", indexing.gather_nd),
    "Pad": ReaderRow("PAD", data_movement.pad),
    "ScatterND": ReaderRow("SCATTER", indexing.scatter),
    "Slice": ReaderRow("SLICE", data_movement.slice_),
    "Split": ReaderRow("SLICE", data_movement.split),
    "Transpose": ReaderRow("TRANSPOSE", data_movement.transpose),
    **dict.fromkeys(
        ("DepthToSpace", "SpaceToDepth"), ReaderRow("TRANSPOSE", data_movement.read_depth_space)
    ),
    **dict.fromkeys(("Dropout", "Identity"), ReaderRow("RESHAPE", data_movement.identity)),
    **dict.fromkeys(("Expand", "Tile"), ReaderRow("TILE", data_movement.tile_or_expand)),
    **dict.fromkeys(
        ("Flatten", "Reshape", "Squeeze", "Unsqueeze"), ReaderRow("RESHAPE", data_movement.reshape)
    ),
    **dict.fromkeys(
        ("GatherElements", "ReverseSequence"), ReaderRow("GATHER", indexing.read_selection)
    ),
    # Whole algorithms.
    "DFT": ReaderRow("FOURIER", fourier.dft),
    "NonMaxSuppression": ReaderRow("SUPPRESSION", selection.non_max_suppression),
    "STFT": ReaderRow("FOURIER", fourier.stft),
    "TopK": ReaderRow("TOP_K", selection.top_k),
    **dict.fromkeys(("GRU", "LSTM"), ReaderRow("RECURRENT", recurrent.recurrent)),
    **dict.fromkeys(
        ("ai.onnx.ml.SVMClassifier", "ai.onnx.ml.SVMRegressor"), ReaderRow("SVM", classical.svm)
    ),
    **{
        f"ai.onnx.ml.{name}": ReaderRow("TREES", classical.read_tree_ensemble)
        for name in TREE_OPERATORS
    },
}
FOLDED_OPERATORS = ("Constant", "ConstantOfShape", "Shape")
"""Operators that are always computed at compile time, since all shapes are known."""
FUNCTIONS_MISSING_IN_TFLITE = (
    "Acos",
    "Acosh",
    "Asin",
    "Asinh",
    "Atan",
    "Atanh",
    "Cosh",
    "Sinh",
    "Tan",
)
"""Functions that are read only for our compiler: TFLite has nothing to express them with."""
