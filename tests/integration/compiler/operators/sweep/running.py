"""Builds the modules of many cases, links them into a few programs, and runs these on a core.

Each module is a translation unit of its own. Only then does the C compiler see the sizes of a
shared kernel as constants, as it does in a user's module with one such layer.
"""

from __future__ import annotations

import io
import os
import subprocess
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import numpy as np
from elftools.elf.elffile import ELFFile

from tests.integration.compiler.operators.sweep.cases import PREFIX, SweepCase
from tests.integration.compiler.operators.sweep.specimens import INFERENCES
from tests.support.compiler.int8_graphs import P4, S3
from tests.support.compiler.operators.simulate import CORES
from tinymlaas import sandbox
from tinymlaas.compiler.built_module import BuiltModule
from tinymlaas.compiler.emit.source import emit_weights
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.contract.device import CapabilityClass, Core, FloatAbi, Fpu, Mve
from tinymlaas.contract.errors import CompilerCrashed, ToolchainError
from tinymlaas.contract.module.compiler import ArenaPlan, ArenaTensor, Compiled
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.module.toolchain import c_interface, cflags
from tinymlaas.module.toolchain.cross_compilers import toolchain_for
from tinymlaas.module.toolchain.library_job import Recipe, compile_source, make_library
from tinymlaas.module.verify.run import RunFailed, run_module
from tinymlaas.system import tool_paths
from tinymlaas.targets.cores import record_of

TARGETS = {
    **CORES,
    "m55-integer": CORES["m55"].model_copy(update={"mve": Mve.INTEGER}),
    "rv32f": CapabilityClass(core=Core.RV32IMAFC, fpu=Fpu.SINGLE, float_abi=FloatAbi.HARD),
    "p4": P4,
    "esp32": CapabilityClass(core=Core.XTENSA_LX6, fpu=Fpu.SINGLE),
    "s3": S3,
    "avr": CapabilityClass(core=Core.AVR, cpu="atmega2560"),
    "msp430": CapabilityClass(core=Core.MSP430, cpu="msp430fr5994"),
    **{
        core.value: CapabilityClass(core=core)
        for core in map(Core, ("x86-64", "aarch64", "armv7", "rv64gc", "rv64gcv", "wasm32"))
    },
}
SYSTEM = "system"
"""In place of a toolchain's name: the core's own gcc or clang."""
_NAME = "net"
_ALIGNMENT = 16  # of an arena; also the size of the guards around it, and of a sample's head
_MAX_MODULES = 48  # in a program: so many fit the flash of the simulated Cortex-M0
_MAX_MODULES_ON_SMALL_CORES = 6
_USUAL_BYTES = 3000  # of a case's inputs, outputs or arena; the Cortex-M0 has 16 KiB for all three
# Functions beside a layer's own read these constants, so an AVR has them in RAM: the padding of
# float convolutions, and tables of audio features.
_KEPT_IN_RAM = ("_zeros", "_dct", "_factors", "_addends", "_shifts")
# The first byte of the input selects a module. The first byte of the output counts its faults.
_DRIVER = """\
#include <stdint.h>
#define SHARED static __attribute__((noinline))
SHARED void copy(volatile uint8_t *to, const uint8_t *from, uint32_t size) {{
  while (size--) *to++ = *from++;
}}
SHARED void fill(volatile uint8_t *to, uint32_t size) {{
  while (size--) *to++ = 0xA5;
}}
SHARED uint8_t is_overwritten(const uint8_t *guard) {{
  for (int i = 0; i < {alignment}; i++) if (guard[i] != 0xA5) return 1;
  return 0;
}}
{declarations}
int32_t net_run(uint8_t *memory) {{
  const uint8_t *in = memory + {alignment};
  uint8_t *faults = memory + {output_offset}u, *out = faults + {alignment};
  uint8_t *arena = memory + {arena_offset}u;
  *faults = 0;
  switch (memory[0]) {{
{cases}
  }}
  return 0;
}}
"""


def use_toolchain(name: str) -> AbstractContextManager:
    """Return a context in which `SYSTEM`'s compilers or zig build."""
    value = tool_paths.GCC if name == SYSTEM else name
    return mock.patch.dict(os.environ, {tool_paths.VARIABLE: value})


@dataclass(frozen=True, eq=False)
class _CompiledCase:
    case: SweepCase
    built: BuiltModule
    # What the names of its functions begin with.
    prefix: str
    object_file: bytes

    def list_places(self, numbers: Iterable[int]) -> list[tuple[int, int]]:
        """Return the offset in the arena and the bytes of each of these tensors."""
        offsets = {**self.built.layout.values, **self.built.layout.persistent}
        return [(offsets[number], self.built.program.values[number].nbytes) for number in numbers]

    def list_data_sections(self) -> list[str]:
        """Return the sections that an AVR's start-up code would copy into RAM needlessly."""
        return [
            section.name
            for section in ELFFile(io.BytesIO(self.object_file)).iter_sections()
            if section.name.startswith((".rodata", ".data"))
            and not section.name.endswith(_KEPT_IN_RAM)
            and section["sh_size"]
        ]

    def count_bytes(self, numbers: Iterable[int]) -> int:
        return INFERENCES * sum(size for _, size in self.list_places(numbers))

    @property
    def size_class(self) -> int:
        """Cases of one class share programs, whose buffers have the size of the largest."""
        program = self.built.program
        sizes = (*map(self.count_bytes, (program.inputs, program.outputs)), self.built.arena_bytes)
        return (max(*sizes, self.built.weight_bytes) // _USUAL_BYTES).bit_length() + 1 >> 1


class CaseRunner:
    """Builds and runs cases for `target` in `folder`, with the toolchain that is in use."""

    def __init__(self, target: CapabilityClass, folder: Path, cache: Path | None) -> None:
        self._target = target
        self._folder = folder
        self._cache = cache
        self._toolchain = toolchain_for(target.core)
        self._flags = self._toolchain.cflags(target)
        self._numbers = count()
        self._helium_flags: dict[tuple[str, ...], tuple[str, ...]] = {}

    def find_faults(self, cases: Iterable[SweepCase]) -> Iterator[str]:
        """Yield a line for each case that does not build, crashes, or gives wrong outputs."""
        is_small = record_of(self._target.core).small
        max_modules = _MAX_MODULES_ON_SMALL_CORES if is_small else _MAX_MODULES
        batches: dict[int, list[_CompiledCase]] = {}
        for case in cases:
            try:
                compiled = self._compile(case)
            except CompilerCrashed as error:
                yield f"{case}: {error}"
                continue
            if self._target.core is Core.AVR and (sections := compiled.list_data_sections()):
                yield f"{case}: it keeps {', '.join(sections)} in RAM"
            batch = batches.setdefault(compiled.size_class, [])
            batch.append(compiled)
            if len(batch) == max_modules:
                yield from self._check(batches.pop(compiled.size_class))
        for batch in batches.values():
            yield from self._check(batch)

    def _compile(self, case: SweepCase) -> _CompiledCase:
        built = case.build(self._target)
        prefix = f"case{next(self._numbers)}"
        source = built.source.replace(f"{PREFIX}_", f"{prefix}_")
        weights = emit_weights(built.module).replace(f"{PREFIX}_", f"{prefix}_")
        (self._folder / "model.c").write_text(source)
        weights_path = self._folder / f"{prefix}_weights.h"
        weights_path.write_text(weights)
        flags = (*self._flags, *built.cflags, case.level)
        if self._target.mve is not Mve.NONE and "<arm_mve.h>" in source:
            flags += self._precompile_helium_header(flags)
        compile_source(self._toolchain, flags, "model.c", "model.o", self._folder)
        weights_path.unlink()
        return _CompiledCase(case, built, prefix, (self._folder / "model.o").read_bytes())

    def _precompile_helium_header(self, flags: tuple[str, ...]) -> tuple[str, ...]:
        """Return the flags that include it. Reading it takes three times as long as a module."""
        if flags not in self._helium_flags:
            header = f"helium{len(self._helium_flags)}.h"
            (self._folder / header).write_text("#include <arm_mve.h>\n")
            command = self._toolchain.command("gcc", (*flags, *cflags.LANGUAGE[".c"]))
            subprocess.run([*command, header, "-o", f"{header}.gch"], cwd=self._folder, check=True)
            self._helium_flags[flags] = ("-include", header)
        return self._helium_flags[flags]

    def _check(self, batch: Sequence[_CompiledCase]) -> Iterator[str]:
        """Yield the faults of a batch. One that crashes, or is too large, is halved."""
        try:
            answers = self._run(batch)
        except (RunFailed, ToolchainError, CompilerCrashed) as error:
            if len(batch) == 1:
                yield f"{batch[0].case}: {error}"
            else:
                yield from self._check(batch[: len(batch) // 2])
                yield from self._check(batch[len(batch) // 2 :])
            return
        for compiled, answer in answers:
            if answer[0]:
                yield f"{compiled.case}: it returned an error, or wrote outside its arena"
            elif difference := _compare(compiled, answer[_ALIGNMENT:].tobytes()):
                yield f"{compiled.case}: {difference}"

    def _run(self, batch: Sequence[_CompiledCase]) -> list[tuple[_CompiledCase, np.ndarray]]:
        """Link the batch with the product's harness, for which each case is one sample."""
        input_bytes = _ALIGNMENT + max(c.count_bytes(c.built.program.inputs) for c in batch)
        output_bytes = _ALIGNMENT + max(c.count_bytes(c.built.program.outputs) for c in batch)
        output_offset = round_up(input_bytes, _ALIGNMENT)
        arena_offset = round_up(output_offset + output_bytes, _ALIGNMENT) + _ALIGNMENT
        memory_bytes = arena_offset + max(c.built.arena_bytes for c in batch) + _ALIGNMENT
        interface = Compiled(
            compiler="sweep",
            version="0",
            entry=f"{_NAME}_run",
            inputs=(_describe_buffer("inputs", 0, input_bytes),),
            outputs=(_describe_buffer("outputs", output_offset, output_bytes),),
            arena=ArenaPlan(size=memory_bytes, alignment=_ALIGNMENT),
            weight_bytes=0,
        )
        driver = _DRIVER.format(
            alignment=_ALIGNMENT,
            output_offset=output_offset,
            arena_offset=arena_offset,
            declarations="\n".join(
                f"int32_t {c.prefix}_run(uint8_t *), {c.prefix}_setup(uint8_t *);" for c in batch
            ),
            cases="\n".join(f"case {n}: {' '.join(_write_calls(c))}" for n, c in enumerate(batch)),
        )
        # On the ESP32-P4 the samples take turns with the two encodings of its vector instructions.
        turns = [n for n in range(len(batch)) for _ in range(1 + (self._target == P4))]
        samples = [[_pack_inputs(n, batch[n], input_bytes)] for n in turns]
        library = self._make_library(interface, driver, batch)
        result = run_module(library, _NAME, self._target, interface, samples, cache=self._cache)
        return [(batch[n], answer) for n, (answer,) in zip(turns, result.outputs, strict=True)]

    def _make_library(self, interface: Compiled, driver: str, batch: Sequence[_CompiledCase]):
        header = c_interface.generate_header(_NAME, interface).encode()
        source = c_interface.generate_source(_NAME, interface) + driver
        recipe = Recipe(
            name=_NAME,
            core=self._target.core,
            files={f"include/{_NAME}.h": header, "src/driver.c": source.encode()},
            units=("driver.c",),
            flags=(*self._flags, "-Iinclude", "-O0"),
            objects={f"{compiled.prefix}.o": compiled.object_file for compiled in batch},
            supplied_objects={},
            two_abis=False,
            entries=(interface.entry,),
        )
        archive = sandbox.call(make_library, recipe, step=sandbox.WorkKind.COMPILE, what="linking")
        return SimpleNamespace(library=archive.library, header=header)


def _describe_buffer(name: str, offset: int, size: int) -> ArenaTensor:
    return ArenaTensor(spec=TensorSpec(name=name, shape=(size,), dtype=DType.UINT8), offset=offset)


def _write_calls(compiled: _CompiledCase) -> Iterator[str]:
    """Yield the C that runs a module's inferences in an arena of garbage, between two guards."""
    built = compiled.built
    yield f"fill(arena - {_ALIGNMENT}, {built.arena_bytes + 2 * _ALIGNMENT}u);"
    if built.module.init_name:
        yield f"*faults += {compiled.prefix}_setup(arena) != 0;"
    yield f"for (int i = 0; i < {INFERENCES}; i++) {{"
    for offset, size in compiled.list_places(built.program.inputs):
        yield f"copy(arena + {offset}u, in, {size}u); in += {size}u;"
    yield f"*faults += {compiled.prefix}_run(arena) != 0;"
    for offset, size in compiled.list_places(built.program.outputs):
        yield f"copy(out, arena + {offset}u, {size}u); out += {size}u;"
    yield "}"
    yield f"*faults += is_overwritten(arena - {_ALIGNMENT});"
    yield f"*faults += is_overwritten(arena + {built.arena_bytes}u);"
    yield "break;"


def _pack_inputs(selector: int, compiled: _CompiledCase, size: int) -> np.ndarray:
    inputs = compiled.case.specimen.example.inputs
    content = b"".join(tensor.tobytes() for tensors in inputs for tensor in tensors)
    head = bytes([selector]).ljust(_ALIGNMENT)
    return np.frombuffer((head + content).ljust(size), np.uint8)


def _compare(compiled: _CompiledCase, content: bytes) -> str:
    program = compiled.built.program
    values = [program.values[number] for number in program.outputs]
    layout = np.dtype(
        [
            (f"output{n}", v.dtype.value, (v.nbytes // v.dtype.itemsize,))
            for n, v in enumerate(values)
        ]
    )
    outputs = np.frombuffer(content, layout, INFERENCES)
    return compiled.case.specimen.example.find_difference([[*record] for record in outputs])
