"""The table of ONNX decompositions, and which of them our compiler and the quantiser apply.

TVM's selection is in `workers.compilers.tvm.onnx_rewrites`.

A *decomposition* replaces an ONNX node by simpler ONNX nodes. A *reader* then translates a node
into operators of our own graph.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.graph.expand_windows import match_resize
from tinymlaas.models.graph.from_onnx.decompositions import (
    control_flow,
    counted_loops,
    elementwise,
    fourier,
    given_indices,
    indexing,
    normalisation,
    products,
    qlinear,
    quantised,
    recurrent,
    reductions,
    resize,
    sampling,
    trees,
    windows,
)
from tinymlaas.models.graph.from_onnx.decompositions.onnx_definitions import (
    attention,
    expand_by_definition,
)
from tinymlaas.models.graph.from_onnx.decompositions.reductions import make_reduction_rewrite
from tinymlaas.models.onnx import suppression
from tinymlaas.models.onnx.graph_walk import Rewrite, Rewriter
from tinymlaas.models.onnx.node_fields import Node, attributes, input_at, operator_name

QLINEAR = tuple(qlinear.REWRITES)
TREES = tuple(trees.REWRITES)
# These are replaced by the function with which ONNX itself defines them.
_FUNCTION_OPERATORS = ("CenterCropPad", "RMSNormalization", "RotaryEmbedding", "Swish")

DECOMPOSITIONS: dict[str, Rewrite] = {
    **qlinear.REWRITES,
    **trees.REWRITES,
    **dict.fromkeys(_FUNCTION_OPERATORS, expand_by_definition),
    **dict.fromkeys(("Abs", "Neg"), elementwise.negate_integers),
    **dict.fromkeys(("GlobalAveragePool", "GlobalMaxPool"), reductions.global_pool),
    **dict.fromkeys(("GlobalLpPool", "LpPool"), windows.lp_pool),
    **dict.fromkeys(
        ("GroupNormalization", "InstanceNormalization"), normalisation.group_normalization
    ),
    **dict.fromkeys(("GRU", "LSTM", "RNN"), recurrent.unroll),
    **dict.fromkeys(("ScatterElements", "ScatterND"), given_indices.scatter),
    "AffineGrid": products.affine_grid,
    "Attention": attention,
    "AveragePool": windows.average_pool,
    "BatchNormalization": normalisation.batch_normalization,
    "ai.onnx.ml.Binarizer": elementwise.binarizer,
    "Clip": elementwise.clip,
    "Col2Im": windows.col2im,
    "Compress": indexing.compress,
    "Conv": windows.convolution,
    "ConvTranspose": windows.transposed_convolution,
    "CumSum": indexing.cumsum,
    "DeformConv": sampling.deform_conv,
    "DequantizeLinear": quantised.dequantize_linear,
    "DFT": fourier.dft,
    "Dropout": elementwise.dropout,
    "DynamicQuantizeLinear": quantised.dynamic_quantize_linear,
    "Einsum": products.einsum,
    "GatherElements": given_indices.gather_elements,
    "Gemm": products.gemm,
    "GridSample": sampling.grid_sample,
    "Hardmax": indexing.hardmax,
    "If": control_flow.if_,
    "IsInf": elementwise.isinf,
    "LayerNormalization": normalisation.layer_normalization,
    "LogSoftmax": reductions.log_softmax,
    "Loop": control_flow.loop,
    "LpNormalization": normalisation.lp_normalization,
    "LRN": windows.lrn,
    "MaxPool": windows.max_pool,
    "MaxUnpool": given_indices.max_unpool,
    "Mean": elementwise.mean,
    "MeanVarianceNormalization": normalisation.mean_variance_normalization,
    "OneHot": indexing.one_hot,
    "OptionalGetElement": elementwise.optional_element,
    "Pad": indexing.pad,
    "QuantizeLinear": quantised.quantize_linear,
    "ReduceL1": make_reduction_rewrite("Abs"),
    "ReduceL2": make_reduction_rewrite("Mul", "Sqrt"),
    "ReduceLogSum": make_reduction_rewrite("Identity", "Log"),
    "ReduceLogSumExp": reductions.log_sum_exp,
    "ReduceProd": reductions.product,
    "ReduceSumSquare": make_reduction_rewrite("Mul"),
    "Resize": resize.resize,
    "Scan": control_flow.scan,
    "Sign": elementwise.sign,
    "Slice": given_indices.dynamic_slice_as_gather,
    "STFT": fourier.stft,
    "TensorScatter": given_indices.tensor_scatter,
    "Trilu": indexing.trilu,
}
"""The one rule for each operator that can be written in simpler ones."""

_Condition = Callable[[Node, Rewriter], bool]


def _only_if(*conditions: _Condition) -> Rewrite:
    """Return a rewrite that decomposes the nodes for which all `conditions` hold."""

    def rewrite(node: Node, rewriter: Rewriter) -> None:
        if all(condition(node, rewriter) for condition in conditions):
            DECOMPOSITIONS[operator_name(node)](node, rewriter)

    return rewrite


def _first_of(first: Rewrite, second: Rewrite) -> Rewrite:
    """Return a rewrite that tries `first`, and applies `second` if that left the node unchanged."""

    def rewrite(node: Node, rewriter: Rewriter) -> None:
        if not rewriter.try_rewrite(first, node):
            second(node, rewriter)

    return rewrite


def _is_float(node: Node, rewriter: Rewriter) -> bool:
    return node.input[0] in rewriter.types and rewriter.dtype(node.input[0]) == np.float32


def _is_dense_with_computed_bias(node: Node, rewriter: Rewriter) -> bool:
    weights = node.input[1]
    bias = input_at(node, 2)
    return bool(bias) and rewriter.constant(weights) is not None and rewriter.constant(bias) is None


def _is_short_product(node: Node, rewriter: Rewriter) -> bool:
    """Return whether a ReduceProd has one axis, and few enough factors for a layer each."""
    axes = reductions.reduced_axes(node, rewriter)
    return len(axes) == 1 and rewriter.shape(node.input[0])[axes[0]] <= reductions.MAX_FACTORS


def _is_no_tflite_resize(node: Node, rewriter: Rewriter) -> bool:
    matrices = resize.interpolation_matrices(node, rewriter)
    return matrices is None or match_resize(matrices) is None


_COMPARISONS = dict.fromkeys(("GreaterOrEqual", "LessOrEqual"), elementwise.compare_or_equal)
# Operators that are not decomposed for TFLite: it has an equivalent, or their decomposition could
# not be quantised.
_KEPT_FOR_TFLITE = (
    *("AveragePool", "Clip", "DequantizeLinear", "DynamicQuantizeLinear", "IsInf"),
    *("LogSoftmax", "LpNormalization", "LRN", "QuantizeLinear", "ReduceProd"),
)
TFLITE_DECOMPOSITIONS: dict[str, Rewrite] = {
    **{name: rule for name, rule in DECOMPOSITIONS.items() if name not in _KEPT_FOR_TFLITE},
    **_COMPARISONS,
    "Conv": _only_if(windows.has_computed_bias),
    "ConvTranspose": _first_of(
        _only_if(windows.has_computed_bias), windows.explicit_transposed_pads
    ),
    "MaxPool": windows.explicit_pool_pads,
    "Resize": _first_of(resize.explicit_aligned_sizes, _only_if(_is_no_tflite_resize)),
}
"""The rewrites for the quantiser and for format conversion, which need TFLite's operators."""

# Operators that classical models use, as opposed to neural networks.
_CLASSICAL_OPERATORS = ("ai.onnx.ml.Binarizer", "CumSum", "ReduceL1", "ReduceLogSumExp", "Sign")
KERNEL_DECOMPOSITIONS: dict[str, Rewrite] = {
    **qlinear.REWRITES,
    **_COMPARISONS,
    **dict.fromkeys(_CLASSICAL_OPERATORS, _only_if(_is_float)),
    "ConvTranspose": _first_of(
        windows.explicit_transposed_pads, _only_if(_is_float, windows.is_sparse_without_stride)
    ),
    "GatherElements": DECOMPOSITIONS["GatherElements"],
    "Gemm": _only_if(_is_float, _is_dense_with_computed_bias),
    "LpNormalization": _only_if(_is_float, lambda node, _: attributes(node).get("p") == 1),
    "ReduceProd": _only_if(_is_float, _is_short_product),
    # With three axes, it sums the differences from a set of points, for which there is a kernel.
    "ReduceSumSquare": _only_if(
        _is_float, lambda node, rewriter: len(rewriter.shape(node.input[0])) != 3
    ),
    suppression.SUPPRESSION: suppression.keep_nms_node,
}
"""The rewrites that our compiler always applies, even where TVM could take the node.

Most are for what skl2onnx writes for naive Bayes, mixtures, k-means, AdaBoost and preprocessors.
"""


def for_missing_kernels(
    readable: Collection[str], refused: Collection[tuple[int, str]], failures: dict[int, str]
) -> dict[str, Rewrite]:
    """Return `KERNEL_DECOMPOSITIONS`, and those of all nodes that our compiler cannot take.

    Args:
        readable: The operators that have a reader. All others are decomposed.
        refused: The nodes that were read and then refused. Each is the index of a node of the file
            and an operator, which is that node's own or one that it was decomposed into.
        failures: Receives the reason, by index, for each node that cannot be decomposed. Such a
            node is kept, so that all unsupported nodes can be reported at once.
    """

    def decompose(node: Node, rewriter: Rewriter) -> None:
        name = operator_name(node)
        count = len(rewriter.nodes)
        if name in readable and (rewriter.index, name) not in refused:
            return
        try:
            DECOMPOSITIONS[name](node, rewriter)
        except UnsupportedModel as error:
            failures[rewriter.index] = error.reasons[0].removeprefix(f"{name}: ")
            del rewriter.nodes[count:]
            rewriter.keep_node(node)

    def roll(node: Node, rewriter: Rewriter) -> None:
        if (rewriter.index, "Loop") not in refused:
            with suppress(UnsupportedModel):  # unrolling says what is wrong
                counted_loops.roll_loop(node, rewriter, for_missing_kernels(readable, (), {}))

    preferred = KERNEL_DECOMPOSITIONS | {"Loop": roll}
    return KERNEL_DECOMPOSITIONS | {
        name: _first_of(preferred[name], decompose) if name in preferred else decompose
        for name in DECOMPOSITIONS
    }
