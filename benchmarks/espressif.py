"""Compares the timing model of Espressif's chips with the times that esp-nn's README publishes.

    python benchmarks/espressif.py ESP_NN        # a clone of github.com/espressif/esp-nn

It builds esp-nn's own C for layers of the published shapes, and prices the trace. Weights are
random, and the C compiler is ours, not Espressif's, so the error includes the compiler's share.
"""

from __future__ import annotations

import argparse
import re
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

import numpy as np
from kernel_prices import trace_model
from tflite_graph import RELU6, Graph, Tensor

from tinymlaas.contract.module.stand_in import ESP_NN_MACRO
from tinymlaas.contract.module.timing import Work
from tinymlaas.targets import catalog, speed

_HEADERS = ("include/esp_nn_defs.h", "include/esp_nn_ansi_headers.h")
_PLAIN = ("src/convolution/esp_nn_conv_ansi.c", "src/convolution/esp_nn_depthwise_conv_ansi.c")
_OPTIMISED = ("src/convolution/esp_nn_conv_opt.c", "src/convolution/esp_nn_depthwise_conv_opt.c")
_OWN_INCLUDE = re.compile(r'^#\s*(pragma once|include [<"](esp_nn|common_).*)', re.MULTILINE)
# The flash's clocks for a line and for its first word. Espressif's example sets QIO at 80 MHz.
_QUAD_CLOCKS = (85, 29)


def person_detection(g: Graph) -> Tensor:
    """Add the layers of TFLM's person_detect.tflite: MobileNetV1 0.25 on 96×96 grey pixels."""
    x = g.conv(g.input(1, 96, 96, 1), 8, (3, 3), 2, RELU6)
    blocks = ((16, 1), (32, 2), (32, 1), (64, 2), (64, 1), (128, 2), *[(128, 1)] * 5, (256, 2))
    for channels, stride in (*blocks, (256, 1)):
        x = g.conv(g.conv(x, None, (3, 3), stride, RELU6), channels, activation=RELU6)
    return g.conv(g.pool(x, (3, 3), "AVERAGE"), 2)


def add_conv(size: int, depth: int, channels: int | None, window: int, g: Graph) -> Tensor:
    """Add a convolution without padding; without `channels`, a depthwise one."""
    return g.conv(g.input(1, size, size, depth), channels, (window, window), same=False)


# The name, the network, whether its kernels are the optimised ones, the board, and its cycles.
PUBLISHED: tuple[tuple[str, Callable[[Graph], Tensor], bool, str, int], ...] = (
    ("person detection", person_detection, True, "esp32-c3-devkitm-1", 426 * 160_000),
    ("person detection", person_detection, True, "esp32-devkitc", 380 * 240_000),
    ("1×1, 64 channels", partial(add_conv, 10, 64, 64, 1), False, "esp32-s3-devkitc-1", 4_712_500),
    ("1×1, 16 channels", partial(add_conv, 8, 16, 16, 1), False, "esp32-s3-devkitc-1", 312_754),
    ("depthwise 3×3", partial(add_conv, 18, 16, None, 3), False, "esp32-s3-devkitc-1", 1_159_831),
)


def inline_esp_nn(tree: Path, *, optimised: bool, xtensa: bool) -> str:
    """Return C that makes a module call esp-nn's generic kernels, which need no scratch memory."""
    choice = "generic_opt" if optimised else "ansi_c"
    files = (*_HEADERS, f"include/esp_nn_{choice}.h", "src/common/common_functions.h", *_PLAIN)
    texts = ((tree / name).read_text() for name in (*files, *(_OPTIMISED if optimised else ())))
    head = f"#define {ESP_NN_MACRO}\n#define CONFIG_IDF_TARGET_ARCH_XTENSA {xtensa:d}\n"
    no_heap = "#include <stdlib.h>\n#define malloc(bytes) ((void *)16)\n#define free(at)\n"
    return head + _OWN_INCLUDE.sub("", "\n".join(texts)) + f"\n#undef min\n#undef max\n{no_heap}"


def trace_esp_nn(tree: Path, row: int, cache: Path) -> Work:
    """Return the work of esp-nn's kernels for a row of `PUBLISHED`."""
    _, write, optimised, name, _ = PUBLISHED[row]
    graph, target = Graph(np.random.default_rng(0)), catalog.get(name).capability_class()
    library = inline_esp_nn(tree, optimised=optimised, xtensa="xtensa" in target.core)
    options = {"library": "esp-nn", "dead-channels": "off"}

    def edit(source: str) -> str:
        return library + _OWN_INCLUDE.sub("", source)

    return trace_model(graph.file(write(graph)), target, options, cache, edit)[1].total


def describe_error(row: int, work: Work) -> str:
    """Return a line with the modelled and the published cycles of a row of `PUBLISHED`."""
    title, _, _, name, published = PUBLISHED[row]
    board = catalog.get(name)
    line, first = (clocks * board.clock_hz // 80_000_000 for clocks in _QUAD_CLOCKS)
    early = first if board.timing.first_word_wait_states else 0
    quad = board.timing.model_copy(update={"wait_states": line, "first_word_wait_states": early})
    cycles = speed.estimate_cycles(work, board.model_copy(update={"timing": quad}))
    figures = f"{cycles:12,} {published:12,} {cycles / published - 1:+5.0%}"
    return f"{name:20} {title:18} {figures}; {work.cycles / published - 1:+5.0%} without waits"


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tree", type=Path)
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        for number in range(len(PUBLISHED)):
            print(describe_error(number, trace_esp_nn(given.tree, number, Path(folder))))
