"""Links a C function for a Cortex-M board, runs it in QEMU, and prices its trace.

This measures other projects' C with the compiler flags and the timing model of our own modules.
"""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import numpy as np

from tinymlaas.contract.device import DeviceProfile
from tinymlaas.module.toolchain import cflags
from tinymlaas.module.toolchain.cross_compilers import toolchain_for
from tinymlaas.module.verify.cycles.plugin import get_trace_plugin
from tinymlaas.module.verify.cycles.trace import Trace, TraceRequest
from tinymlaas.module.verify.simulators import qemu
from tinymlaas.targets import speed
from tinymlaas.targets.cores import record_of

_DRIVER = """\
#include <stdint.h>
extern char stack_end[];
int32_t predict(void *features);
void start(void);
__attribute__((section(".vectors"), used)) void *const vectors[] = {{stack_end, start}};

_Alignas(16) uint8_t samples[{count}][{stride}] = {{{samples}}};
char classes[{count} + 1];

__attribute__((noinline)) void predict_all(void) {{
  for (int i = 0; i < {count}; i++) classes[i] = (char)('0' + predict(samples[i]));
}}

/* The trace ends with the return to a function of this name. */
__attribute__((noinline)) void measure(void) {{
  predict_all();
  __asm volatile("" : : : "memory");
}}

static void semihost(int call, const void *argument) {{
  __asm volatile("mov r0, %0; mov r1, %1; bkpt 0xab" : : "r"(call), "r"(argument) : "r0", "r1");
}}

void start(void) {{
#ifdef __ARM_FP
  *(volatile uint32_t *)0xE000ED88 |= 15 << 20; /* CPACR: enable the FPU */
  __asm volatile("dsb; isb" : : : "memory");
#endif
  measure();
  semihost(0x04, classes); /* SYS_WRITE0 */
  semihost(0x18, (void *)0x20026); /* SYS_EXIT */
}}
"""
# QEMU loads the initialised data straight into RAM. The trace needs a .rodata that is not empty.
_LAYOUT = """\
SECTIONS {{
  .vectors {flash} : {{ KEEP(*(.vectors)) }}
  .text : {{ *(.text*) }}
  .rodata : {{ *(.rodata*) BYTE(0) }}
  .samples {ram} : {{ *driver.o(.data* .bss*) }}
  .data : {{ *(.data*) }}
  .bss : {{ *(.bss*) }}
  stack_end = ALIGN(16) + 8192;
}}
"""
_IN_FLASH = (".text", ".rodata", ".data")


@dataclass(frozen=True)
class Measured:
    """The measurements of one C function.

    `flash_bytes` covers its code and data, including the library functions that it calls. `cycles`
    is the modelled mean for one sample. `classes` has its return value for each sample.
    """

    flash_bytes: int
    cycles: int
    classes: list[int]


@cache
def _plugin(emulator: str) -> bytes:
    plugin = get_trace_plugin(emulator, None)
    if plugin is None:
        raise RuntimeError("tracing needs a gcc for this machine")
    return plugin


def measure(
    source: Path, flags: Sequence[str], samples: np.ndarray, board: DeviceProfile
) -> Measured:
    """Build `source` with `flags` for `board`, and measure it in QEMU on each of the `samples`.

    `source` must define ``int32_t predict(void *)``, which gets a pointer to one sample's bytes and
    may overwrite them. Build files are written beside `source`. A failed build or run raises
    `RuntimeError`.
    """
    target = board.capability_class()
    folder = source.parent
    machine = record_of(target.core).machines[-1]
    tools = toolchain_for(target.core)
    rows = [",".join(map(str, sample.tobytes().rstrip(b"\0") or b"\0")) for sample in samples]
    texts = {"count": len(rows), "stride": -(-samples[0].nbytes // 16) * 16}
    texts["samples"] = ",\n".join(f"{{{row}}}" for row in rows)
    (folder / "driver.c").write_text(_DRIVER.format(**texts))
    origins = {"flash": machine.flash.origin, "ram": machine.ram.origin}
    (folder / "layout.ld").write_text(_LAYOUT.format(**origins))

    def run(*command: object) -> str:
        words = list(map(str, command))
        done = subprocess.run(
            words, cwd=folder, capture_output=True, text=True, timeout=600, check=False
        )
        if done.returncode:
            raise RuntimeError(f"{words[0]} failed:\n{done.stderr}")
        return done.stdout + done.stderr

    gcc = [tools.path("gcc"), *tools.specs, *cflags.machine_flags(target), *cflags.BASE]
    run(*gcc, "-c", "driver.c")
    link = ["-nostartfiles", "-Tlayout.ld", "-Wl,--gc-sections,--entry=start", "-o", "program.elf"]
    run(*gcc, *flags, "driver.o", source, *link, "-lm")
    sizes = [line.split() for line in run(tools.path("size"), "-A", "program.elf").splitlines()]
    flash = sum(int(line[1]) for line in sizes if line and line[0] in _IN_FLASH)

    trace = Trace(
        TraceRequest(_plugin(qemu.version(machine)), ()),
        folder / "program.elf",
        target.core,
        "predict_all",
    )
    options = ["-nodefaults", "-display", "none", "-semihosting", "-kernel", "program.elf"]
    printed = run(machine.emulator, *machine.arguments, *options, *trace.prepare())
    work = trace.read_layer_cycles()
    if work is None:
        raise RuntimeError(f"{source} did not run to its end")
    classes = [ord(letter) - ord("0") for letter in printed[-len(samples) :]]
    return Measured(flash, round(speed.estimate_cycles(work.total, board) / len(samples)), classes)
