"""A tree that is laid out like CMSIS-NN's and holds our own kernels, and networks for it."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.operators.networks import conv, depthwise, int32, weights_of
from tests.support.compiler.operators.options import (
    AddOptions,
    FullyConnectedOptions,
    SoftmaxOptions,
)
from tests.support.compiler.operators.schema import Model, T
from tinymlaas.compiler.kernels.common.library import library_file_paths

KIND = ("int8", 0.05, -7)
_FUNCTIONS = {
    "ConvolutionFunctions": ("arm_convolve_wrapper_s8", "arm_depthwise_conv_wrapper_s8"),
    "FullyConnectedFunctions": ("arm_fully_connected_s8", "arm_fully_connected_per_channel_s8"),
    "BasicMathFunctions": ("arm_elementwise_add_s8",),
    "SoftmaxFunctions": ("arm_softmax_s8",),
    "PoolingFunctions": ("arm_avgpool_s8",),
}
_SIZES = """\
#include "arm_nnfunctions.h"
static int32_t taps(const cmsis_nn_dims *filter) {
  return filter->h * filter->w;
}
int32_t arm_convolve_wrapper_s8_get_buffer_size{0}(
    const cmsis_nn_conv_params *p, const cmsis_nn_dims *in, const cmsis_nn_dims *filter,
    const cmsis_nn_dims *out) {
  return p && out ? taps(filter) * in->c * {1} : 0;
}
int32_t arm_depthwise_conv_wrapper_s8_get_buffer_size{0}(
    const cmsis_nn_dw_conv_params *p, const cmsis_nn_dims *in, const cmsis_nn_dims *filter,
    const cmsis_nn_dims *out) {
  return p && in ? taps(filter) * out->c * {1} : 0;
}
int32_t arm_fully_connected_s8_get_buffer_size{0}(const cmsis_nn_dims *filter) {
  return {1} == 4 ? filter->c * 4 : 0;
}
int32_t arm_avgpool_s8_get_buffer_size{0}(const int width, const int channels) {
  return width * channels;
}
"""


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    """Write the tree. Its kernels fill their scratch, so that tests notice if it is too small."""
    root = tmp_path / "CMSIS-NN"
    (root / "Include").mkdir(parents=True)
    for header in (path for path in library_file_paths().values() if path.suffix == ".h"):
        (root / "Include" / header.name).write_text(header.read_text())
    declarations = ['#include "arm_nn_types.h"']
    for folder, names in _FUNCTIONS.items():
        (root / "Source" / folder).mkdir(parents=True)
        for name in names:
            text = library_file_paths()[f"{name}.c"].read_text()
            text = text.replace(f"static arm_cmsis_nn_status {name}", f"arm_cmsis_nn_status {name}")
            text = text.replace(f"static void {name}", f"void {name}")
            if "fully" not in name:  # whose buffer is constant
                text = text.replace("(void)ctx;", "memset(ctx->buf, 0x5A, (size_t)ctx->size);")
            head = text[text.index(name) :].partition(") {")[0]
            kind = "void" if "softmax" in name else "arm_cmsis_nn_status"
            declarations.append(f"{kind} {head});")
            source = f"#include <string.h>\n{text}"
            (root / "Source" / folder / f"{name}.c").write_text(source)
    for suffix, factor in (("", 1), ("_dsp", 2), ("_mve", 4)):
        text = _SIZES.replace("{0}", suffix).replace("{1}", str(factor))
        (root / "Source" / "ConvolutionFunctions" / f"sizes{suffix}.c").write_text(text)
        for line in text.split("\nint32_t ")[1:]:
            declarations.append(f"int32_t {line.partition(') {')[0]});")
    (root / "Include" / "arm_nnfunctions.h").write_text("\n".join(declarations) + "\n")
    return root


def network() -> Model:
    model = Model()
    rng = np.random.default_rng(4)

    def data(*shape: int) -> np.ndarray:
        return rng.integers(-127, 128, shape).astype(np.int8)

    source = model.input(T((1, 6, 6, 3), *KIND))
    one = conv(model, source, data(4, 3, 3, 3), (1, 6, 6, 4))
    two = depthwise(model, one, data(1, 3, 3, 4), (1, 6, 6, 4))
    total = model.op("ADD", (one, two), T((1, 6, 6, 4), *KIND), AddOptions(1, False))
    flat = model.op(
        "RESHAPE",
        (total, model.add(T((2,), "int32", data=np.array([1, 144], np.int32)))),
        T((1, 144), *KIND),
    )
    weights = model.add(T((5, 144), "int8", 0.003, 0, data(5, 144)))
    dense = model.op(
        "FULLY_CONNECTED",
        (flat, weights, -1),
        T((1, 5), "int8", 0.2, 0),
        FullyConnectedOptions(0, 0, False),
    )
    model.outputs.append(
        model.op("SOFTMAX", (dense,), T((1, 5), "int8", 1 / 256, -128), SoftmaxOptions(1.0))
    )
    return model


def padded(operator, size, window, pads, stride=1) -> Model:
    """Return a convolution after a PAD by (top, bottom, left, right)."""
    model, outer = Model(), [n + sum(pads[2 * a : 2 * a + 2]) for a, n in enumerate(size)]
    amounts = int32(model, [(0, 0), pads[:2], pads[2:], (0, 0)])
    x = model.op("PAD", (model.input(T((1, *size, 4), *KIND)), amounts), T((1, *outer, 4), *KIND))
    shape = (1, *((n - taps) // stride + 1 for n, taps in zip(outer, window, strict=True)), 4)
    weights = weights_of((4 if operator is conv else 1, *window, 4))
    model.outputs.append(operator(model, x, weights, shape, stride=stride, padding=1))
    return model


# Whether Arm's wrapper is called on an M55. test_arm_tree.py runs these on a real tree.
PADDINGS = [
    (True, (conv, (6, 6), (3, 3), (1, 1, 1, 1), 2)),
    (True, (conv, (1, 9), (1, 4), (0, 0, 1, 2))),
    (True, (conv, (1, 9), (1, 3), (0, 0, 0, 0), 2)),
    (True, (depthwise, (6, 6), (3, 3), (0, 1, 0, 1), 2)),
    (False, (conv, (1, 9), (1, 3), (0, 0, 2, 0))),
    (False, (conv, (1, 8), (1, 3), (0, 0, 1, 1), 2)),
    (False, (conv, (1, 9), (1, 4), (0, 0, 2, 2), 3)),
    (False, (conv, (1, 8), (1, 3), (0, 0, 0, 0), 3)),
    (False, (conv, (4, 4), (1, 1), (0, 0, 0, 1))),
    (False, (depthwise, (3, 4), (1, 3), (2, 1, 2, 4))),
]
