"""ONNX operators that are rewritten for the quantiser keep their values on extreme inputs."""

from __future__ import annotations

import numpy as np
import pytest
from onnx import TensorProto, helper, numpy_helper

from tests.support.graph.from_onnx.exported_models import normalised_between_reshapes
from tinymlaas.contract.results.quantisation import Activations
from tinymlaas.models.graph import float_run
from tinymlaas.models.graph.from_onnx.reading import translate
from tinymlaas.models.reference import OnnxReference
from tinymlaas.prepare.quantise.integer_model import simplify
from tinymlaas.prepare.quantise.scales import quantise_graph


def translated(operator, x, opset=18, axes=None, **attributes):
    """Return the quantiser's graph of one ONNX node that reads `x`."""
    constants = [] if axes is None or opset < 18 else [numpy_helper.from_array(np.array(axes), "a")]
    if axes is not None and opset < 18:
        attributes["axes"] = axes
    node = helper.make_node(operator, ["x", *(c.name for c in constants)], ["y"], **attributes)
    given = helper.make_tensor_value_info("x", TensorProto.FLOAT, x.shape)
    result = helper.make_tensor_value_info("y", TensorProto.FLOAT, None)
    graph = helper.make_graph([node], "g", [given], [result], constants)
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid("", opset)], ir_version=8)
    return simplify(translate(model.SerializeToString()), Activations.INT8)


def run(graph, x):
    ((y,),) = float_run.run_samples(graph, [[x]])
    return y


def run_in_int8(graph, x):
    """Return the real output of `graph` in int8, calibrated on `x`, and the output's step."""
    integers = quantise_graph(graph, float_run.find_ranges(graph, [[x]]), Activations.INT8)
    source, target = integers.inputs[0].affine, integers.outputs[0].affine
    steps = (np.rint(x / source.scale) + source.zero_point).clip(-128, 127).astype(np.int8)
    return target.dequantise(run(integers, steps)), float(target.scale)


@pytest.mark.parametrize("opset", [13, 18])
@pytest.mark.parametrize("keepdims", [0, 1])
@pytest.mark.parametrize("axes", [[1], [-2], None])
def test_log_sum_exp_neither_overflows_nor_underflows(axes, keepdims, opset):
    x = np.array([[1000, 1000, 999], [-1000, -1001, -1000], [0, 1, 2]], np.float32)
    graph = translated("ReduceLogSumExp", x, opset, axes, keepdims=keepdims)
    want = np.logaddexp.reduce(x.astype(float), axis=axes and axes[0], keepdims=bool(keepdims))
    got = run(graph, x)
    assert got.shape == np.shape(want)
    np.testing.assert_allclose(got, want, rtol=1e-6)


def test_log_sum_exp_of_a_fully_masked_row_is_not_nan():
    x = np.array([[-np.inf, -np.inf], [-np.inf, 3]], np.float32)
    masked, other = run(translated("ReduceLogSumExp", x, axes=[1], keepdims=0), x)
    assert masked <= np.finfo(np.float32).min  # LiteRT's ADD clamps infinity to the finite range
    assert other == pytest.approx(3)


def test_log_sum_exp_over_no_axes_returns_its_input():
    x = np.array([[1000, -1000]], np.float32)
    graph = translated("ReduceLogSumExp", x, noop_with_empty_axes=1)
    assert graph.outputs == graph.inputs


def test_log_sum_exp_of_large_numbers_is_accurate_in_int8():
    x = np.array([[100, 100, 98], [20, 20, 20]], np.float32)
    got, step = run_in_int8(translated("ReduceLogSumExp", x, axes=[1], keepdims=0), x)
    np.testing.assert_allclose(got, np.logaddexp.reduce(x, axis=1), atol=2 * step)


def test_sign_keeps_nan():
    x = np.array([[np.nan, -np.inf, -3, 0, 0.25, np.inf]], np.float32)
    np.testing.assert_array_equal(run(translated("Sign", x), x), [[np.nan, -1, -1, 0, 1, 1]])


def test_sign_in_int8_does_not_take_the_coarse_scale_of_its_input():
    x = np.array([[-90, -5, 0, 5, 70]], np.float32)
    got, _ = run_in_int8(translated("Sign", x), x)
    np.testing.assert_allclose(got, [[-1, -1, 0, 1, 1]], atol=0.01)


@pytest.mark.parametrize(
    ("alike", "updatable", "folded"),
    [(True, False, True), (True, True, False), (False, False, False)],
)
def test_batch_normalisation_between_reshapes_is_folded_if_channels_allow(alike, updatable, folded):
    model = normalised_between_reshapes(3, alike=alike)
    graph = simplify(translate(model), Activations.INT8, updatable=updatable)
    assert {"MUL", "ADD"}.isdisjoint(each.name for each in graph.operators) == folded
    x = np.random.default_rng(0).normal(size=(1, 3, 6, 5)).astype("f4")
    np.testing.assert_allclose(run(graph, x), OnnxReference(model).run([x])[0], atol=1e-5)
