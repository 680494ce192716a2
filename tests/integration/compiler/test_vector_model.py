"""Our model of the ESP32-S3's vector instructions does what others' code for the chip relies on."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from tests.support.compiler.int8_graphs import S3, Network
from tests.support.compiler.operators.simulate import compile_for
from tests.support.optional import optional
from tinymlaas.compiler.kernels.common.pie.assembly import write_statement
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.module.verify.run import run_module
from tinymlaas.targets import xtensa

pytestmark = pytest.mark.skipif(
    not xtensa.tools_installed(), reason=optional("this distribution has no clang-22")
)
_PROGRAM = """#include <stdint.h>
#include <string.h>
static _Alignas(16) uint8_t in[{size} + 32], out[32];
static void run(void) {{
{statement}
}}
int32_t net_run(uint8_t *arena) {{
  memcpy(in, arena + {source}, {size});
  run();
  memcpy(arena + {result}, out, sizeof out);
  return 0;
}}
"""


def run_assembly(lines: list[str], data: bytes, second: int, folder: Path, cache: Path) -> bytes:
    """Return the 32 bytes that `lines` leave at a4. `data` is at a2, its byte `second` at a3."""
    model = Network(0, (1, len(data))).dense(32, len(data)).finish()  # only for its tensors
    _, compiled = compile_for(model.to_bytes(), S3, folder, {})
    source = _PROGRAM.format(
        statement=write_statement(lines, a2="in", a3=f"in + {second}", a4="out", a5=0, a6=0),
        size=len(data),
        source=compiled.inputs[0].offset,
        result=compiled.outputs[0].offset,
    )
    library = build_library({"model.c": source.encode()}, compiled, "net", S3, cache=cache)
    sample = [np.frombuffer(data, np.int8).reshape(1, -1)]
    return run_module(library, "net", S3, compiled, [sample], cache=cache).outputs[0][0].tobytes()


def test_an_indexed_load_fills_one_lane_with_a_word_of_a_table(tmp_path: Path, cache: Path) -> None:
    """As in libwebsockets' lws_epd_direct_esp32_encode_16l, and BitBank's s3_palette_buffer."""
    table = np.random.default_rng(0).integers(0, 2**32, 512, np.uint32)
    indices = np.array([255, 0, 511, 1, 128, 300, 7, 127], np.uint16)
    lines = ["ee.vld.128.ip q6, a2, 0"]
    lines += (f"ee.ldxq.32 q{3 + n // 4}, q6, a3, {n % 4}, {7 - n}" for n in range(8))
    lines += ["ee.vst.128.ip q3, a4, 16", "ee.vst.128.ip q4, a4, 16"]
    words = run_assembly(lines, indices.tobytes() + table.tobytes(), 16, tmp_path, cache)
    assert words == table[indices[::-1]].tobytes()


def test_products_of_int16_are_summed_in_40_bits_before_the_load(
    tmp_path: Path, cache: Path
) -> None:
    """As in esp-dsp's dsps_fird_s16_aes3.S, which also shifts the sum once, at its end."""
    x, y = np.random.default_rng(0).integers(-(2**15), 2**15, (2, 64), np.int16)
    x[:16] = y[:16] = -(2**15)
    step = ["ee.vld.128.ip q6, a3, 16", "ee.vmulas.s16.accx.ld.ip q5, a2, 16, q5, q6"]
    lines = ["ee.zero.accx", "ee.vld.128.ip q5, a2, 16", *step * 8]
    lines += ["movi a5, 4", "ee.srs.accx a6, a5, 0", "s32i a6, a4, 0"]
    result = run_assembly(lines, x.tobytes() + y.tobytes(), x.nbytes, tmp_path, cache)
    total = x.astype(np.int64) @ y
    assert total > 2**32
    assert np.frombuffer(result, np.int32)[0] == total >> 4
