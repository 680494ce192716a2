"""The doubles that we supply for Xtensa have the bits of this machine's own."""

from __future__ import annotations

import subprocess
from pathlib import Path

from tinymlaas.module.toolchain.firmware import FIRMWARE_DIR

PROGRAM = """
#include <stdio.h>
#include <string.h>
#include "xtensa/arithmetic.c"
#define AS(type, value) ({ type t; __auto_type v = (value); memcpy(&t, &v, sizeof t); t; })
#define SAME(ours, word, right) \\
  ((right) != (right) ? AS(__typeof__(right), ours) != AS(__typeof__(right), ours) \\
                      : (ours) == AS(word, right))
static uint64_t next(void) {
  static uint64_t s = 1;
  return s ^= s << 13, s ^= s >> 7, s ^= s << 17;
}
static uint64_t drawn(void) { /* often with few digits, and at the ends of both types' ranges */
  static const int exponents[] = {0, 1, 870, 894, 1020, 1023, 1050, 1148, 2044};
  const uint64_t digits = next() >> 12 & -(UINT64_C(1) << next() % 53);
  return next() << 63 | (uint64_t)(exponents[next() % 9] + next() % 4) << 52 | digits;
}
int main(void) {
  int wrong = 0;
  for (int i = 0; i < 1000000; i++) {
    const uint64_t x = drawn(), y = drawn();
    const uint32_t z = (uint32_t)next() >> next() % 32;
    const double a = AS(double, x), b = AS(double, y);
    wrong += !SAME(__adddf3(x, y), uint64_t, a + b) + !SAME(__subdf3(x, y), uint64_t, a - b);
    wrong += !SAME(__truncdfsf2(x), uint32_t, (float)a);
    wrong += !SAME(__extendsfdf2(z), uint64_t, (double)AS(float, z));
  }
  printf("%d", wrong);
}
"""


def test_xtensa_double_sums_and_conversions_are_bit_exact(tmp_path: Path) -> None:
    (tmp_path / "main.c").write_text(PROGRAM)
    flags = ("-O1", "-w", "-ffunction-sections", "-Wl,--gc-sections", f"-I{FIRMWARE_DIR}")
    subprocess.run(["gcc", *flags, "main.c"], cwd=tmp_path, check=True)
    assert subprocess.run([tmp_path / "a.out"], capture_output=True, check=True).stdout == b"0"
