"""Runs a linked test harness in qemu-system, whose timers count instructions."""

from __future__ import annotations

from pathlib import Path

from tinymlaas.module.toolchain import elf_image
from tinymlaas.module.verify.cycles.trace import Trace
from tinymlaas.module.verify.run_job import RunFolder
from tinymlaas.system import tool_versions, tools
from tinymlaas.targets.machines import Machine, VectorUnit

# QEMU reserves 1 GiB for translated code by default. When this is full, it translates again.
_TRANSLATION_MIB = 128
# In harness/traps_*.S and p4_pie_model.c, in the order in which cycles/vector_unit.h takes them.
_VECTOR_SYMBOLS = ("tinymlaas_run_on_host", "tinymlaas_vector_frame", "tinymlaas_pie_version")


def run_program(
    bench: RunFolder, machine: Machine, program: Path, library: bytes, trace: Trace | None
) -> tools.CompletedTool:
    """Run `program` on `machine`; runs in the sandbox.

    `library` is the plugin for the machine's vector unit, or empty.
    """
    command = [
        tools.require(machine.emulator, machine.package),
        *machine.arguments,
        *("-nodefaults", "-display", "none", "-serial", "none", "-monitor", "none"),
        *("-semihosting-config", "enable=on,target=native"),
        *("-accel", f"tcg,tb-size={_TRANSLATION_MIB}"),
        *("-icount", f"shift={machine.clock.shift}", "-kernel", program.name),
    ]
    plugin = trace.prepare() if trace else ()
    if library and machine.vector_unit:  # this plugin also traces
        plugin = _prepare_vector_unit(library, machine.vector_unit, program)
    done = bench.run_command([*command, *plugin], machine.name, simulated=True)
    if done.returncode != 0 and "plugin" in done.stderr:  # a QEMU built without plugins
        done = bench.run_command(command, machine.name, simulated=True)
    return done


def _prepare_vector_unit(library: bytes, unit: VectorUnit, program: Path) -> tuple[str, ...]:
    """Write the plugin `library` beside `program`; return QEMU's arguments."""
    (program.parent / "vector.so").write_bytes(library)
    bounds = (block.origin + offset for block in unit.memories for offset in (0, block.length))
    addresses = (*elf_image.symbol_addresses(program, _VECTOR_SYMBOLS), *bounds)
    return "-plugin", f"./vector.so,vector={':'.join(f'{address:x}' for address in addresses)}"


def version(machine: Machine) -> str:
    """Return the version line of the emulator of `machine`."""
    emulator = tools.require(machine.emulator, machine.package)
    return tool_versions.read_once(emulator, lambda: _ask_version(emulator))


def _ask_version(emulator: str) -> str:
    result = tools.run([emulator, "--version"], Path(emulator).parent, 30.0)
    return result.stdout.splitlines()[0] if result.stdout else Path(emulator).name
