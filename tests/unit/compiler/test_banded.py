"""A banded matrix is stored and multiplied without its zeros, and gives the full one's results."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.banded_models import BandedModel, draw_banded
from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.running import Module, Oracle, assert_equal
from tests.support.compiler.operators.simulate import CORES, simulate
from tests.support.compiler.stream import running as streams
from tests.support.compiler.updatable.running import Updated, lowered
from tinymlaas.compiler.built_module import BuiltModule
from tinymlaas.compiler.layers.banded import BandedProduct
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.device import CapabilityClass, Core, FloatAbi, Fpu
from tinymlaas.contract.errors import TooBigToAddress
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.reference import OnnxReference
from tinymlaas.targets import catalog
from tinymlaas.workers.compilers.native.compile_model import build

TARGETS = {
    **CORES,
    "rv32f": CapabilityClass(core=Core.RV32IMAFC, fpu=Fpu.SINGLE, float_abi=FloatAbi.HARD),
    "p4": catalog.find("ESP32-P4NRW32").profile.capability_class(),
    "avr": CapabilityClass(core=Core.AVR),
    "msp430": CapabilityClass(core=Core.MSP430),
}
BUILDS = [("m4", "latency"), ("m55", "flash"), ("m0+", "ram"), ("avr", "flash"), ("m3", "latency")]
FORMS = 5


def build_for(data: bytes, core: str = "m4", fmt=ModelFormat.TFLITE, **options) -> BuiltModule:
    return build(data, "m_run", TARGETS[core], parse(options), fmt=fmt)


def count_banded(built: BuiltModule) -> int:
    return sum(isinstance(step.layer, BandedProduct) for step in built.program.steps)


def assert_agrees(got: list[np.ndarray], want: list[np.ndarray]) -> None:
    if want[0].dtype == np.int8:
        assert_equal(got, want)
        return
    for ours, theirs in zip(got, want, strict=True):
        np.testing.assert_allclose(ours, theirs.reshape(ours.shape), rtol=1e-5, atol=1e-5)


def make_filter_bank(bins: int = 257, bands: int = 64) -> np.ndarray:
    """Return triangular filters [bin, band] that widen with the frequency."""
    edges = np.expm1(np.linspace(0, np.log1p((bins - 1) / 22), bands + 2)) * 22
    filters = [np.interp(np.arange(bins), edges[n : n + 3], [0, 1, 0]) for n in range(bands)]
    return np.stack(filters, axis=1).astype(np.float32)


@pytest.mark.parametrize("dtype", ["int8", "float32"])
@pytest.mark.parametrize(
    "seed", [*range(5), *(pytest.param(n, marks=pytest.mark.slow) for n in range(5, 30))]
)
def test_random_banded_products_match_tflm(seed: int, dtype: str, tmp_path: Path) -> None:
    core, objective = BUILDS[seed % len(BUILDS)]
    drawn = BandedModel(seed, dtype, width=(14, 3, 7)[seed % 3])
    data = drawn.model.to_bytes()
    try:
        built = build_for(data, core, objective=objective)
    except TooBigToAddress:  # some are too large for an AVR, but not because of their bands
        with pytest.raises(TooBigToAddress):
            build_for(data, core, objective=objective, **{"special-cases": "off"})
        return
    assert count_banded(built) >= 2
    module = Module(built, tmp_path)
    oracle = Oracle(data)
    for _ in range(3):
        inputs = drawn.draw_inputs()
        assert_agrees(module.run(inputs), oracle.run(inputs, FORMS))


@pytest.mark.slow
@pytest.mark.parametrize("dtype", ["int8", "float32"])
@pytest.mark.parametrize(
    ("core", "objective"),
    [("m4", "latency"), ("m55", "flash"), ("m0+", "latency"), ("rv32f", "latency")],
)
def test_banded_products_match_tflm_on_simulated_cores(core, objective, dtype, tmp_path) -> None:
    drawn = BandedModel(100, dtype, width=13)
    data = drawn.model.to_bytes()
    inputs = drawn.draw_inputs()
    compiled, ran = simulate(data, TARGETS[core], tmp_path, [inputs], {"objective": objective})
    assert compiled.weight_bytes < len(data) / 3
    assert_agrees(list(ran.outputs[0]), Oracle(data).run(inputs, FORMS))


@pytest.mark.parametrize("flags", [("-O1",), ("-O2", "-ffast-math")], ids=["plain", "fast-math"])
def test_a_bad_reading_spreads_as_through_the_full_matrix(flags, tmp_path: Path) -> None:
    bank = make_filter_bank()
    assert not bank[[0, -1]].any()  # only zeros multiply the first and the last bin
    n = Net(2, 257)
    n.inputs["columns"] = (257, 2)
    data = n.model(n("MatMul", "x", bank), n("MatMul", bank.T.copy(), "columns"))
    built = build_for(data, fmt=ModelFormat.ONNX)
    assert count_banded(built) == 2
    module = Module(built, tmp_path, flags)
    for places in ([0], [256], [100], [200, 201], [3, 250]):
        for bad in (np.nan, np.inf, -np.inf):
            x = np.ones((2, 257), np.float32)
            x[1, places] = bad
            with np.errstate(invalid="ignore"):
                want = (x[:, :, None] * bank).sum(axis=1)
            rows, columns = module.run([x, x.T.copy()])
            np.testing.assert_allclose(rows, want, rtol=1e-5)
            np.testing.assert_allclose(columns.T, want, rtol=1e-5)


@pytest.mark.parametrize("objective", ["latency", "flash", "ram"])
@pytest.mark.parametrize("inverse", [False, True], ids=["to bands", "to bins"])
def test_a_filter_bank_takes_little_flash_and_no_more_ram(objective: str, inverse: bool) -> None:
    matrix = make_filter_bank().T.copy() if inverse else make_filter_bank()
    n = Net(1, len(matrix))
    data = n.model(n("MatMul", "x", matrix))
    options = {"fmt": ModelFormat.ONNX, "objective": objective}
    banded = build_for(data, **options)
    full = build_for(data, **options, **{"special-cases": "off"})
    assert banded.weight_bytes < min(matrix.nbytes / 15, full.weight_bytes)
    assert banded.arena_bytes <= full.arena_bytes


def test_wide_bands_are_summed_pairwise(tmp_path: Path) -> None:
    matrix = np.kron(np.eye(8), np.ones((4000, 1))).astype(np.float32)
    n = Net(1, len(matrix))
    built = build_for(n.model(n("MatMul", "x", matrix)), fmt=ModelFormat.ONNX)
    assert count_banded(built) == 1
    (got,) = Module(built, tmp_path).run([np.full((1, len(matrix)), 0.1, np.float32)])
    np.testing.assert_allclose(got, 400, rtol=1e-6)


def test_wide_bands_stay_with_the_vector_kernels() -> None:
    matrix = draw_banded(np.random.default_rng(0), 64, 128, 50).T.copy()
    n = Net(16, 128)
    data = n.model(n("MatMul", "x", matrix))
    assert count_banded(build_for(data, "m55", ModelFormat.ONNX)) == 0
    assert count_banded(build_for(data, "m55", ModelFormat.ONNX, objective="flash")) == 1


@pytest.mark.parametrize("core", ["m55", "p4"])
def test_vector_cores_use_fewer_banded_int8_layers_for_latency_than_for_flash(core: str) -> None:
    data = BandedModel(0, "int8", width=14).model.to_bytes()
    vectors = build_for(data, core, objective="latency")
    assert count_banded(vectors) < count_banded(build_for(data, core, objective="flash"))


def test_esp32_p4_with_vector_unit_off_uses_banded_layers_like_plain_rv32() -> None:
    data = BandedModel(0, "int8", width=14).model.to_bytes()
    scalar = build_for(data, "p4", **{"vector-unit": "off"})
    assert count_banded(scalar) == count_banded(build_for(data, "rv32f"))
    assert count_banded(scalar) > count_banded(build_for(data, "p4"))


def test_a_banded_layer_gives_way_to_strips_where_ram_is_short() -> None:
    rng = np.random.default_rng(0)
    n = Net(1, 4, 40, 8)
    wide = n("Relu", n.conv("x", 96, 4, 3, 3, pads=[1, 1, 1, 1]))
    data = n.model(n("Conv", wide, draw_banded(rng, 16, 96, 6)[:, :, None, None]))
    roomy = build_for(data, fmt=ModelFormat.ONNX)
    tight = build_for(data, fmt=ModelFormat.ONNX, **{"max-ram": str(roomy.arena_bytes // 2)})
    assert count_banded(roomy) == 1
    assert tight.arena_bytes < roomy.arena_bytes // 2


def test_an_updatable_module_of_a_filter_bank_takes_a_full_matrix(tmp_path: Path) -> None:
    def write_model(matrix: np.ndarray) -> bytes:
        n = Net(1, 257)
        return n.model(n("MatMul", "x", matrix))

    rng = np.random.default_rng(0)
    full = rng.normal(size=(257, 64)).astype(np.float32)
    module = Updated(lowered(write_model(make_filter_bank())), lowered(write_model(full)), tmp_path)
    x = rng.normal(size=(1, 257)).astype(np.float32)
    np.testing.assert_allclose(module.run([x])[0], x @ full, atol=1e-4)


def test_a_stream_with_a_filter_bank_gives_the_whole_models_results(tmp_path: Path) -> None:
    rng = np.random.default_rng(0)
    n = Net(1, 12, 257)
    bands = n("Transpose", n("MatMul", "x", make_filter_bank(257, 40)), perm=[0, 2, 1])
    data = n.model(n("ReduceMean", n.conv(bands, 4, 40, 3), axes=[2]))
    module = streams.Module(data, tmp_path, hop=2, axis=1)
    assert module.compiled.weight_bytes < 257 * 40 * 4 / 3
    signal = np.concatenate([np.zeros((1, 12, 257)), rng.normal(size=(1, 20, 257))], 1, dtype="f4")
    for end in range(14, 33, 2):
        (want,) = OnnxReference(data).run([signal[:, end - 12 : end]])
        np.testing.assert_allclose(module.run([signal[:, end - 2 : end]])[0], want, atol=1e-5)


def test_a_state_behind_a_banded_matrix_survives_a_bad_reading(tmp_path: Path) -> None:
    rng = np.random.default_rng(0)
    bank = make_filter_bank()
    decay = draw_banded(rng, 64, 64, 3) / 4
    n = Net(1, 257)
    n.inputs["h"] = (1, 64)
    following = n("Add", n("MatMul", "x", bank), n("MatMul", "h", decay))
    data = n.model(n("Relu", following), following)
    module = streams.Module(data, tmp_path, state={"h": following})
    assert module.compiled.weight_bytes < bank.nbytes / 10
    state = np.zeros((1, 64))
    for x in rng.normal(size=(4, 1, 257)).astype(np.float32):
        state = x @ bank + state @ decay
        np.testing.assert_allclose(module.run([x])[0], state.clip(0), atol=1e-5)
        x[0, 0] = np.nan
        assert np.isnan(module.run([x], status=-1000)).all()
