"""Resize weights against ONNX's reference implementation, one axis at a time."""

import itertools

import numpy as np
import pytest

from tinymlaas.models.graph.resampling import ResizeAxis, SamplingSettings, weight_matrix
from tinymlaas.models.onnx.ort import ort

TRANSFORMATIONS = (
    "half_pixel",
    "half_pixel_symmetric",
    "pytorch_half_pixel",
    "asymmetric",
    "align_corners",
)


def reference(x, scale, **attrs):
    import onnx
    from onnx import helper as h
    from onnx.reference import ReferenceEvaluator

    inputs = [h.make_tensor_value_info("x", onnx.TensorProto.FLOAT, x.shape)]
    outputs = [h.make_tensor_value_info("y", onnx.TensorProto.FLOAT, None)]
    scales = h.make_tensor("s", onnx.TensorProto.FLOAT, [1], [scale])
    node = h.make_node("Resize", ["x", "", "s"], ["y"], **attrs)
    graph = h.make_graph([node], "g", inputs, outputs, [scales])
    model = h.make_model(graph, opset_imports=[h.make_opsetid("", 19)], ir_version=9)
    # On borders the two differ, and modules are held to onnxruntime; `resize` refuses the rest.
    if attrs["mode"] == "nearest" and attrs["coordinate_transformation_mode"] != "align_corners":
        return ort.InferenceSession(model.SerializeToString()).run(None, {"x": x})[0]
    return ReferenceEvaluator(model).run(None, {"x": x})[0]


@pytest.mark.parametrize("transformation", TRANSFORMATIONS)
@pytest.mark.parametrize("mode", ["nearest", "linear", "cubic"])
@pytest.mark.parametrize("scale", [0.4, 0.75, 1.7, 3.0])
def test_resize_weights_match_the_onnx_reference(mode, transformation, scale):
    x = np.random.default_rng(0).normal(size=11).astype(np.float32)
    variants = [{}]
    if mode == "nearest":
        choices = ("round_prefer_floor", "round_prefer_ceil", "floor", "ceil")
        variants = [{"nearest_mode": choice} for choice in choices]
    elif mode == "cubic":
        variants = [{"exclude_outside": 1}, {"cubic_coeff_a": -0.5}, {"antialias": 1}]
    else:
        variants = [{}, {"antialias": 1}]
    for variant in variants:
        attrs = {"mode": mode, "coordinate_transformation_mode": transformation, **variant}
        expected = reference(x, scale, **attrs)
        single = float(np.float32(scale))  # the model holds it so
        matrix = weight_matrix(ResizeAxis(11, len(expected), single), SamplingSettings(**attrs))
        np.testing.assert_allclose(matrix @ x, expected, atol=1e-5, err_msg=str(attrs))


def test_interpolation_keeps_a_constant():
    for mode in ("linear", "cubic"):
        matrix = weight_matrix(ResizeAxis(7, 12, 12 / 7), SamplingSettings(mode=mode))
        np.testing.assert_allclose(matrix.sum(axis=1), 1.0)


def test_unknown_modes_are_named():
    with pytest.raises(ValueError, match="sinc"):
        weight_matrix(ResizeAxis(4, 8, 2.0), SamplingSettings(mode="sinc"))
    with pytest.raises(ValueError, match="polar"):
        weight_matrix(
            ResizeAxis(4, 8, 2.0), SamplingSettings(coordinate_transformation_mode="polar")
        )


@pytest.mark.parametrize("transformation", TRANSFORMATIONS)
@pytest.mark.parametrize("rounding", ["round_prefer_floor", "round_prefer_ceil", "floor", "ceil"])
def test_nearest_resize_breaks_ties_like_onnxruntime(rounding, transformation):
    from onnx import helper as h

    how = {"nearest_mode": rounding, "coordinate_transformation_mode": transformation}
    node = h.make_node("Resize", ["x", "", "", "size"], ["y"], **how)
    x, size, y = map(h.make_tensor_value_info, ("x", "size", "y"), (1, 7, 1), (["n"], [1], ["m"]))
    graph = h.make_graph([node], "g", [x, size], [y])
    model = h.make_model(graph, opset_imports=[h.make_opsetid("", 19)], ir_version=9)
    session = ort.InferenceSession(model.SerializeToString())
    for before, after in itertools.permutations(range(1, 24), 2):
        (taken,) = session.run(
            None, {"x": np.arange(before, dtype="f4"), "size": np.int64([after])}
        )
        ours = weight_matrix(
            ResizeAxis(before, after, after / before), SamplingSettings(**how)
        ).argmax(axis=1)
        assert ours.tolist() == taken.tolist(), (before, after)
