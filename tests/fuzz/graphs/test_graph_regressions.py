"""One small graph for each kind of fault that random graphs have shown."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from tests.fuzz.graphs.cases import RIGHT, WARNED, Case, drawn, verdict
from tests.fuzz.graphs.single_graphs import onnx, tflite


def assert_right(n, *outputs: str, **how) -> None:
    n.graph.outputs = list(outputs)
    found = verdict(Case(n.graph, **how))
    assert found.kind == RIGHT, found.why


def test_graph_input_can_be_both_an_output_and_an_operand():
    n = onnx()
    n.graph.open_batch = True
    assert_right(n, x := n.input([1, 4]), n("Relu", x))


def test_pad_with_all_zero_padding_compiles_correctly():
    n = onnx()
    assert_right(n, n("Tanh", n("Pad", n("Relu", n.input([1, 4])), [0] * 4)))


def test_shapes_are_inferred_where_onnx_shape_inference_gives_none():
    n = onnx(21)
    n.graph.open_batch = True
    x = n("GroupNormalization", n.input([1, 4, 3]), *n.weights(2, 4), num_groups=2)
    both = n("And", n("LessOrEqual", x, 0.5), n("GreaterOrEqual", x, -0.5))
    assert_right(n, n("Flatten", n("Where", both, x, 2.0)))


def test_hardmax_before_opset_13_takes_all_later_axes():
    n = onnx(11)
    assert_right(n, n("Hardmax", n.input([2, 3, 2])))


def test_tvm_pooling_supports_same_padding_with_ceil_mode():
    n = onnx(19)
    x, window = n("Abs", n.input([1, 1, 5, 6])), {"kernel_shape": [3, 3], "strides": [2, 2]}
    ceiling = {"ceil_mode": 1, "pads": [0, 1, 0, 1], **window}
    pools = (
        n("MaxPool", x, auto_pad="SAME_LOWER", **window),
        n("AveragePool", x, count_include_pad=1, **ceiling),
        n("LpPool", x, **ceiling),
    )
    assert_right(n, *(n("Neg", each) for each in pools))


@pytest.mark.parametrize("op", ["MaxPool", "AveragePool"])
def test_ceil_mode_leaves_out_a_window_that_begins_in_the_padding(op):
    """As PyTorch exports MaxPool2d(2, padding=1, ceil_mode=True) of an odd size."""
    n = onnx()
    how = {"kernel_shape": [2, 3], "strides": [2, 2], "pads": [1] * 4, "ceil_mode": 1}
    how |= {"count_include_pad": 1} if op == "AveragePool" else {}
    x = n(op, n.input([1, 1, 5, 6]), **how)
    assert n.shape(x) == (1, 1, 3, 4)
    assert_right(n, n("GlobalAveragePool", x))


def test_ceil_mode_leaves_out_a_row_and_keeps_an_overhanging_column():
    n = onnx(13)
    how = {"kernel_shape": [2, 3], "strides": [3, 2], "pads": [1] * 4, "count_include_pad": 1}
    x = n("AveragePool", n.input([1, 2, 2, 4]), ceil_mode=1, **how)
    assert_right(n, n("ReduceMean", x, axes=[2]))


def test_conv_transpose_with_same_padding_and_output_padding():
    n = onnx(18)
    how = {"output_padding": [1, 0], "strides": [2, 2], "auto_pad": "SAME_LOWER"}
    assert_right(n, n("ConvTranspose", n.input([1, 3, 4, 6]), n.weights(3, 2, 2, 3), **how))


def test_float_transpose_conv_applies_activation_and_computes_last_rows():
    n = tflite()
    how = {"table": "TransposeConv", "strideH": 2, "strideW": 2, "fusedActivationFunction": 1}
    x = n.input([1, 2, 3, 2])
    assert_right(
        n,
        n("TRANSPOSE_CONV", [1, 4, 6, 3], n.weights(3, 3, 2, 2), x, n.weights(3), **how),
        n("TRANSPOSE_CONV", [1, 4, 6, 3], n.weights(3, 3, 1, 2), x, **how),
    )


def test_tflite_tensors_without_names():
    n = tflite()
    n.graph.nameless = True
    sine = n("SIN", n.input([1, 4]))
    assert_right(n, n("SQUARED_DIFFERENCE", sine, n("COS", sine)))


def test_batch_matmul_with_a_constant_or_a_smaller_batch():
    n = tflite()
    x = n.input([2, 3, 4])
    right = n("BATCH_MATMUL", x, n.weights(4, 2), table="BatchMatMul")
    assert_right(n, right, n("BATCH_MATMUL", n.weights(3, 2), x, table="BatchMatMul", adjX=True))


def test_tvms_fully_connected_flattens_its_input():
    n = tflite()
    x, weights = n.input([1, 2, 3]), n("SIN", n.input([4, 6]))
    assert_right(n, n("FULLY_CONNECTED", x, weights, "", table="FullyConnected"))


def test_symmetric_mirror_pad():
    n = tflite()
    assert_right(n, n("MIRROR_PAD", n.input([3, 4]), [[2, 0], [1, 3]], table="MirrorPad", mode=1))


def test_l2_normalization_of_tiny_values():
    n = tflite()
    assert_right(n, n("L2_NORMALIZATION", n("SQUARE", n.input([3, 2])), table="L2Norm"))


def test_the_mean_of_int32_is_int32():
    n = onnx()
    assert_right(n, n("ReduceMean", n.indices([3, 4], -9, 9, "i4"), axes=[0]))


def test_reverse_slice_starting_before_the_axis_compiles_correctly():
    n = onnx(19)
    x = n("Slice", n("Sin", n.input([1, 2, 3])), [-2], [-(2**62)], [0], [-1])
    assert_right(n, x, n("LpNormalization", n.input([1, 9]), axis=0, p=1))


def test_gather_nd_on_a_short_axis_compiles_in_opset_11():
    n = onnx(11)
    assert_right(n, n("GatherND", n("Abs", n.input([2, 4])), n.indices([2, 1], 0, 1, "i8")))


def test_pytorch_half_pixel_resize_to_length_one_takes_the_first_element():
    """ONNX's Operators.md, Resize: "length_resized > 1 ? … : 0"."""
    n = onnx(19)
    how = {"mode": "linear", "coordinate_transformation_mode": "pytorch_half_pixel"}
    x = n("Resize", n.input([1, 2, 3, 5]), "", [1.0, 1.0, 0.5, 2.0], **how)
    n.graph.outputs = [x]
    n.graph.arbiter = n.graph.reference()  # ONNX's own code departs from the specification
    assert_right(n, x)


def test_int8_weights_find_the_inputs_offsets_in_a_bias_that_is_a_constant_node():
    case = drawn(-649)  # a Gemm whose inputs' means are hundreds of deviations
    assert case.int8_weights
    assert case.graph.as_nodes
    assert verdict(case).kind in (RIGHT, WARNED)


def test_int8_relu6_may_change_its_scale():
    n = tflite(quantised=True)
    result = n("RELU6", x := n.input([1, 32]))
    assert n.graph.steps[result] != n.graph.steps[x]
    assert_right(n, result, verified=True)


def test_division_by_a_difference_that_is_only_rounding_may_be_finite():
    case = drawn(-2525)  # a flat input minus its mean: 0 in onnxruntime, one last place here
    assert np.isinf(case.graph.values[case.graph.outputs[0]]).any()
    assert verdict(replace(case, simulated=False)).kind == RIGHT
