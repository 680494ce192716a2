"""Kernels that unpack their weights, whole and in parts, compared with NumPy on simulated cores."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from tests.support.compiler.kernels import firmware, random_layers, reference
from tinymlaas.compiler.kernels.choice.table import fast_kernel, specialised_kernels
from tinymlaas.compiler.kernels.common.code import Snippet
from tinymlaas.compiler.kernels.common.context import KernelContext, ScratchBudget
from tinymlaas.compiler.kernels.common.library import inline_library_files
from tinymlaas.compiler.kernels.packing import unpacking
from tinymlaas.compiler.kernels.packing.prefix_code import build_optimal_code
from tinymlaas.compiler.layers import DepthwiseLayer, Requantisation
from tinymlaas.models.weight_entropy import entropy

_MEMCPY = "void *memcpy(void *, const void *, __SIZE_TYPE__);\n"  # the firmware has no C library
_LIBRARY = Snippet("library", _MEMCPY + inline_library_files([unpacking.LIBRARY])[0])


def _few_valued(rng, layer):
    spread = rng.choice([0.4, 2, 9])
    weights = np.rint(rng.normal(size=layer.weights.shape) * spread).astype(np.int8)
    channels = len(layer.bias)
    size = np.sqrt(weights.size / channels) * spread + 2
    count = int(rng.choice([1, channels]))
    multipliers = rng.integers(1 << 30, 1 << 31, count).astype(np.int32)
    shifts = np.full(count, -int(np.log2(size)) - 1, np.int32)
    quant = Requantisation(*map(int, rng.integers(-20, 20, 2)), multipliers, shifts)
    bias = (rng.normal(size=channels) * 30 * size).astype(np.int32)
    return replace(layer, weights=weights, bias=bias, quant=quant)


def _cases(target, each):
    rng, room = np.random.default_rng(each), ScratchBudget(3000, 3000)
    makers = [random_layers.conv, random_layers.conv, random_layers.dense, random_layers.depthwise]
    for number, make in enumerate(makers * each):
        fast = bool(rng.integers(2))

        def write(layer, name, fast=fast):
            quick = fast_kernel(layer, name, KernelContext(target, budget=room)) if fast else None
            return quick or next(specialised_kernels(layer, name, KernelContext(target)), None)

        kernel = None
        while kernel is None or len(unpacking.UnpackingKernel(kernel, 16).movable) < len(
            kernel.constants
        ):
            layer = _few_valued(rng, make(rng))
            kernel = write(layer, f"k{number}")
        unpacked = unpacking.UnpackingKernel(kernel, 16)
        code = build_optimal_code(unpacked.data, 8)
        if number % 4 in (1, 2) and not isinstance(layer, DepthwiseLayer):
            count = int(rng.integers(1, len(layer.bias) + 1))
            kernel = unpacking.unpack_in_slices_kernel(
                layer, kernel.function, count, write, code, 16, in_far_flash=False
            )
        else:
            kernel = unpacking.unpack_all_kernel(unpacked, code, in_far_flash=False)
        kernel = replace(
            kernel,
            snippets=(_LIBRARY, *kernel.snippets),
            includes=(*kernel.includes, "<limits.h>"),
        )
        given = random_layers.inputs(rng, layer)
        yield firmware.Case(kernel, given, reference.evaluate(layer, *given))


@pytest.mark.wide("m4", "m0plus")
@pytest.mark.parametrize("board", ["m4", "m55", "m0plus", "rv32", "host"])
def test_packed_weight_kernels_are_exact_on_random_layers(board, tmp_path):
    cases = [*_cases(firmware.BOARDS[board].target, 3)]
    answers = firmware.run(cases, firmware.BOARDS[board], tmp_path)
    pairs = zip(cases, answers, strict=True)
    assert [case.kernel.function for case, ran in pairs if ran.wrong or ran.guards] == []


@pytest.mark.parametrize("spread", [1, 2, 6])
def test_weights_take_little_more_than_their_entropy(spread):
    rng = np.random.default_rng(spread)
    weights = np.rint(rng.normal(size=(64, 576)) * spread).astype(np.int8)
    scales = rng.integers(0, 256, (64, 12)).astype(np.uint8)
    data = np.hstack([weights.view(np.uint8), scales]).ravel()
    code = build_optimal_code(data, 8)
    size = len(code.pack(data)) + len(code.to_bytes())
    assert size == code.packed_bytes(data)
    assert size - scales.size < weights.size * (entropy(weights) + 0.2) / 8
