"""Builds an export's sources with a user's compiler and flags, and runs its example."""

from __future__ import annotations

import functools
import re
import shutil
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.integration.module.exports.builds import STAND_INS, run
from tinymlaas.contract.device import CapabilityClass, Core, MemoryKind, MemoryRegion
from tinymlaas.module.toolchain import linker_scripts
from tinymlaas.module.toolchain.cflags import machine_flags
from tinymlaas.module.toolchain.cross_compilers import toolchain_for
from tinymlaas.module.toolchain.firmware import FIRMWARE_DIR, startup_sources
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import cores_in_families, record_of

# As the exports' own examples, but it is both C and C++, and prints without a C library.
_MAIN = """\
#include "{name}_golden.h"
#ifdef __cplusplus
extern "C" {{
#endif
void show(const char *text), leave(void), start(void);
#ifdef __cplusplus
}}
#endif
static uint8_t arena[{NAME}_ARENA_BYTES] __attribute__((aligned({NAME}_ARENA_ALIGN)));
void start(void) {{ {name}_golden(arena, show), leave(); }}
#ifndef __wasm__
int main(void) {{ return start(), 0; }}
#endif
"""
_NODE = """
const env = { put: (code) => process.stdout.write(String.fromCharCode(code)) };
new WebAssembly.Instance(new WebAssembly.Module(fs.readFileSync("app")), { env }).exports.start();
"""
_MSPDEBUG = (
    *("simio add console out", "simio add hwmult multiplier"),
    *("prog app", "set 0 reset_handler", "setbreak leave", "run"),
)
# The board's multiplier is at 0x4c0, and mspdebug has one only at 0x130.
_MULTIPLIER = f"--defsym=tinymlaas_multiplier_offset={0x130 - 0x4C0}"
_MSP430_RAM = MemoryRegion(name="ram", kind=MemoryKind.RAM, origin=0x200, length=0x2000)
_MSP430_FLASH = MemoryRegion(name="flash", kind=MemoryKind.FLASH, origin=0x2200, length=0xDD00)
QUIET = ("-nodefaults", "-display", "none", "-serial", "none", "-monitor", "none", "-semihosting")


@dataclass(frozen=True)
class Cross:
    """The compilers, linker and simulator for `target`; `shared` keeps the start-up objects."""

    target: CapabilityClass
    shared: Path

    def golden(self, sources: Path, name: str, compiler: str, flags: str, folder: Path) -> str:
        """Return what the example prints. With -Os it is C++, as Arduino's sketches are."""
        (folder / "main.c").write_text(_MAIN.format(name=name, NAME=name.upper()))
        command = [*self.compiler(compiler), *flags.split(), "-Wall", "-Werror", f"-I{sources}"]
        run(*command, "-c", *sources.glob("*.c"), cwd=folder)
        core = self.target.core  # Linux cores and MSP430 have no C++ compiler or headers here
        without = {*cores_in_families(CoreFamily.LINUX, CoreFamily.MSP430)} - {Core.HOST}
        sketch = "-Os" in flags and core not in without
        language = ("-xc++", "-std=gnu++11", "-fno-exceptions") if sketch else ()
        run(*command, *language, "-c", "main.c", cwd=folder)
        return self.link_and_run([*folder.glob("*.o"), *self.start_up], name, folder)

    def compiler(self, kind: str) -> Sequence[str]:
        """Return a compiler with the flags of the core alone: all else is its own default."""
        toolchain, machine = toolchain_for(self.target.core), machine_flags(self.target)
        if toolchain.compiler == kind:
            headers = [f"-isystem{toolchain.headers}"] * bool(toolchain.headers)
            return toolchain.path(kind), *toolchain.specs, *machine, *headers
        gcc = self.compiler("gcc")
        triple = _output(*gcc, "-dumpmachine").strip()
        read = _output(*gcc, "-M", "-include", "string.h", "-xc", "/dev/null")
        libc = re.search(r"(\S+)/string\.h", read)[1]
        if self.target.core.hosted:
            return "clang", f"--target={triple}", *machine, f"-isystem{libc}"
        triple = triple.replace("riscv64", "riscv32")
        more = ["-fshort-enums"] * ("eabi" in triple)  # as newlib is built
        if triple == "avr":  # clang would turn exp into expf, which avr-libc 2.0 lacks
            more += ["-fno-builtin", "-Wno-avr-rtlib-linking-quirks"]
        return "clang", f"--target={triple}", *machine, "-nostdlibinc", f"-isystem{libc}", *more

    @functools.cached_property
    def start_up(self) -> list[Path]:
        core = self.target.core
        command = [*self.compiler(toolchain_for(core).compiler), "-O2", "-ffunction-sections"]
        for number, source in enumerate((STAND_INS / "console.c", *startup_sources(core))):
            more = ("-fno-builtin", "-w", f"-I{FIRMWARE_DIR}", f"-I{toolchain_for(core).headers}")
            more = more if core is Core.MSP430 else ()
            run(*command, *more, "-c", source, "-o", self.shared / f"{number}.o")
        return sorted(self.shared.glob("*.o"))

    def link_and_run(self, objects: list[Path], name: str, folder: Path) -> str:
        """Return what the program of `objects` prints in the core's simulator."""
        core = self.target.core
        linker = [*self.compiler(toolchain_for(core).compiler), "-o", "app", *objects]
        if core is Core.WASM32:
            link = [*linker, "-nostdlib", "-Wl,--no-entry,--export=start", "-lc"]
            start = ["node", "-e", _NODE]
        elif core.hosted:
            link = [*linker, "-static", "-lm"]
            record = record_of(core)
            start = [record.runner, "-cpu", record.runner_cpu] if record.runner else []
            start.append("./app")
        elif core is Core.AVR:
            link = [*linker, "-lm"]
            start = ["simavr", "-m", self.target.cpu, "-f", "16000000", "app"]
        elif core is Core.MSP430:
            placement = linker_scripts.Placement(*[_MSP430_FLASH] * 2, *[_MSP430_RAM] * 2)
            (folder / "app.ld").write_text(linker_scripts.render(placement, name))
            link = [shutil.which("ld.lld"), "--gc-sections", "-n", "-Tapp.ld", "-oapp", *objects]
            link.append(_MULTIPLIER)
            start = ["mspdebug", "-q", "-n", "sim", *_MSPDEBUG]
        else:
            machine = record_of(self.target.core).machines[0]
            (folder / "app.ld").write_text(
                linker_scripts.render(linker_scripts.Placement.for_machine(machine), name)
            )
            link = [*linker, "-nostartfiles", "-Tapp.ld", "-Wl,--gc-sections", "-lm"]
            start = [machine.emulator, *machine.arguments, *QUIET, "-kernel", "app"]
        run(*link, cwd=folder)
        return run(*start, cwd=folder, check=False)


_output = functools.cache(run)
