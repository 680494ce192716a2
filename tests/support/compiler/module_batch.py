"""Links many modules into one program, runs it once in QEMU, and prices the trace of each.

Flags and timing model are those of `tinymlaas compile`, which takes some seconds for a module where
this takes a fraction of one.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import numpy as np

from tinymlaas.compiler.built_module import BuiltModule
from tinymlaas.contract.device import DeviceProfile, Mve
from tinymlaas.contract.module.compiler import CompiledLayer
from tinymlaas.module.toolchain import cflags
from tinymlaas.module.toolchain.cross_compilers import toolchain_for
from tinymlaas.module.verify.cycles.plugin import get_trace_plugin
from tinymlaas.module.verify.cycles.trace import Trace, TraceRequest
from tinymlaas.module.verify.simulators import qemu
from tinymlaas.targets import speed
from tinymlaas.targets.cores import record_of
from tinymlaas.workers.compilers.source_trees.arm_tree import CmsisNnTree

# The arenas are initialised data that already hold the inputs. QEMU loads them straight into RAM.
_DRIVER = r"""
#include <stdint.h>
extern uint8_t arenas[], stack_end[];
void start(void);
{declarations}
__asm(".data\n.balign 16\narenas: .incbin \"arenas.bin\"\n.text");

__attribute__((noinline)) void run_all(void) {{ {runs} __asm volatile("" : : : "memory"); }}
/* The trace ends with the return to a function of this name. */
__attribute__((noinline)) void measure(void) {{ run_all(); __asm volatile("" : : : "memory"); }}

#ifdef __riscv
__asm(".section .vectors,\"ax\"\n.option norelax\nla sp, stack_end\nj start\n.text");
#define TRAP ".option push\n.option norvc\n.balign 16\n" \
  "slli x0, x0, 31\nebreak\nsrai x0, x0, 7\n.option pop"
#define REGISTER(n) __asm("a" #n)
#else
__attribute__((section(".vectors"), used)) void *const vectors[] = {{stack_end, start}};
#define TRAP "bkpt 0xab"
#define REGISTER(n) __asm("r" #n)
#endif
static uintptr_t semihost(uintptr_t call, const void *arguments) {{
  register uintptr_t result REGISTER(0) = call;
  register const void *block REGISTER(1) = arguments;
  __asm volatile(TRAP : "+r"(result) : "r"(block) : "memory");
  return result;
}}

__attribute__((noinline)) static void run_and_save(void) {{
  {setups}
  measure();
  const uintptr_t opened[] = {{(uintptr_t)"arenas.bin", 5, 10}};
  const uintptr_t written[] = {{semihost(0x01, opened), (uintptr_t)arenas, {size}}};
  semihost(0x05, written); /* SYS_OPEN, SYS_WRITE */
  semihost(0x18, (void *)0x20026); /* SYS_EXIT */
}}

void start(void) {{
#ifdef __ARM_FP
  *(volatile uint32_t *)0xE000ED88 |= 15 << 20; /* CPACR: enable the FPU */
  __asm volatile("dsb; isb" : : : "memory");
#endif
  run_and_save();
}}
"""
_LAYOUT = """\
SECTIONS {{
  .vectors {flash} : {{ KEEP(*(.vectors)) }}
  .text : {{ *(.text*) }}
  .rodata : {{ *(.rodata* .srodata*) BYTE(0) }}
  .data {ram} : {{ *(.data* .sdata* .tdata*) }}
  .bss : {{ *(.bss* .sbss* .tbss*) }}
  stack_end = ALIGN(16) + 32768;
}}
"""
_CODE_BYTES = 4096  # that a module is taken to need beside its weights
_TIMEOUT_SECONDS = 1800


@dataclass(frozen=True, eq=False)
class Run:
    """What one inference of a module gave. `flash_bytes` are without the libraries it calls."""

    cycles: int
    flash_bytes: int
    outputs: list[np.ndarray]


Job = tuple[BuiltModule, Sequence[np.ndarray]]
"""A module, whose entry has a name of its own, and its inputs."""


class Batches:
    """Builds in `folder` for `board`. With a `tree`, modules may call CMSIS-NN."""

    def __init__(self, board: DeviceProfile, folder: Path, tree: CmsisNnTree | None = None) -> None:
        self._board = board
        self._folder = folder
        self._tree = tree
        target = board.capability_class()
        self._machine = record_of(target.core).machines[-1]
        self._tools = toolchain_for(target.core)
        flags = (*self._tools.specs, *cflags.machine_flags(target), *cflags.BASE)
        self._gcc = [self._tools.path("gcc"), *flags]
        self._c = [*self._gcc, *cflags.LANGUAGE[".c"], "-c"]
        self._c += [f"-I{tree.root}/Include"] if tree else []
        self._libraries: list[str] = []
        folder.mkdir(parents=True, exist_ok=True)
        if target.mve is not Mve.NONE:  # gcc takes longer for this header than for a module
            (folder / "helium.h").write_text("#include <arm_mve.h>\n")
            self._call(*self._c, "helium.h")
            self._c += ["-include", "helium.h"]

    def add_library(self, sources: Iterable[Path], flags: Sequence[str]) -> None:
        """Compile `sources` with further `flags`, for later modules to call."""
        for source in sources:
            self._libraries.append(f"{source.stem}.o")
            self._call(*self._c, *flags, source, "-o", self._libraries[-1])

    def run(self, jobs: Sequence[Job]) -> Iterator[Run]:
        """Yield the result of each job, from as few programs as the machine's flash allows."""
        batch = list[Job]()
        room = self._machine.flash.length * 3 // 4
        for job in jobs:
            if batch and sum(b.weight_bytes + _CODE_BYTES for b, _ in (*batch, job)) > room:
                yield from self._run_program(batch)
                batch = []
            batch.append(job)
        yield from self._run_program(batch) if batch else ()

    def _run_program(self, jobs: Sequence[Job]) -> Iterator[Run]:
        modules = [built for built, _ in jobs]
        arenas = [_fill_arena(*job) for job in jobs]
        starts = np.cumsum([0, *map(len, arenas)]).tolist()
        objects = [self._compile(built) for built in modules]
        (self._folder / "arenas.bin").write_bytes(b"".join(arenas))
        self._link(modules, starts, objects)
        layers = tuple(CompiledLayer(function=b.module.entry, operator="") for b in modules)
        request = TraceRequest(_plugin(qemu.version(self._machine)), layers)
        trace = Trace(request, self._folder / "program.elf", self._board.core, "run_all")
        options = ["-nodefaults", "-display", "none", "-semihosting", "-kernel", "program.elf"]
        self._call(self._machine.emulator, *self._machine.arguments, *options, *trace.prepare())
        work = trace.read_layer_cycles()
        left = (self._folder / "arenas.bin").read_bytes()
        if work is None:
            raise RuntimeError("the program did not run to its end")
        sizes = self._call(self._tools.path("size"), *objects).splitlines()[1:]
        for built, layer, start, size in zip(modules, work.layers, starts, sizes, strict=False):
            cycles = speed.estimate_cycles(layer.work, self._board)
            yield Run(cycles, int(size.split()[0]), _read_outputs(built, left[start:]))

    def _compile(self, built: BuiltModule) -> str:
        name = f"{built.module.entry}.o"
        small = ["-Os"] * built.optimises_for_size
        self._call(*self._c, *built.cflags, *small, built.write(self._folder), "-o", name)
        return name

    def _compile_arms_sources(self, modules: Sequence[BuiltModule]) -> Iterator[str]:
        called = {
            name for built in modules for code in built.module.codes for name in code.external
        }
        for source in self._tree.required_sources(called) if self._tree and called else ():
            name = f"{Path(source).stem}.o"
            if self._tree and not (self._folder / name).exists():
                self._call(*self._c, self._tree.root / source, "-o", name)
            yield name

    def _link(self, modules: Sequence[BuiltModule], starts: list[int], objects: list[str]) -> None:
        places = list(zip((built.module for built in modules), starts, strict=False))
        runs = [(module.entry, at) for module, at in places]
        setups = [(module.init_name, at) for module, at in places if module.init_name]
        driver = _DRIVER.format(
            declarations="".join(f"int32_t {name}(uint8_t *);\n" for name, _ in runs + setups),
            runs=" ".join(f"{name}(arenas + {at});" for name, at in runs),
            setups=" ".join(f"{name}(arenas + {at});" for name, at in setups),
            size=starts[-1],
        )
        layout = _LAYOUT.format(flash=self._machine.flash.origin, ram=self._machine.ram.origin)
        (self._folder / "driver.c").write_text(driver)
        (self._folder / "layout.ld").write_text(layout)
        link = ["-nostartfiles", "-Tlayout.ld", "-Wl,--gc-sections,--entry=start"]
        files = ["driver.c", *objects, *self._libraries, *self._compile_arms_sources(modules)]
        self._call(*self._gcc, *files, *link, "-lm", "-o", "program.elf")

    def _call(self, *command: object) -> str:
        words = list(map(str, command))
        done = subprocess.run(
            words,
            cwd=self._folder,
            capture_output=True,
            text=True,
            timeout=_TIMEOUT_SECONDS,
            check=False,
        )
        if done.returncode:
            raise RuntimeError(f"{words[0]} failed:\n{done.stderr[:4000]}")
        return done.stdout


@cache
def _plugin(emulator: str) -> bytes:
    plugin = get_trace_plugin(emulator, None)
    if plugin is None:
        raise RuntimeError("tracing needs a gcc for this machine")
    return plugin


def _fill_arena(built: BuiltModule, inputs: Sequence[np.ndarray]) -> bytearray:
    arena = bytearray(b"\x5a" * (built.arena_bytes + -built.arena_bytes % 16))
    for number, given in zip(built.program.inputs, inputs, strict=True):
        start = built.layout.values[number]
        arena[start : start + given.nbytes] = given.tobytes()
    return arena


def _read_outputs(built: BuiltModule, arena: bytes) -> list[np.ndarray]:
    places = ((built.program.values[n], built.layout.values[n]) for n in built.program.outputs)
    return [np.frombuffer(arena[at : at + v.nbytes], v.dtype.value) for v, at in places]
