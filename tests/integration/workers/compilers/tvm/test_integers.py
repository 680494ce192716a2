"""TVM computes int8 models in integers, and gives the bits of the real TFLM interpreter."""

from __future__ import annotations

from functools import partial

import numpy as np
import pytest

from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.running import Oracle
from tests.support.models import mlperf
from tests.support.workers.build.networks import build_with, five_layers
from tests.support.workers.compilers.tvm import harness, tflite_cases
from tests.support.workers.compilers.tvm.tflite_models import Op, Tensor, build
from tinymlaas.compiler.supported import exact_tflite_operators
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.tensors import DType
from tinymlaas.models.summary import summarise
from tinymlaas.models.tflite import tflm_host
from tinymlaas.workers.compilers import registry
from tinymlaas.workers.compilers.tvm import elf_object
from tinymlaas.workers.compilers.tvm.fixed_point import to_int32
from tinymlaas.workers.compilers.tvm.generate import generate
from tinymlaas.workers.compilers.tvm.supported_operators import list_supported

M4 = CapabilityClass(core=Core.CORTEX_M4, dsp=True)
EXACT = {row.dtype: set(row.operators) for row in list_supported() if row.exact}
CASES = [case for case in tflite_cases.quantised_cases() if case[0] in EXACT[DType.INT8]]
SAME, VALID = 0, 1
slow = pytest.mark.slow


def assert_same_bits(model: bytes, folder, inputs=None) -> None:
    random_inputs, outputs = harness.reference(model, np.random.default_rng(0))
    inputs = random_inputs if inputs is None else inputs
    module = generate(model, ModelFormat.TFLITE, M4)
    assert not module.emulated
    expected = Oracle(model).run(inputs, len(outputs))
    for actual, reference in zip(harness.run(module.built, inputs, folder), expected, strict=True):
        np.testing.assert_array_equal(actual, reference.ravel())


def test_each_promised_operator_has_a_case_and_a_kernel_in_tflm():
    assert {name for name, _, _ in CASES} == EXACT[DType.INT8]
    in_tflm = {
        "DEPTH_TO_SPACE",
        "GATHER",
        "RESIZE_NEAREST_NEIGHBOR",
        "REVERSE_V2",
        "SPACE_TO_DEPTH",
    }
    assert EXACT[DType.INT8] - exact_tflite_operators(DType.INT8) <= in_tflm | {
        "REDUCE_MAX",
        "REDUCE_MIN",
    }


@pytest.mark.wide(every=8)
@pytest.mark.parametrize("model", [pytest.param(m, id=f"{n} {v}") for n, v, m in CASES])
def test_promised_operators_give_the_bits_of_tflm(model, tmp_path):
    assert_same_bits(model, tmp_path)


def convolution(name: str, filters: tuple[int, ...], factors: list[float], **options) -> bytes:
    """Return a convolution of 8 channels with small weights, whose sums get these `factors`."""
    rng = np.random.default_rng(1)
    axis = 3 if name == "DEPTHWISE_CONV_2D" else 0
    channels = filters[axis]
    scales = np.resize(np.float32(factors), channels)
    stride = options.pop("stride", 1)
    dilation = options.pop("dilation", 1)
    reach = 0 if options.get("padding", SAME) == SAME else dilation * (filters[1] - 1)
    side = -(-(9 - reach) // stride)
    tensors = [
        Tensor((2, 9, 9, 8), "int8", scale=1.0, zero_point=-3),
        Tensor(filters, "int8", rng.integers(-1, 2, filters, "i1"), scales, axis=axis),
        Tensor((channels,), "int32", rng.integers(-50, 50, channels, "i4"), scales),
        Tensor((2, side, side, channels), "int8", scale=1.0, zero_point=5),
    ]
    options |= {"strideH": stride, "strideW": stride}
    options |= {"dilationHFactor": dilation, "dilationWFactor": dilation}
    table = "DepthwiseConv2DOptions" if axis else "Conv2DOptions"
    return build(tensors, [Op(name, [0, 1, 2], [3], table, options)], [0], [3])


PLAIN = partial(convolution, "CONV_2D")
DEPTHWISE = partial(convolution, "DEPTHWISE_CONV_2D")
# With a power of two as the factor, many sums lie exactly between two steps.
CONVOLUTIONS = {
    "shifts both ways": lambda: PLAIN((6, 1, 1, 8), [1 / 8, 0.3, 0.7, 1.0, 2.5, 1e-12]),
    "shifts to the left": lambda: DEPTHWISE((1, 1, 1, 8), [1.5, 0.75], depthMultiplier=1),
    "ties before a ReLU": lambda: PLAIN((5, 3, 3, 8), [1 / 4, 1 / 16], fusedActivationFunction=1),
    "groups": lambda: PLAIN((6, 3, 3, 4), [1 / 8, 0.11], stride=2),
    "dilation": lambda: PLAIN((3, 3, 3, 8), [1 / 8], dilation=2, padding=VALID),
    "a depth multiplier": lambda: DEPTHWISE((1, 5, 5, 24), [1 / 4], depthMultiplier=3, stride=2),
}


@pytest.mark.wide("shifts both ways")
@pytest.mark.parametrize("case", CONVOLUTIONS)
def test_convolutions_round_as_tflm(case, tmp_path):
    assert_same_bits(CONVOLUTIONS[case](), tmp_path)


@pytest.mark.wide(every=4)
@pytest.mark.parametrize(("size", "scale"), [(10, 0.1), (1, 0.1), (2, 3.0), (300, 0.002)])
def test_softmax_rounds_as_tflm(size, scale, tmp_path):
    tensors = [
        Tensor((200, size), "int8", scale=scale),
        Tensor((200, size), "int8", scale=1 / 256, zero_point=-128),
    ]
    operator = Op("SOFTMAX", [0], [1], "SoftmaxOptions", {"beta": 1.0})
    assert_same_bits(build(tensors, [operator], [0], [1]), tmp_path)


def test_a_mean_that_is_scaled_up_saturates_at_both_ends(tmp_path):
    axes = Tensor((1,), "int32", np.int32([1]))
    tensors = [Tensor((50, 6), "int8", scale=0.01), axes, Tensor((50,), "int8", scale=0.0014)]
    assert_same_bits(
        build(tensors, [Op("MEAN", [0, 1], [2], "ReducerOptions")], [0], [2]), tmp_path
    )


@pytest.mark.parametrize(("source", "result"), [("uint8", "int8"), ("int8", "uint8")])
def test_bytes_are_requantised_between_their_types(source, result, tmp_path):
    tensors = [
        Tensor((2000,), source, scale=0.02, zero_point=100),
        Tensor((2000,), result, scale=0.03, zero_point=90),
    ]
    assert_same_bits(build(tensors, [Op("QUANTIZE", [0], [1])], [0], [1]), tmp_path)


def test_quantize_rounds_halves_away_from_zero_and_saturates(tmp_path):
    halves = np.arange(-300, 300, dtype="f4") / 2
    near = [np.nextafter(halves, np.float32(limit)) for limit in (-1e3, 1e3)]
    values = np.concatenate([halves, *near, np.float32([-1e8, 1e8])]) / 4
    tensors = [Tensor(values.shape), Tensor(values.shape, "int8", scale=1 / 4, zero_point=7)]
    assert_same_bits(build(tensors, [Op("QUANTIZE", [0], [1])], [0], [1]), tmp_path, [values])


@slow
def test_the_c_of_a_chain_of_roundings_grows_with_its_length(tmp_path):
    """Rounding reads its operand twice, so fusing the chain would double the C with each layer."""
    count = 24
    tensors = [Tensor((1, 16), "int8", scale=0.1 + n / 50) for n in range(count + 1)]
    operators = [Op("ADD", [n, 0], [n + 1], "AddOptions") for n in range(count)]
    model = build(tensors, operators, [0], [count])
    assert_same_bits(model, tmp_path)
    source = generate(model, ModelFormat.TFLITE, M4).built.write(tmp_path)
    assert source.stat().st_size < 4000 * count


@slow
def test_an_object_computes_the_same_integers(tmp_path):
    model = five_layers()
    inputs, _ = harness.reference(model, np.random.default_rng(0))
    module = generate(model, ModelFormat.TFLITE, CapabilityClass(core=Core.MSP430))
    machine = {"kind": "llvm", "mtriple": "x86_64-linux-gnu"}
    content = elf_object.emit_object(module.built.module, module.kernels, machine)
    (actual,) = harness.run(module.built, inputs, tmp_path, obj=content)
    np.testing.assert_array_equal(actual, Oracle(model).run(inputs, 1)[0].ravel())
    assert module.emit_object().startswith(b"\x7fELF")


def build_alone(model: bytes, name: str, cache, board: str = "nucleo-l4r5zi"):
    compiler = registry.load_single_compiler("tvm")
    report = build_with(compiler, model, name, cache, "alone", board)[0].report
    assert report.status == "verified", report.reasons
    return report


@slow
@pytest.mark.parametrize("board", ["nucleo-l4r5zi", "rpi-pico", "arduino-mega", "longan-nano"])
def test_an_int8_module_is_exact_on_each_kind_of_core(board, cache):
    report = build_alone(five_layers(), "net.tflite", cache, board)
    assert (report.verdict, report.bit_exact, report.emulated) == ("verified", True, None)


@slow
def test_an_operator_without_an_integer_form_is_computed_in_float_with_a_note(cache):
    """Its weights are an input. TFLM runs it, so TVM must not be held to its promise here."""
    tensors = [
        Tensor((4, 32), "int8", scale=0.02, zero_point=3),
        Tensor((16, 32), "int8", scale=0.01),
        Tensor((4, 16), "int8", scale=0.06),
    ]
    operator = Op("FULLY_CONNECTED", [0, 1, -1], [2], "FullyConnectedOptions")
    report = build_alone(build(tensors, [operator], [0, 1], [2]), "net.tflite", cache)
    assert report.emulated
    assert "TVM computes FULLY_CONNECTED in float" in report.reasons[0]


@slow
def test_quantised_onnx_keeps_a_byte_for_each_weight(cache):
    n = Net(1, 128)

    def rounded(x: str) -> str:
        return n("DequantizeLinear", n("QuantizeLinear", x, 1 / 32, np.int8(0)), 1 / 32, np.int8(0))

    weights = n("DequantizeLinear", n.rng.integers(-60, 61, (64, 128), "i1"), 1 / 512)
    model = n.model(rounded(n("Gemm", rounded("x"), weights, transB=1)))
    report = build_alone(model, "net.onnx", cache)
    assert not report.emulated
    assert report.flash_bytes < 2 * 64 * 128


@slow
@pytest.mark.shared
@pytest.mark.parametrize("name", ["kws", "ad", "ic", "vww"])
def test_mlperf_models_are_exact_and_small(name, tmp_path):
    path = mlperf.FOLDER / f"{name}_int8.tflite"
    if not path.exists():
        pytest.skip(mlperf.MISSING)
    model = path.read_bytes()
    inputs, _ = harness.reference(model, np.random.default_rng(0))
    built = generate(model, ModelFormat.TFLITE, M4).built
    (actual,) = harness.run(built, inputs, tmp_path)
    np.testing.assert_array_equal(actual, Oracle(model).run(inputs, 1)[0].ravel())
    assert built.weight_bytes < len(model)
    # That estimate is the most bytes of int8 activations that are alive at once, and a stack.
    # A module also keeps its output apart from its input, which is what counts for ad.
    summary = summarise(model, ModelFormat.TFLITE)
    io_bytes = sum(spec.nbytes for spec in (*summary.inputs, *summary.outputs))
    assert built.arena_bytes <= max(summary.estimated_ram_bytes, io_bytes)
    assert built.arena_bytes < tflm_host.smallest_arena(model)


@pytest.mark.parametrize(
    ("function", "fault"),
    [
        ("supplied_steps.lower", lambda module: {}),
        ("integer_layers.clamp", lambda value, low, high: to_int32(1 << 40)),
    ],
    ids=["in our code", "in what we give to TVM"],
)
def test_a_bug_of_ours_is_not_reported_as_a_refusal_of_tvm(function, fault, monkeypatch):
    monkeypatch.setattr(f"tinymlaas.workers.compilers.tvm.{function}", fault)
    with pytest.raises((KeyError, ValueError)):
        generate(CONVOLUTIONS["dilation"](), ModelFormat.TFLITE, M4)
