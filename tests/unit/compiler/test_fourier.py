"""ONNX's STFT and DFT, and the filters behind them, against NumPy's FFT in doubles."""

from __future__ import annotations

import numpy as np
import onnx
import pytest

from tests.support.compiler.float_builds import layers
from tests.support.compiler.onnx_networks import Net
from tests.support.compiler.operators.running import HOST, Module
from tinymlaas.compiler.switches import parse
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.reference import OnnxReference
from tinymlaas.models.summary import inspect
from tinymlaas.workers.compilers.native.compile_model import build


def held(net: Net, expected: dict[str, np.ndarray], x: np.ndarray, folder):
    model = inspect(net.model(*expected), "model").model
    built = build(model, "m_run", HOST, parse({}), fmt=ModelFormat.ONNX)
    for got, (name, wanted) in zip(Module(built, folder).run([x]), expected.items(), strict=True):
        parts = np.stack([wanted.real, wanted.imag], -1) if wanted.dtype.kind == "c" else wanted
        assert np.abs(got.reshape(parts.shape) - parts).max() < 2e-6 * np.abs(parts).max(), name
    return built


def drawn(*shape: int) -> tuple[Net, np.ndarray, np.ndarray]:
    x = np.random.RandomState(0).randn(*shape).astype(np.float32)
    return Net(*shape), x, x.astype(float) @ np.array([1, 1j][: shape[-1]])


@pytest.mark.parametrize("parts", [1, 2])
def test_dft_of_any_length_along_any_axis(parts, tmp_path) -> None:
    net, x, numbers = drawn(2, 30, 7, parts)
    expected = {}
    for number, length in enumerate((1, 2, 3, 8, 14, 25, 30, 97, 286)):
        axis, onesided = 1 + number % 2, parts == 1 and number % 3 == 0
        name = net("DFT", "x", np.int64(length), axis=axis, onesided=int(onesided))
        expected[name] = (np.fft.rfft if onesided else np.fft.fft)(numbers, length, axis)
    assert layers(held(net, expected, x, tmp_path)).count("Fourier") == len(expected)


@pytest.mark.parametrize("parts", [1, 2])
def test_stft_with_and_without_a_window(parts, tmp_path) -> None:
    net, x, numbers = drawn(2, 1000, parts)
    expected = {}
    for size, step, half in ((400, 160, 1), (512, 320, 1), (45, 301, 0), (64, 500, 0)):
        window, onesided = np.hamming(size) if size != 64 else 1, half and parts == 1
        given = window if size != 64 else ""
        name = net("STFT", "x", np.int64(step), given, np.int64(size), onesided=int(onesided))
        frames = np.lib.stride_tricks.sliding_window_view(numbers, size, axis=1)[:, ::step]
        expected[name] = (np.fft.rfft if onesided else np.fft.fft)(frames * window)
    assert held(net, expected, x, tmp_path).weight_bytes < 20_000


@pytest.mark.parametrize("filters_first", [False, True])
def test_mel_filters_are_stored_as_their_bands(filters_first, tmp_path) -> None:
    net, x, numbers = drawn(1, 1000, 1)
    spectrum = net("STFT", "x", np.int64(160), np.hanning(512), np.int64(512), onesided=1)
    power = net("ReduceSum", net("Mul", spectrum, spectrum), np.array([-1]), keepdims=0)
    filters = np.maximum(1 - np.abs(np.arange(257) - 6 * np.arange(-1, 39)[:, None]) / 6, 0)
    frames = np.lib.stride_tricks.sliding_window_view(numbers, 512, axis=1)[:, ::160]
    mel = np.abs(np.fft.rfft(frames * np.hanning(512))) ** 2 @ filters.T
    if filters_first:
        expected = {net("MatMul", filters, net("Transpose", power, perm=[0, 2, 1])): mel.mT}
    else:
        expected = {net("MatMul", power, filters.T): mel}
    assert held(net, expected, x, tmp_path).weight_bytes < 8_000


def test_an_stft_is_one_sided_by_default_and_its_reference_is_precise_for_any_size() -> None:
    net, x, numbers = drawn(1, 800, 1)
    model = onnx.load_from_string(
        net.model(net("STFT", "x", np.int64(400), np.hanning(400), np.int64(400)))
    )
    model.graph.output[0].type.tensor_type.shape.dim[2].dim_value = 201  # as ONNX specifies
    found = inspect(model.SerializeToString(), "model")
    assert found.summary.outputs[0].shape == (1, 2, 201, 2)
    wanted = np.fft.rfft(numbers.reshape(1, 2, 400) * np.hanning(400))
    (got,) = OnnxReference(found.model).run([x])
    assert np.abs(got @ [1, 1j] - wanted).max() < 2e-7 * np.abs(wanted).max()
