"""Makes a Cortex-M library linkable with both the hard and the softfp float ABI.

Firmware passes floats in the registers of the FPU (``hard``) or not (``softfp``), and a linker
refuses to mix the two. A module's own interface has no floats, so it fits both unless it calls
functions such as expf. The objects of such a module say so: their build attribute Tag_ABI_VFP_args
is 3, "code is compatible with both" (Addenda to the ABI for the Arm Architecture).
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path

from tinymlaas.contract.device import CapabilityClass, FloatAbi, Fpu
from tinymlaas.contract.errors import ToolchainError
from tinymlaas.module.toolchain.cross_compilers import Toolchain, ZigToolchain, no_plugin_options
from tinymlaas.module.toolchain.elf_symbols import ElfObject, undefined_symbols
from tinymlaas.system import tools
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of

# Code that does not use the FPU (soft) passes floats as softfp does.
_OTHER_ABIS = {
    FloatAbi.HARD: FloatAbi.SOFTFP,
    FloatAbi.SOFTFP: FloatAbi.HARD,
    FloatAbi.SOFT: FloatAbi.HARD,
}
_SECTION = ".ARM.attributes"
_TIMEOUT = 60.0

# Functions without floats, or helpers of Arm's run-time ABI, which use the same registers in both
# cases.
_NEUTRAL = re.compile(r"mem(cpy|move|set|cmp)|str(len|cmp)|abort|(__aeabi|__gnu|ethosu)_\w+")

# The functions from float to float, for which `_ADAPTER` can be written. An adapter is called with
# the hard convention, and calls the firmware's softfp function.
_UNARY = frozenset(("expf", "logf", "sqrtf", "tanhf"))
_ADAPTER = (
    'float %s(float);\n__attribute__((pcs("aapcs-vfp"))) float %s(float x) { return %s(x); }\n'
)

# An object compiled with the library's flags has its attributes, but for this one.
MARK_SOURCE = b'__asm__(".eabi_attribute 28, 3"); /* Tag_ABI_VFP_args */\n'


def with_other_abi(target: CapabilityClass) -> CapabilityClass | None:
    """Return the Cortex-M `target` with the opposite float ABI; None if it has only one."""
    if target.fpu is Fpu.NONE or family_of(target.core) is not CoreFamily.CORTEX_M:
        return None
    return target.model_copy(update={"float_abi": _OTHER_ABIS[target.float_abi]})


def abi_dependent_calls(library: Path, name: str) -> set[str]:
    """Return the functions that the library of module `name` calls and that may depend on the ABI.

    Raises:
        DamagedObject: the library cannot be read.
    """
    called = undefined_symbols([library.read_bytes()])
    return {
        symbol
        for symbol in called
        if not (symbol.startswith(f"{name}_") or _NEUTRAL.fullmatch(symbol))
    }


def convert_to_softfp(
    library: Path,
    name: str,
    calls: set[str],
    toolchain: Toolchain,
    flags: tuple[str, ...],
    mark: bytes,
) -> bytes:
    """Convert a hard-float library for softfp firmware, by routing its `calls` through adapters.

    Empty if that cannot be done, so that the sources must be compiled again. For `mark` see
    `mark_neutral`.

    Raises:
        ToolchainError: a tool failed.
    """
    if "-mfloat-abi=hard" not in flags or not calls <= _UNARY:
        return b""
    cwd = library.parent
    copy = library.with_name("softfp.a")
    names = {call: f"{name}_softfp_{call}" for call in sorted(calls)}
    (cwd / "softfp.c").write_text(
        "".join(_ADAPTER % (call, adapter, call) for call, adapter in names.items()), newline="\n"
    )
    if isinstance(toolchain, ZigToolchain):
        _archive_marked_objects(copy, names, toolchain, mark, cwd)
    else:
        renamed = (f"--redefine-sym={call}={adapter}" for call, adapter in names.items())
        _run([toolchain.path("objcopy"), "-D", *renamed, library.name, copy.name], cwd)
        mark_neutral(copy, toolchain, mark, cwd)
    _run(toolchain.command("gcc", (*flags, "-mfloat-abi=softfp", "-c", "softfp.c")), cwd)
    toolchain.finish_object(cwd / "softfp.o")
    _add_to_archive(copy, ["softfp.o"], toolchain, cwd)
    return copy.read_bytes()


def mark_neutral(library: Path, toolchain: Toolchain, mark: bytes, cwd: Path) -> None:
    """Mark every object of `library` as compatible with both ABIs.

    `mark` is the object of `MARK_SOURCE`, compiled with the library's flags.

    Raises:
        ToolchainError: a tool failed.
    """
    if isinstance(toolchain, ZigToolchain):
        _archive_marked_objects(library, {}, toolchain, mark, cwd)
        return
    (cwd / "float_abi.bin").write_bytes(_attributes_of(mark))
    update = ("-D", "--update-section", f"{_SECTION}=float_abi.bin", library.name)
    _run(toolchain.command("objcopy", update), cwd)


def _attributes_of(mark: bytes) -> bytes:
    """Return the build attributes of `mark`, the compiled `MARK_SOURCE`."""
    mark_object = ElfObject(mark)
    return mark_object.section_content(mark_object.find_section(_SECTION) or 0)


def _archive_marked_objects(
    library: Path, names: Mapping[str, str], toolchain: Toolchain, mark: bytes, cwd: Path
) -> None:
    """Mark the objects in ``obj`` as neutral, rename their symbols, and put them into `library`.

    This is for zig, whose objcopy can do neither.
    """
    attributes = _attributes_of(mark)
    objects = sorted(f"obj/{path.name}" for path in (cwd / "obj").iterdir())
    for path in (cwd / relative_path for relative_path in objects):
        elf_object = ElfObject(ElfObject(path.read_bytes()).rename_symbols(names))
        if (section := elf_object.find_section(_SECTION)) is not None:
            path.write_bytes(elf_object.replace_section(section, attributes))
    _add_to_archive(library, objects, toolchain, cwd)


def _add_to_archive(library: Path, objects: list[str], toolchain: Toolchain, cwd: Path) -> None:
    # Add the objects, create the archive if need be, index it, and write no times or owners.
    options = ("rcsD", *no_plugin_options(toolchain, cwd / "obj"))
    _run(toolchain.command("ar", (*options, library.name, *objects)), cwd)


def _run(command: list[str], cwd: Path) -> None:
    done = tools.run(command, cwd, _TIMEOUT)
    if done.returncode != 0:
        raise ToolchainError(
            f"{Path(command[0]).name} failed: {done.stderr.strip()[:200]}. "
            "Run 'tinymlaas doctor' to check the tools"
        )
