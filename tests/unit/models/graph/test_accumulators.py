"""No input overflows a 32-bit sum of an ONNX model or of our quantiser; TFLite gets a warning."""

from __future__ import annotations

from importlib import import_module
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
import onnx
import pytest

from tests.fuzz.graphs.cases import RIGHT, WRONG, Case, verdict
from tests.fuzz.graphs.extreme_sums import KINDS, draw_graph, draw_network
from tests.support.compiler.onnx_networks import Net, quantised, run_quantize_static
from tests.support.compiler.operators.options import FullyConnectedOptions
from tests.support.compiler.operators.running import Oracle
from tests.support.compiler.operators.schema import Model, T
from tests.support.compiler.operators.well_formed import lstm, svdf
from tests.support.compiler.stream.running import Module
from tinymlaas.contract.codes import Code
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.data.samples import encode_npz
from tinymlaas.models.graph import Affine, Graph, Tensor, constant, from_tflite, to_tflite
from tinymlaas.models.graph.accumulators import Sums, find_overflows
from tinymlaas.models.graph.from_onnx.reading import OnnxModel, translate
from tinymlaas.models.graph.operators import WEIGHTED
from tinymlaas.models.onnx.ort import ort
from tinymlaas.models.quantising import quantised as to_steps
from tinymlaas.models.quantising import to_real_values
from tinymlaas.models.reference import open_reference
from tinymlaas.workers.build.inspection.sum_overflows import inspect_with_sums
from tinymlaas.workers.build.models.quantised_model import QuantisationRequest, quantise


def run_onnx(model: bytes, samples) -> np.ndarray:
    session = ort.InferenceSession(model)
    return np.array([session.run(None, {"x": x})[0] for x in samples])


def layer_types(graph: Graph) -> set[str]:
    return {each.outputs[0].dtype.name for each in graph.operators if each.name in WEIGHTED}


def test_bounds_and_the_stated_error_hold_for_every_corner_of_the_inputs():
    rng = np.random.default_rng(0)
    bias = (2**31 - rng.integers(1, 60_000, 200)) * rng.choice([-1, 1], 200)
    factors = (rng.integers(1, 200, 200) + 0.5) / np.abs(bias)  # between two results
    sums = Sums(rng.integers(-127, 128, (200, 6)), bias, factors, (-100, 155))
    corners = np.array([*product(sums.span, repeat=6)])
    exact = corners @ sums.rows.T + bias
    assert (sums.bounds() == [exact.min(axis=0), exact.max(axis=0)]).all()
    assert (sums.overflows() == (exact != exact.astype("i4")).any(axis=0)).all()
    fitted, error = sums.fit(Affine.of(1.0))
    small = corners @ fitted.rows.T + fitted.bias
    assert np.abs(small).max() < 2**30
    assert 0 < fitted.rows.any(axis=1).sum() < 200  # some are folded, and some rescaled
    moved = (small * fitted.factors).clip(-128, 127) - (exact * factors).clip(-128, 127)
    assert np.abs(moved).max() <= error + 1e-9 < 0.001


@pytest.mark.parametrize("kind", KINDS)
def test_nearly_dead_channels_stay_int8_and_right_at_the_ends_of_their_sums(kind, monkeypatch):
    graph = draw_graph(np.random.default_rng(0), kind)
    model = OnnxModel(graph.file())
    assert find_overflows(model.read(bound_sums=False))
    converted = translate(graph.file(), quantising=False)
    for read in (model.read(), model.read(updatable=True), converted):
        assert (layer_types(read), find_overflows(read)) == ({"int8"}, [])
    assert verdict(Case(graph)).kind == RIGHT
    monkeypatch.setattr(Sums, "overflows", lambda _: np.array([False]))
    assert verdict(Case(graph)).kind == WRONG


def restate(file: bytes, form: str) -> bytes:
    """Return the same ONNX model in another `form`."""
    model = onnx.load_from_string(file)
    graph, make = model.graph, onnx.helper
    nodes = list(graph.node)
    if form == "opset 11":
        next(each for each in model.opset_import if not each.domain).version = 11
    elif form == "constant nodes":
        nodes[:0] = [make.make_node("Constant", [], [x.name], value=x) for x in graph.initializer]
        del graph.initializer[:]
    elif form == "subgraph":
        nodes[-1].output[0] = "inner"
        result = make.make_value_info("inner", graph.output[0].type)
        branch = make.make_graph(nodes, "branch", [], [result])
        graph.initializer.append(onnx.numpy_helper.from_array(np.array(True), "always"))
        ends = ["always"], [graph.output[0].name]
        nodes = [make.make_node("If", *ends, then_branch=branch, else_branch=branch)]
    graph.CopyFrom(make.make_graph(nodes, "net", graph.input, graph.output, graph.initializer))
    return model.SerializeToString()


@pytest.mark.parametrize("form", ["plain", "opset 11", "constant nodes", "subgraph"])
@pytest.mark.parametrize("kind", ["pointwise", "dense"])
def test_module_and_reference_of_integer_operators_give_the_float_answers(kind, form, tmp_path):
    model, samples = draw_network(np.random.default_rng(0), kind)
    file = restate(run_quantize_static(model, "QOperator", "QUInt8", calibration=samples), form)
    assert (b"QGemm" if kind == "dense" else b"QLinearConv") in file
    expected = run_onnx(model, samples)
    assert np.abs(run_onnx(file, samples) - expected).max() > 1
    runners = [open_reference(file, ModelFormat.ONNX)]
    if (kind, form) != ("dense", "subgraph"):  # our compiler takes QGemm only in the main graph
        static = inspect_with_sums(file, "model", {}, None).model
        assert find_overflows(OnnxModel(static).read(bound_sums=False))
        runners.append(Module(static, tmp_path))
    for runner in runners:
        assert np.abs([runner.run([x])[0] for x in samples] - expected).max() < 0.2


@pytest.mark.parametrize("computed", [False, True])
def test_a_very_long_product_of_onnx_does_not_overflow(computed, tmp_path):
    n = Net(1, 70_000)
    model = n.model(n("MatMul", "x", n("Transpose", "x") if computed else np.ones((70_000, 2))))
    samples = [np.full((1, 70_000), level, "f4") for level in (0, 1)]
    module = Module(quantised(model, calibration=samples), tmp_path)
    assert module.run(samples[1:])[0] == pytest.approx(70_000, rel=0.01)


def test_our_quantiser_rescales_a_layer_whose_tflite_file_gets_the_warning(tmp_path):
    size = 70_000
    m = Model()
    weights = T((1, size), "int8", 1 / 127, 0, np.full((1, size), 127, "i1"))
    inputs = m.input(T((1, size), "int8", 1 / 255, -128)), m.add(weights), -1
    result = T((1, 1), "int8", size / 255, -128)
    m.outputs.append(m.op("FULLY_CONNECTED", inputs, result, FullyConnectedOptions(0)))
    (note,) = inspect_with_sums(m.to_bytes(), "model", {}, None).notes
    assert note == Code.SUMS_OVERFLOW(layers="operator 0, FULLY_CONNECTED")
    loudest = [np.full((1, size), 127, "i1")]
    wrapped = Oracle(m.to_bytes()).run(loudest, 1)[0]
    assert Module(m.to_bytes(), tmp_path / "file").run(loudest)[0] == wrapped == -128

    n = Net(1, size)  # the warning's advice
    model = n.model(n("MatMul", "x", np.ones((size, 1))))
    x = np.linspace(0, np.ones(size), 6, dtype="f4")
    made = quantise(
        QuantisationRequest(model, "model", encode_npz(x), "x", precisions=()), tmp_path
    )
    assert not inspect_with_sums(made.model, "model", {}, None).notes
    (steps,) = Module(made.model, tmp_path).run([to_steps(x[-1:], made.report.inputs[0])])
    assert to_real_values(steps, made.report.outputs[0]) == pytest.approx(size, rel=0.01)


@pytest.mark.parametrize(("model", "bias"), [(lstm(2.0**-11), 14), (svdf((4, 4), (4, 2)), 3)])
def test_the_bias_of_a_recurrent_layer_counts(model, bias):
    graph = from_tflite.read(model.to_bytes())
    assert not find_overflows(graph)
    graph.operators[0].inputs[bias].data[1] = 2**31 - 100
    assert find_overflows(graph)


@pytest.mark.parametrize(
    ("name", "dtype", "scale", "longest"),
    [
        ("MEAN", "i2", 1, 2**16),
        ("AVERAGE_POOL_2D", "i2", 1, 2**16),
        ("SUM", "i1", 0.3, 2**22),  # shifted left by two bits
        ("BATCH_MATMUL", "i1", 9, 2**17 - 1),
    ],
)
def test_sums_without_weights_overflow_from_a_certain_length(name, dtype, scale, longest):
    for count in (longest, longest + 1):
        graph = Graph([x := Tensor((1, 1, count, 1), np.dtype(dtype), affine=Affine.of(1))])
        y = graph.add(name, x, x, shape=(1,), adj_x=True, filter_height=1, filter_width=count)
        y.affine = Affine.of(scale)
        assert bool(find_overflows(graph)) == (count > longest)


def make_dynamic_sum(size: int, form: str) -> bytes:
    """Return a dynamic-range model that adds up its inputs, with weights of 127."""
    if form == "tflite":
        graph = Graph([Tensor((1, size))])
        weights = constant(np.full((1, size), 127), "i1")
        weights.affine = Affine.of(1 / 127)
        options = {"shape": (1, 1), "asymmetric_quantize_inputs": True}
        graph.outputs = [graph.add("FULLY_CONNECTED", *graph.inputs, weights, **options)]
        return to_tflite.write(graph)
    quantize_dynamic = import_module(".quantization", ort.__name__).quantize_dynamic

    n = Net(1, size)
    with TemporaryDirectory() as folder:
        path = Path(folder, "model.onnx")
        path.write_bytes(n.model(n("MatMul", "x", np.ones((size, 1)))))
        quantize_dynamic(path, path)
        return path.read_bytes()


@pytest.mark.parametrize("form", ["tflite", "onnx"])
@pytest.mark.parametrize(("size", "overflows"), [(66_311, False), (66_312, True)])
def test_dynamic_range_layer_gets_a_warning_from_the_length_that_overflows(
    form, size, overflows, tmp_path
):
    found = inspect_with_sums(make_dynamic_sum(size, form), "model", {}, None)
    (total,) = Module(found.model, tmp_path).run([np.ones((1, size), "f4")])
    assert (total.item() != pytest.approx(size, rel=1e-3)) == overflows
    assert any(map(Code.DYNAMIC_SUMS_OVERFLOW.matches, found.notes)) == overflows
