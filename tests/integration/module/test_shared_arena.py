"""The manual's three streams share one arena, and answer as streams with their own arenas do."""

from __future__ import annotations

import shutil
import subprocess

import pytest

from tests.integration.module.exports.builds import QEMU
from tests.support.cli.runner import Cli
from tests.support.compiler.stream.networks import keywords
from tests.support.docs.pages import blocks, read_page
from tests.support.models import mlperf
from tests.support.project.project import DIGITS

GCC = (
    "arm-none-eabi-gcc -mthumb -mcpu=cortex-m4 -mfpu=fpv4-sp-d16 -mfloat-abi=hard -O2 "
    "-Wall -Werror -Iinclude"
)
LINK = (
    "-nostartfiles --specs=nano.specs --specs=rdimon.specs -T nucleo-f446re.ld "
    "startup.c main.c lib/libkws.a -lm"
)
MAIN = """
#include <stdio.h>
#include "streams.c"
static struct { _Alignas(KWS_ARENA_ALIGN) uint8_t arena[KWS_ARENA_BYTES]; } own[3];
static int8_t scores[KWS_OUTPUT0_BYTES], earlier[KWS_OUTPUT0_BYTES];
int main(void) {
  uint32_t random = 1;
  int equal = 0, changes = 0;
  for (int stream = 0; stream < 3; stream++) {
    if (stream_reset(stream) || kws_setup(own[stream].arena)) return 1;
  }
  for (int turn = 0; turn < 90; turn++) {
    uint8_t *separate = own[turn % 3].arena;
    int8_t *hop = (int8_t *)separate + KWS_INPUT0_OFFSET;
    for (uint32_t i = 0; i < KWS_INPUT0_BYTES; i++) {
      random = random * 1664525u + 1013904223u;
      hop[i] = (int8_t)(KWS_INPUT0_ZERO_POINT + (int)(random >> 27) - 16);
    }
    memset(arena, 0xC3, sizeof arena);
    if (turn % 7 == 0) kws_init(arena); /* as after a deep sleep */
    if (stream_run(turn % 3, hop, scores) || kws_run(separate)) return 1;
    equal += !memcmp(scores, separate + KWS_OUTPUT0_OFFSET, sizeof scores);
    changes += !!memcmp(scores, earlier, sizeof scores);
    memcpy(earlier, scores, sizeof scores);
  }
  printf("%d %d\\n", equal, changes);
  return 0;
}
"""


def run_three_streams(cli: Cli, model: bytes) -> int:
    """Check the example's answers, and return its bytes of RAM with the module's stack."""
    (cli.home / "kws.tflite").write_bytes(model)
    options = ("--compiler", "native", "--option=objective=latency", "--stream", "2", "--json")
    result = cli("compile", "kws.tflite", "--board", "nucleo-f446re", *options).json
    folder = shutil.copytree(DIGITS.parent / "bare_metal", cli.home / "firmware")
    shutil.unpack_archive(cli.home / result["module"], folder)
    (example,) = (
        x for x in blocks(read_page("docs/firmware/use-a-module.md"), "c") if "stream_run" in x
    )
    (folder / "streams.c").write_text(example)
    (folder / "main.c").write_text(MAIN)

    def run(command: str) -> list[bytes]:
        return subprocess.check_output(
            command.split(), cwd=folder, stdin=subprocess.DEVNULL
        ).split()

    run(f"{GCC} {LINK}")
    equal, changes = map(int, run(QEMU))
    assert equal == 90
    assert changes > 45
    run(f"{GCC} -c streams.c")
    data, bss = map(int, run("arm-none-eabi-size --totals streams.o lib/libkws.a")[-5:-3])
    return data + bss + result["candidates"][result["chosen"]]["stack_bytes"]


def test_three_streams_take_turns_in_one_arena(cli: Cli) -> None:
    run_three_streams(cli, keywords())


@pytest.mark.shared
@pytest.mark.skipif(not mlperf.FOLDER.is_dir(), reason=mlperf.MISSING)
def test_three_streams_of_kws_take_at_most_12_kb(cli: Cli) -> None:
    ram = run_three_streams(cli, (mlperf.FOLDER / "kws_int8.tflite").read_bytes())
    print(f"{ram:,} bytes of RAM")
    assert ram <= 12_000
