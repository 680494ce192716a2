"""Forms that TensorFlow's converter writes, compiled to C and compared with NumPy or TFLM."""

from __future__ import annotations

import flatbuffers
import numpy as np
import pytest
from ai_edge_litert import schema_py_generated as schema

from tests.support.compiler.operators.running import assert_equal, compiled
from tests.support.models.builders import INT32
from tests.support.models.tflite.writer import TfliteBuilder
from tests.unit.compiler.operators.indexing_cases import Case, tflm
from tinymlaas.compiler.layers.indexing import GatherLayer
from tinymlaas.compiler.pipeline import to_program
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.errors import InvalidModel, UnsupportedModel
from tinymlaas.models.graph import Affine, Graph, Tensor, constant, from_tflite, indices, to_tflite
from tinymlaas.models.graph.operators import FUSED
from tinymlaas.models.graph.spectra import replace_complex_operators
from tinymlaas.models.reference import IntegerReference
from tinymlaas.models.summary import inspect

COMPLEX = schema.TensorType.COMPLEX64


def normal(*shape):
    return np.random.default_rng(shape).normal(size=shape).astype("f4")


def add_transform(build, x, lengths):
    """Add an RFFT2D of `x`; return its spectrum, and then the magnitude and both parts."""
    shape = (*build.tensors[x].shape[:-2], lengths[0], lengths[1] // 2 + 1)
    spectrum = build.tensor("spectrum", shape, COMPLEX)
    sizes = build.tensor("lengths", (2,), INT32, np.array(lengths, "i4"))
    build.operator("RFFT2D", [x, sizes], [spectrum])
    parts = []
    for name in ("COMPLEX_ABS", "REAL", "IMAG"):
        parts.append(build.tensor(name, shape))
        build.operator(name, [spectrum], parts[-1:])
    return spectrum, parts


def assert_spectrum(data, x, expected, folder):
    outputs = compiled(inspect(data, "model").model, folder).run([x])
    for got, part in zip(outputs, (abs(expected), expected.real, expected.imag), strict=True):
        np.testing.assert_allclose(got.ravel(), part.ravel(), atol=2e-5)


@pytest.mark.parametrize(
    ("shape", "lengths"), [((3, 1, 16), (1, 16)), ((2, 3, 20), (4, 16)), ((6, 5), (4, 8))]
)
def test_rfft2d_cuts_or_pads_both_axes_as_numpy_does(shape, lengths, tmp_path):
    build, x = TfliteBuilder(), normal(*shape)
    _, parts = add_transform(build, build.tensor("x", shape), lengths)
    assert_spectrum(build.bytes([0], parts), x, np.fft.rfft2(x, lengths), tmp_path)


@pytest.mark.parametrize(
    ("starts", "padding", "fused"),
    [((0, 2, 4), (0, 4), True), ((0, 2, 5), (0, 4), False), ((0, 2, 4), (2, 2), False)],
)
def test_only_regular_frames_are_read_directly_from_the_signal(starts, padding, fused, tmp_path):
    build, x, window = TfliteBuilder(), normal(2, 9, 4), normal(12)
    blocks = np.add.outer(starts, range(3)).astype("i4")
    pads = np.array([(0, 0), (0, 0), (0, 0), padding], "i4")
    y = build.tensor("x", x.shape)
    for name, operand, shape, options in (
        ("GATHER", blocks, (2, 3, 3, 4), {"options": "GatherOptions", "axis": 1}),
        ("RESHAPE", np.array([2, 3, 1, 12], "i4"), (2, 3, 1, 12), {}),
        ("MUL", window, (2, 3, 1, 12), {"options": "MulOptions"}),
        ("PAD", pads, (2, 3, 1, 16), {}),
    ):
        dtype = getattr(schema.TensorType, operand.dtype.name.upper())
        inputs = [y, build.tensor(f"operand of {name}", operand.shape, dtype, operand)]
        y = build.tensor(name, shape)
        build.operator(name, inputs, [y], **options)
    data = build.bytes([0], add_transform(build, y, (1, 16))[1])
    frames = np.pad(x[:, blocks].reshape(2, 3, 1, 12) * window, pads)
    assert_spectrum(data, x, np.fft.rfft(frames), tmp_path)
    steps = to_program(from_tflite.read(data), parse({})).steps
    assert any(isinstance(step.layer, GatherLayer) for step in steps) != fused


@pytest.mark.parametrize(("count", "fused"), [(4, True), (1 << 13, False)])
def test_frames_are_recognised_only_up_to_a_limit(count, fused):
    graph = Graph([Tensor((count + 1023,))])
    starts, offsets = indices(np.arange(count)[:, None, None]), indices(np.arange(1024))
    positions = graph.add("ADD", starts, offsets, shape=(count, 1, 1024))
    frames = graph.add("GATHER", *graph.inputs, positions, shape=positions.shape, axis=0)
    graph.add("RFFT2D", frames, indices([1, 1024]), shape=(count, 1, 513))
    fourier = replace_complex_operators(graph).operators[-1]
    assert fourier.inputs == (graph.inputs if fused else [frames])


def test_complex_outputs_and_arithmetic_are_refused_with_advice():
    build = TfliteBuilder()
    spectrum, parts = add_transform(build, build.tensor("x", (1, 8)), (1, 8))
    with pytest.raises(UnsupportedModel, match=r"output 'spectrum' is complex64: apply tf\.abs"):
        inspect(build.bytes([0], [spectrum]), "model")
    build.operator("MUL", [spectrum] * 2, [build.tensor("square", (1, 5), COMPLEX)], "MulOptions")
    with pytest.raises(UnsupportedModel, match=r"operator 4 \(MUL\) .* apply tf\.abs"):
        inspect(build.bytes([0], parts), "model")


def test_operators_of_masks_equal_litert(tmp_path):
    case = Case()
    mask = case.input((3, 4, 2), bool)
    for name in ("REDUCE_ANY", "REDUCE_ALL"):
        case.op(name, mask, indices([-1]), shape=(3, 4))
        case.op(name, mask, indices([0]), shape=(1, 4, 2), keep_dims=True)
    case.op("ZEROS_LIKE", case.input((2, 3), "f4"))
    case.check(tmp_path)


def test_float_dense_layer_takes_computed_weights_and_biases(tmp_path):
    x, weights, bias = normal(2, 3, 7), normal(5, 7), normal(5)
    graph = Graph([Tensor(each.shape) for each in (x, weights, bias)])
    graph.outputs = [
        graph.add(
            "FULLY_CONNECTED", *graph.inputs[:count], shape=(6, 5), fused_activation_function=relu
        )
        for count, relu in ((2, 0), (2, 1), (3, 1))
    ]
    product = x.reshape(6, 7) @ weights.T
    got = compiled(to_tflite.write(graph), tmp_path).run([x, weights, bias])
    np.testing.assert_allclose(got, [product, product.clip(0), (product + bias).clip(0)], atol=1e-5)


def assert_bit_exact(case, folder):
    data, rng = to_tflite.write(case.graph), np.random.default_rng(0)
    module, reference = compiled(data, folder), tflm(data, len(case.graph.outputs))
    for _ in range(20):
        pairs = zip(case.graph.inputs, case.limits, strict=True)
        inputs = [rng.integers(*ends, x.shape).astype(x.dtype) for x, ends in pairs]
        assert_equal(module.run(inputs), reference(inputs))
        assert_equal(IntegerReference(data).run(inputs), reference(inputs))


def test_int8_dense_layer_with_computed_weights_equals_tflm(tmp_path):
    case = Case()
    x = case.input((3, 7), "i1", Affine.of(0.02, 5))
    weights = case.input((5, 7), "i1", Affine.of(0.013, -9))
    case.op("FULLY_CONNECTED", x, weights, shape=(3, 5), affine=Affine.of(0.09, 3))
    bias = indices([-9000, -70, 0, 333, 20_000])
    bias.affine = Affine.of(0.02 * 0.013)
    for operands, activation in (([bias], 0), ([], 1), ([bias], 3)):
        result = {"shape": (3, 5), "affine": Affine.of(0.09, 3), FUSED: activation}
        case.op("FULLY_CONNECTED", x, weights, *operands, **result)
    assert_bit_exact(case, tmp_path)


@pytest.mark.parametrize("dtype", ["i1", "i2"])
def test_zeros_of_scale_0_give_the_results_of_tflm(dtype, tmp_path):
    case, zeros = Case(), constant(np.zeros((1, 16)), dtype)
    zeros.affine = Affine.of(0)
    x = case.input((1, 16), dtype, Affine.of(3e-5))
    product = case.op("MUL", x, zeros, affine=Affine.of(3.6e-43))
    case.op("ADD", product, x, affine=Affine.of(4e-5))
    assert_bit_exact(case, tmp_path)


def test_file_that_was_packed_again_without_its_identifier_is_recognised(tmp_path):
    graph = Graph([Tensor((1, 2))])
    graph.outputs = [graph.add("NEG", *graph.inputs)]
    original = to_tflite.write(graph, description="MLIR Converted.")
    builder = flatbuffers.Builder()
    builder.Finish(schema.ModelT.InitFromPackedBuf(original).Pack(builder))
    with pytest.raises(InvalidModel, match="give the file that TensorFlow's converter wrote"):
        inspect(bytes(builder.Output()), "packed.tflite")
    module = compiled(inspect(original, "model.tflite").model, tmp_path)
    assert_equal(module.run([normal(1, 2)]), [-normal(1, 2)])
