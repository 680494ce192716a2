"""Runs a linked test harness in Unicorn, through the program `unicorn_script.py`."""

from __future__ import annotations

import json
from pathlib import Path

from tinymlaas.contract.device import CapabilityClass, Fpu
from tinymlaas.contract.errors import ToolchainError
from tinymlaas.module.verify.cycles.trace import TRACE_FILE, Trace
from tinymlaas.module.verify.run_job import INPUTS, OUTPUTS, RunFolder
from tinymlaas.system import tool_paths, tools
from tinymlaas.targets.cores import record_of
from tinymlaas.targets.machines import Machine
from tinymlaas.targets.simulator_choice import COUNTER_ADDRESS, unicorn_folder

_SCRIPT = Path(__file__).with_name("unicorn_script.py")
_OWN_ERROR = 70  # the exit status if Unicorn or the script has failed, and not the module
_SETTINGS = "unicorn.json"
_HOOKS = "hooks.dll"  # Windows needs this suffix, and other systems ignore it

# Instructions as a mask and a value for their first four bytes, read as a little-endian number.
_Patterns = tuple[tuple[int, int], ...]
# Armv7-M Architecture Reference Manual, A5.2, A5.3 and A6.4.
_THUMB_FLOAT: _Patterns = ((0x0E00EC00, 0x0A00EC00),)
# These fault if their address is no multiple of four (A3.2.1). Unicorn lets them pass.
_THUMB_WORD_ALIGNED: _Patterns = (
    (0xF000, 0xC000),  # ldm, stm
    (0xF600, 0xB400),  # push, pop
    (0xFE40, 0xE800),  # ldm.w, stm.w
    (0xFF40, 0xE940),  # ldrd, strd with an offset
    (0xFF60, 0xE860),  # and post-indexed
    (0x0E00FE00, 0x0A00EC00),  # vldr, vstr, vldm, vstm
)
# The RISC-V unprivileged specification, "RV32/64G Instruction Set Listings" and "RVC".
_RISCV_DOUBLE: _Patterns = (
    (0x0000705F, 0x00003007),  # fld, fsd
    (0x06000073, 0x02000043),  # fused multiply-adds
    (0x0600007F, 0x02000053),  # all other arithmetic
    (0xFFF0007F, 0x40100053),  # fcvt.s.d
    (0x6003, 0x2000),  # c.fld, c.fsd
    (0x6003, 0x2002),  # c.fldsp, c.fsdsp
)


def run_program(
    bench: RunFolder, machine: Machine, program: Path, hooks: bytes, trace: Trace | None
) -> tools.CompletedTool:
    """Run `program` on `machine` with the compiled `hooks`; runs in the sandbox.

    Raises:
        ToolchainError: Unicorn cannot be loaded, or has failed.
        RunFailed: the program did not end in time.
    """
    target = bench.module.target
    thumb = bool(record_of(target.core).thumb)
    settings = {
        "packages": str(unicorn_folder()),
        "program": program.name,
        "hooks": _HOOKS,
        "inputs": INPUTS,
        "outputs": OUTPUTS,
        "thumb": thumb,
        "cpu": machine.unicorn_cpu,
        "flash": (machine.flash.origin, machine.flash.length),
        "ram": (machine.ram.origin, machine.ram.length),
        "counter": COUNTER_ADDRESS,
        "absent": [n for pattern in _absent_instructions(target, thumb=thumb) for n in pattern],
        "word_aligned": [n for pattern in _THUMB_WORD_ALIGNED for n in pattern],
        "trace": trace.settings() if trace else (),
        "trace_file": TRACE_FILE,
        "own_error": _OWN_ERROR,
    }
    (bench.folder / _SETTINGS).write_text(json.dumps(settings), encoding="utf-8", newline="\n")
    (bench.folder / _HOOKS).write_bytes(hooks)
    command = [tool_paths.python_executable(), "-I", "-S", str(_SCRIPT), _SETTINGS]
    done = bench.run_command(command, machine.name, simulated=True)
    if done.returncode == _OWN_ERROR:
        raise ToolchainError(
            f"Unicorn has failed: {done.stderr.strip()[:200]}. "
            "Run 'tinymlaas doctor' to check the tools"
        )
    return done


def _absent_instructions(target: CapabilityClass, *, thumb: bool) -> _Patterns:
    """Return the instructions that Unicorn's core runs, although they fault on `target`."""
    if not thumb:
        return _RISCV_DOUBLE
    return _THUMB_FLOAT if target.fpu is Fpu.NONE else ()
