"""Operators that TFLite has no counterpart for give onnxruntime's numbers."""

from pathlib import Path

import numpy as np
import onnx
import pytest

from tests.integration.workers.compilers.tvm.node_cases import collect
from tests.support.quantisation_errors import signal_to_noise_db
from tests.support.samples.files import npz
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.results.quantisation import Activations
from tinymlaas.workers.build.models.quantised_model import QuantisationRequest, quantise

# The result's type and the nodes, from x of 2×3×4, a float s, and k of 2×1×1 with numbers -2 to 1.
CASES = {
    "gather": ("float[2,1,1]", "y = GatherElements<axis=1>(x, k)"),
    "scatter": (
        "float[2,3,4]",
        "u = ReduceMean(x, one) at = Expand(k, four) y = ScatterElements<axis=1>(x, at, u)",
    ),
    "scatter rows": (
        "float[2,3,4]",
        "at = Transpose(k) u = ReduceMean<keepdims=0>(x, both) v = Expand(u, row)"
        "y = ScatterND(x, at, v)",
    ),
    "cache": (
        "float[2,3,4]",
        "u = ReduceMean(x, one) n = Mod(k, two) at = Reshape(n, two) y = TensorScatter(x, u, at)",
    ),
    "window": (
        "float[2,3,2]",
        "n = Mod(k, two) m = ReduceMin<keepdims=0>(n, both) e = Add(m, two)"
        "w = Slice(x, m, e, two) y = Reshape(w, narrow)",
    ),
    "padded with a number": ("float[2,5,4]", "y = Pad(x, pads, s, one)"),
    "computed bias": ("float[2,2,1]", "b = ReduceMax<keepdims=0>(x, last) y = Conv(x, x, b)"),
    "sums": ("float[2,3,2]", "y = LpPool<p=1, kernel_shape=[2], strides=[2]>(x)"),
    "unit length": ("float[2,3,4]", "y = LpNormalization(x)"),
    "aligned": (
        "float[2,3,6]",
        'y = Resize<mode="linear", coordinate_transformation_mode="align_corners">(x, , scales)',
    ),
}
CONSTANTS = """int64[1] one = {1}, int64[1] two = {2}, int64[1] four = {4}, int64[2] both = {0, 1},
    int64[2] last = {1, 2}, int64[2] pads = {1, 1}, int64[3] row = {1, 1, 4},
    int64[3] narrow = {2, 3, 2}, float[3] scales = {1, 1, 1.6}"""


def report_of(result, nodes, activations=Activations.INT8):
    model = onnx.parser.parse_model(
        f"""<ir_version: 10, opset_import: ["": 24]>
        g (float[2,3,4] x, float s, int64[2,1,1] k) => ({result} y) <{CONSTANTS}> {{ {nodes} }}"""
    )
    random = np.random.default_rng(0)
    x, s = random.normal(size=(8, 2, 3, 4)), random.normal(size=8)
    samples = npz(x=x, s=s, k=random.integers(-2, 2, (8, 2, 1, 1)))
    request = QuantisationRequest(model.SerializeToString(), "m", samples, "c.npz", activations)
    return quantise(request, Path()).report


@pytest.mark.parametrize("activations", list(Activations))
@pytest.mark.parametrize("case", CASES)
def test_rare_operators_quantise_with_computed_indices_and_values(case, activations):
    assert report_of(*CASES[case], activations).errors[0].sqnr_db > 30


def test_gather_is_refused_if_the_samples_give_it_a_negative_index():
    """TFLite's GATHER does not count from the end, so it would read another row."""
    with pytest.raises(UnsupportedModel, match="gather index out of bounds"):
        report_of("float[2,2,1,1,4]", "y = Gather<axis=1>(x, k)")


def test_class_index_output_uses_a_type_supported_on_microcontrollers():
    report = report_of("int64[2,3,1]", "y = ArgMax<axis=2>(x)")
    assert report.outputs[0].dtype == "int32"
    assert not report.warnings


@pytest.mark.slow
def test_onnx_grid_sample_and_deform_conv_cases_quantise_with_constants():
    cases = [each for each in collect() if each.operators in (("GridSample",), ("DeformConv",))]
    assert len(cases) > 20
    for case in cases:
        model = onnx.load_from_string(case.model)
        x, *others = model.graph.input
        for value, given in zip(others, case.inputs[1:], strict=True):
            model.graph.initializer.append(onnx.numpy_helper.from_array(given, value.name))
        samples = npz(**{x.name: case.inputs[0][None]})
        report = quantise(
            QuantisationRequest(model.SerializeToString(), "m", samples, "c.npz"), Path()
        ).report
        assert signal_to_noise_db(report.errors[0]) > 30, case.name
