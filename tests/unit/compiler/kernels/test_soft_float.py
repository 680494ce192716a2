"""Float layers in integer arithmetic keep the manual's error bound, against float64.

The C is plain, so this machine runs it, with a trap for undefined behaviour.
"""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.running import Module
from tests.unit.compiler.kernels.float_inputs import (
    CHECKED,
    INPUTS,
    nearly_two,
    normal,
    sparse,
    spread,
    with_specials,
)
from tinymlaas.contract.device import CapabilityClass, Core, Fpu, MemoryKind, MemoryRegion
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.reference import open_reference
from tinymlaas.workers.compilers.native.with_tvm import generate

CORES = (Core.RV32IMC, Core.CORTEX_M3, Core.CORTEX_M0PLUS)  # each has a loop of its own
RV32 = CapabilityClass(core=Core.RV32IMC)
LARGEST, SMALLEST = float(np.finfo("f4").max), 2.0**-149
WEIGHTS = (
    normal,
    nearly_two,
    sparse(0.2),
    sparse(0.5, spread(-12, 12)),
    spread(-149, -120),
    spread(-60, 60),
    sparse(0.3, spread(-149, 128)),
)


def built_for(model: bytes, target: CapabilityClass = RV32, **options: str):
    return generate(model, ModelFormat.ONNX, target, "m", options)


def in_integers(built) -> bool:
    return "nn_rounded(" in built.source


def loaded(model: bytes, folder: Path, core: Core = Core.RV32IMC) -> Module:
    built = built_for(model, CapabilityClass(core=core))
    assert in_integers(built)
    return Module(built, folder, CHECKED)


def assert_within_bound(got: np.ndarray, terms: np.ndarray, more: float = 0) -> None:
    """Compare results with the sums of their `terms`, which are float64 along the last axis."""
    with np.errstate(invalid="ignore"):
        exact, size = terms.sum(-1), np.abs(terms).sum(-1)
    got = got.reshape(exact.shape).astype("f8")
    special = ~np.isfinite(size)
    np.testing.assert_array_equal(got[special], exact[special])
    count, parts = terms.shape[-1], terms.shape[-1] // 48 + 1
    allowed = ((2 * min(count, 128) + 4) * 2.0**-23 + parts * 2.0**-24 + more) * size
    allowed += parts * SMALLEST
    safe = size < LARGEST
    assert (np.abs(got[safe] - exact[safe]) <= allowed[safe]).all()
    # A sum of one part overflows only if its result does. In several, a partial sum may.
    beyond = ~special & ~safe
    if count <= 128:
        got, exact = (np.clip(each[beyond], -LARGEST, LARGEST) for each in (got, exact))
        assert (np.abs(got - exact) <= allowed[beyond]).all()


def dense_terms(x: np.ndarray, weights: np.ndarray, bias: np.ndarray) -> np.ndarray:
    with np.errstate(invalid="ignore"):
        products = x.astype("f8")[:, None] * weights.astype("f8")
    return np.concatenate([products, np.broadcast_to(bias[:, None], (len(x), len(bias), 1))], -1)


@pytest.mark.parametrize("core", CORES)
def test_soft_float_dense_layers_meet_the_error_bound_for_any_values(core, tmp_path):
    rng, n, layers = np.random.default_rng(0), Net(8, 300), {}
    for taps, channels in (1, 3), (2, 1), (7, 6), (128, 5), (129, 2), (300, 3):
        x = n("Slice", "x", [0], [taps], [1])
        for draw in WEIGHTS:
            weights = draw(rng, (channels, taps)).astype("f4")
            bias = sparse(0.5, draw)(rng, (channels,)).astype("f4")
            layers[n("Gemm", x, weights, bias, transB=1)] = weights, bias
    module = loaded(n.model(*layers), tmp_path, core)
    for draw in INPUTS * 4:
        x = draw(rng, (8, 300)).astype("f4")
        for got, (weights, bias) in zip(module.run([x]), layers.values(), strict=True):
            terms = dense_terms(x[:, : weights.shape[1]], weights, bias)
            # Weights far below the others of their input and of their output have 19 bits.
            exponents = np.frexp(weights[weights != 0])[1]
            wide = exponents.size and np.ptp(exponents) > 22
            assert_within_bound(got, terms, 2.0**-19 if wide else 0)


def scaled_inputs(rng, x, weights):
    """A pressure of 1e5 with weights of 1e-5, beside a humidity of 1e-3 with weights of 1e3."""
    scales = 10.0 ** rng.integers(-6, 7, x.shape[1])
    return x * scales, weights / scales


def ignored_input(_, x, weights):
    """Every other unit ignores an input that is far larger than the rest."""
    x[:, 0] *= 1e9
    weights[::2, 0] = 0
    return x, weights


def unexpected_inputs(rng, x, weights):
    """The weights say nothing about the sizes of the inputs."""
    return x * 10.0 ** rng.integers(-6, 7, x.shape[1]), weights * (rng.random(weights.shape) < 0.3)


def rectified_and_pruned(rng, x, weights):
    """Products that are all rounded down would add up to an offset here."""
    return np.abs(x), weights * (rng.random(weights.shape) < 0.5)


@pytest.mark.parametrize("core", CORES)
@pytest.mark.parametrize("taps", [24, 1000])
def test_soft_float_typical_error_matches_a_float32_loop(core, taps, tmp_path):
    rng, n, cases = np.random.default_rng(1), Net(16, taps), {}
    for change in scaled_inputs, ignored_input, unexpected_inputs, rectified_and_pruned:
        pair = change(rng, normal(rng, (16, taps)), normal(rng, (16, taps)))
        x, weights = (each.astype("f4") for each in pair)
        cases[n("MatMul", "x", weights.T)] = x, weights
    module = loaded(n.model(*cases), tmp_path, core)
    for output, (x, weights) in enumerate(cases.values()):
        terms = dense_terms(x, weights, np.zeros(16))
        exact, size = terms.sum(-1), np.abs(terms).sum(-1) + SMALLEST
        loop = np.cumsum(terms.astype("f4"), -1, dtype="f4")[..., -1]
        ours, theirs = (np.abs(y - exact) / size for y in (module.run([x])[output], loop))
        assert ours.mean() <= 3 * theirs.mean()
        assert ours.max() <= 3 * theirs.max()


def convolution_terms(x, weights, bias, pads, strides, dilations, group=1):
    """Return the terms of ONNX's Conv as [image, channel, row, column, term]."""
    padded = np.pad(x.astype("f8"), [(0, 0), (0, 0), pads[::2], pads[1::2]])
    spans = [(k - 1) * d + 1 for k, d in zip(weights.shape[2:], dilations, strict=True)]
    windows = np.lib.stride_tricks.sliding_window_view(padded, spans, (2, 3))
    windows = windows[:, :, :: strides[0], :: strides[1], :: dilations[0], :: dilations[1]]
    channels, depth = weights.shape[:2]
    terms = []
    for channel in range(channels):
        first = channel // (channels // group) * depth
        with np.errstate(invalid="ignore"):
            products = np.moveaxis(windows[:, first : first + depth], 1, 3) * weights[channel]
        products = products.reshape(*products.shape[:3], -1)
        terms.append(np.insert(products, 0, bias[channel], -1))
    return np.stack(terms, 1)


@pytest.mark.parametrize("depth", [3, 50])
def test_soft_float_convolutions_meet_the_error_bound(depth, tmp_path):
    shape = (2, depth, 5, 4)
    rng, n, layers = np.random.default_rng(depth), Net(*shape), {}
    for number in range(18):
        group = depth if number % 3 == 2 else 1
        channels = depth * rng.integers(1, 3) if group > 1 else rng.integers(1, 6)
        window = (3, 4) if number < 2 else rng.integers(1, 4, 2)
        geometry = {
            "pads": [1, 0, 4, 0] if number < 2 else (rng.integers(0, 4, 4) * (number % 2)).tolist(),
            "strides": rng.integers(1, 3, 2).tolist(),
            "dilations": [int(rng.integers(1, 3)), 2 if number > 1 and window[1] == 2 else 1],
            "group": group,
        }
        draw = WEIGHTS[number % 4]
        weights = draw(rng, (channels, depth // group, *window)).astype("f4")
        bias = normal(rng, channels).astype("f4")
        layers[n("Conv", "x", weights, bias, **geometry)] = weights, bias, geometry
    module = loaded(n.model(*layers), tmp_path)
    for draw in INPUTS:
        x = draw(rng, (2, depth * 20)).reshape(shape).astype("f4")
        for got, (weights, bias, geometry) in zip(module.run([x]), layers.values(), strict=True):
            assert_within_bound(got, convolution_terms(x, weights, bias, **geometry))


@pytest.mark.parametrize("core", CORES[1:])
def test_soft_float_tensor_products_meet_the_error_bound(core, tmp_path):
    rng, n = np.random.default_rng(2), Net(2, 12, 9)
    module = loaded(n.model(n("MatMul", "x", n("Transpose", "x", perm=[0, 2, 1]))), tmp_path, core)
    for draw in INPUTS * 4:
        x = draw(rng, (2, 12, 9)).astype("f4")
        with np.errstate(invalid="ignore"):
            terms = x.astype("f8")[:, :, None] * x[:, None]
        assert_within_bound(module.run([x])[0], terms)


def test_single_products_are_rounded_to_the_nearest_float(tmp_path):
    """Results run from zero through the subnormals to infinity, and powers of two are exact."""
    rng, n = np.random.default_rng(3), Net(400, 1)
    weights = np.ldexp(1.0, [-149, -30, -1, 0, 1, 127]).astype("f4")[None]
    x = rng.integers(0, 1 << 32, (400, 1), np.uint32).view("f4")
    x[:4, 0] = LARGEST, -LARGEST, SMALLEST, 2.0**-126
    got = loaded(n.model(n("MatMul", "x", weights)), tmp_path).run([x])[0]
    with np.errstate(all="ignore"):
        exact, rounded = x.astype("f8") * weights, x * weights
        tie = np.abs(exact - rounded) == SMALLEST / 2  # we round these away from zero
    np.testing.assert_array_equal(got[~tie], rounded[~tie])
    assert (np.abs(got[tie] - exact[tie]) == SMALLEST / 2).all()


def test_activations_and_residuals_treat_nan_and_infinity_as_the_plain_kernel_does(tmp_path):
    rng, n = np.random.default_rng(4), Net(64, 6)
    outputs = [n("Relu", n.dense("x", 6, 6)), n("Relu", n("Add", n.dense("x", 6, 6), "x"))]
    outputs += [n("Clip", n.dense("x", 6, 6), *ends) for ends in ((0.0, 6.0), (-2.0, -0.5))]
    model, x = n.model(*outputs), with_specials(rng, (64, 6)).astype("f4")
    plain = Module(built_for(model, specialise="off"), tmp_path / "plain").run([x])
    for ours, theirs in zip(loaded(model, tmp_path / "ours").run([x]), plain, strict=True):
        assert np.isnan(theirs).any()
        np.testing.assert_allclose(ours, theirs, atol=1e-6)


@pytest.mark.parametrize(
    ("kind", "gates", "attributes"),
    [("LSTM", 4, {}), ("GRU", 3, {}), ("GRU", 3, {"linear_before_reset": 1})],
)
def test_recurrent_layers_equal_onnxruntime(kind, gates, attributes, tmp_path):
    n = Net(6, 2, 5)
    constants = n.weights(1, gates * 7, 5), n.weights(1, gates * 7, 7), n.weights(1, gates * 14)
    model = n.model(n(kind, "x", *(5 * each for each in constants), hidden_size=7, **attributes))
    x = normal(n.rng, (6, 2, 5)).astype("f4")
    (wanted,) = open_reference(model, ModelFormat.ONNX).run([x])
    got = loaded(model, tmp_path).run([x])[0]
    np.testing.assert_allclose(got.reshape(wanted.shape), wanted, atol=2e-6)


def dense_model(taps: int, channels: int, first_weight: float = 1.0) -> bytes:
    n = Net(1, taps)
    weights = n.weights(taps, channels)
    weights[0, 0] = first_weight
    return n.model(n("MatMul", "x", weights))


def test_plain_float_kernel_is_kept_where_soft_float_is_slower_or_unfit():
    model = dense_model(32, 32)
    assert in_integers(built_for(model))
    assert not in_integers(built_for(model, objective="flash"))
    assert not in_integers(built_for(model, objective="ram"))
    assert not in_integers(built_for(model, CapabilityClass(core=Core.CORTEX_M4, fpu=Fpu.SINGLE)))
    assert in_integers(built_for(dense_model(4, 4)))
    n = Net(1, 4)
    assert not in_integers(built_for(n.model(n("Softmax", n.dense("x", 4, 4)))))
    n = Net(1, 8)
    scores = n.dense(n("Relu", n.dense("x", 16, 8)), 3, 16)
    assert in_integers(built_for(n.model(n("Softmax", scores))))
    assert not in_integers(built_for(dense_model(32, 32, np.nan)))
    assert not in_integers(built_for(dense_model(32, 32, -np.inf)))


def test_a_model_that_fitted_its_ram_with_the_plain_kernel_still_fits():
    model = dense_model(200, 400)
    plain = built_for(model, specialise="off").arena_bytes
    assert built_for(model).arena_bytes > plain
    ram = MemoryRegion(name="ram", kind=MemoryKind.RAM, origin=0x2000_0000, length=plain + 600)
    assert built_for(model, CapabilityClass(core=Core.RV32IMC, memory=(ram,))).arena_bytes == plain
