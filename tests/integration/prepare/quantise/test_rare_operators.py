"""Operators that TFLite has no counterpart for give onnxruntime's numbers."""

from pathlib import Path

import numpy as np
import onnx
import pytest
from onnx.reference import ReferenceEvaluator

from tests.integration.workers.compilers.tvm.node_cases import collect
from tests.support.quantisation_errors import signal_to_noise_db
from tests.support.samples.files import npz
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.results.quantisation import Activations
from tinymlaas.models.graph.from_onnx.reading import translate
from tinymlaas.models.reference import open_reference
from tinymlaas.prepare.quantise.deviation import with_real_values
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
    int64[3] narrow = {2, 3, 2}, float[3] scales = {1, 1, 1.6}, int64[1] minus_one = {-1}"""


def model_of(result, nodes):
    return onnx.parser.parse_model(
        f"""<ir_version: 10, opset_import: ["": 24]>
        g (float[2,3,4] x, float s, int64[2,1,1] k) => ({result} y) <{CONSTANTS}> {{ {nodes} }}"""
    ).SerializeToString()


def quantise_on_samples(model, activations=Activations.INT8, indices=(-2, 2)):
    random = np.random.default_rng(0)
    x, s = random.normal(size=(8, 2, 3, 4)), random.normal(size=8)
    samples = npz(x=x, s=s, k=random.integers(*indices, (8, 2, 1, 1)))
    return quantise(QuantisationRequest(model, "m", samples, "c.npz", activations), Path())


def report_of(result, nodes, activations=Activations.INT8):
    return quantise_on_samples(model_of(result, nodes), activations).report


@pytest.mark.parametrize("activations", list(Activations))
@pytest.mark.parametrize("case", CASES)
def test_rare_operators_quantise_with_computed_indices_and_values(case, activations):
    assert report_of(*CASES[case], activations).errors[0].sqnr_db > 30


def test_gather_is_refused_if_the_samples_give_it_a_negative_index():
    """TFLite's GATHER does not count from the end, so it would read another row."""
    with pytest.raises(UnsupportedModel, match="gather index out of bounds"):
        report_of("float[2,2,1,1,4]", "y = Gather<axis=1>(x, k)")


@pytest.mark.parametrize(
    ("result", "nodes"),
    [
        ("float[2,2,1,1,4]", "at = Sub(k, one) y = Gather<axis=1>(x, at)"),
        ("float[2,1,3,4]", "at = Add(k, minus_one) y = GatherND(x, at)"),
        (
            "float[2,2,1,1,4]",
            "n = Cast<to=6>(k) m = Cast<to=6>(one) at = Sub(n, m) y = Gather<axis=1>(x, at)",
        ),
    ],
    ids=["Gather", "GatherND", "int32"],
)
def test_a_computed_index_counts_from_the_end_although_no_sample_shows_that(result, nodes):
    model = model_of(result, nodes)
    quantised = quantise_on_samples(model, indices=(1, 3))
    x = np.linspace(-1, 1, 24, dtype="f4").reshape(2, 3, 4)
    inputs = {"x": x, "s": np.zeros((), "f4"), "k": np.array([0, 1]).reshape(2, 1, 1)}
    (expected,) = ReferenceEvaluator(model).run(None, inputs)
    reference = open_reference(quantised.model, ModelFormat.TFLITE)
    run = with_real_values(reference.run, quantised.report.inputs, quantised.report.outputs)
    (output,) = run([inputs[spec.name] for spec in quantised.report.inputs])
    np.testing.assert_allclose(output.reshape(expected.shape), expected, atol=0.03)


@pytest.mark.parametrize(
    "nodes",
    [
        "y = Gather<axis=1>(x, k)",
        "at = Cast<to=6>(k) y = Gather<axis=1>(x, at)",
        "n = Sub(k, one) at = Mod(n, two) y = Gather<axis=1>(x, at)",
        "m = ReduceMax(x, last) v, at = TopK<axis=0>(m, two) y = Gather<axis=1>(x, at)",
    ],
)
def test_an_index_that_the_model_cannot_make_negative_costs_no_layers(nodes):
    graph = translate(model_of("float[2,2,1,1,4]", nodes))
    assert "MINIMUM" not in [operator.name for operator in graph.operators]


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
