"""RV32's product of two pixels at a time, compared with NumPy."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from tests.support.compiler.kernels import firmware, random_layers, reference
from tests.support.compiler.kernels.windows import scaled
from tinymlaas.compiler.kernels.choice.table import fast_kernel
from tinymlaas.compiler.kernels.common.context import KernelContext, ScratchBudget
from tinymlaas.compiler.layers import ConvLayer, Requantisation

RV32 = firmware.BOARDS["rv32"].target


def trained(rng: np.random.Generator, shape: tuple[int, ...]) -> np.ndarray:
    """Return weights of which about one group of four in ten needs a correction."""
    return rng.normal(0, 55, shape).round().clip(-128, 127).astype(np.int8)


def image(rng: np.random.Generator) -> ConvLayer:
    layer = random_layers.conv(rng)
    weights = trained(rng, layer.weights.shape)
    bias, quant = scaled(rng, weights, len(weights))
    return replace(layer, weights=weights, bias=bias, quant=quant)


def sequence(rng: np.random.Generator) -> ConvLayer:
    length, inputs, outputs = (int(rng.integers(*span)) for span in ((16, 70), (1, 12), (4, 12)))
    taps, stride = int(rng.integers(3, 8)), int(rng.integers(1, 3))
    left, right = (int(n) for n in rng.integers(0, taps, 2))
    weights = trained(rng, (outputs, 1, taps, inputs))
    shapes = (1, 1, length, inputs), (1, 1, (length + left + right - taps) // stride + 1, outputs)
    padding = (0, left, 0, right)
    return ConvLayer(*shapes, weights, *scaled(rng, weights, outputs), (1, stride), (1, 1), padding)


def assert_exact(cases: list[firmware.Case], board: str, folder, optimise: str = "-O2") -> None:
    answers = firmware.run(cases, firmware.BOARDS[board], folder, optimise)
    pairs = zip(cases, answers, strict=True)
    assert [case.kernel.function for case, ran in pairs if ran.wrong or ran.guards] == []


@pytest.mark.parametrize(("board", "optimise"), [("rv32", "-O2"), ("host", "-O0")])
def test_packed_pixel_kernels_are_exact_on_random_layers(
    board: str, optimise: str, tmp_path
) -> None:
    rng, cases = np.random.default_rng(len(board)), list[firmware.Case]()
    while len(cases) < 30:
        make, wanted = (sequence, "tk_packed_sequence") if len(cases) % 2 else (image, "packed")
        layer, most = make(rng), int(rng.choice([300, 2000]))
        kernel = fast_kernel(
            layer, f"k{len(cases)}", KernelContext(RV32, budget=ScratchBudget(most, most))
        )
        if kernel is not None and wanted in kernel.source():
            assert kernel.scratch_bytes <= most
            given = random_layers.inputs(rng, layer)
            expected = reference.evaluate(layer, *given)
            cases.append(firmware.Case(kernel, given, expected, kernel.in_place))
    assert_exact(cases, board, tmp_path, optimise)


def test_the_largest_products_do_not_spill_into_the_other_pixel(tmp_path) -> None:
    """One group is at or beyond the limit, and every pair of extreme inputs shares a word."""
    groups = [[64, 64, 64, 63], [-64, -64, -64, -63], [64] * 4, [-128] * 4, [127, -128, 127, -128]]
    weights = np.zeros((len(groups), 1, 1, 32), np.int8)
    weights[:, 0, 0, 4:8] = groups
    quant = Requantisation(0, 0, np.array([1 << 30], np.int32), np.array([-9], np.int32))
    layer = ConvLayer((1, 1, 8, 32), (1, 1, 8, 5), weights, np.zeros(5, np.int32), quant)
    pixels = np.array([-128, -128, 127, 127, -128, 127, -128, 127], np.int8)
    given = (np.repeat(pixels, 32).reshape(layer.input_shape),)
    kernel = fast_kernel(layer, "k", KernelContext(RV32, budget=ScratchBudget(4096, 4096)))
    assert "tk_product_packed" in kernel.source()
    case = firmware.Case(kernel, given, reference.evaluate(layer, *given), False)
    assert_exact([case], "rv32", tmp_path)
