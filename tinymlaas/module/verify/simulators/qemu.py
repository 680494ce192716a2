"""Runs a linked test harness in qemu-system, whose timers count instructions."""

from __future__ import annotations

from pathlib import Path

from tinymlaas.module.verify.cycles.trace import Trace
from tinymlaas.module.verify.run_job import RunFolder
from tinymlaas.system import tool_versions, tools
from tinymlaas.targets.machines import Machine

# QEMU reserves 1 GiB for translated code by default. When this is full, it translates again.
_TRANSLATION_MIB = 128


def run_program(
    bench: RunFolder, machine: Machine, program: Path, trace: Trace | None
) -> tools.CompletedTool:
    """Run `program` on `machine`; runs in the sandbox."""
    command = [
        tools.require(machine.emulator, machine.package),
        *machine.arguments,
        *("-nodefaults", "-display", "none", "-serial", "none", "-monitor", "none"),
        *("-semihosting-config", "enable=on,target=native"),
        *("-accel", f"tcg,tb-size={_TRANSLATION_MIB}"),
        *("-icount", f"shift={machine.clock.shift}", "-kernel", program.name),
    ]
    plugin = trace.prepare() if trace else ()
    done = bench.run_command([*command, *plugin], machine.name, simulated=True)
    if done.returncode != 0 and "plugin" in done.stderr:  # a QEMU built without plugins
        done = bench.run_command(command, machine.name, simulated=True)
    return done


def version(machine: Machine) -> str:
    """Return the version line of the emulator of `machine`."""
    emulator = tools.require(machine.emulator, machine.package)
    return tool_versions.read_once(emulator, lambda: _ask_version(emulator))


def _ask_version(emulator: str) -> str:
    result = tools.run([emulator, "--version"], Path(emulator).parent, 30.0)
    return result.stdout.splitlines()[0] if result.stdout else Path(emulator).name
