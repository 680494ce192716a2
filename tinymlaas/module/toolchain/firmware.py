"""Compiles the firmware around a module (once for each core), and links it.

The parts are our own sources, compiled in jobs that see nothing else. The job that needs the image
also links it: `link_image` and all below it runs in the sandbox.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from tinymlaas import sandbox
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.errors import CompilerCrashed, ToolchainError, ToolNotInstalled
from tinymlaas.module.toolchain import object_cache, xtensa
from tinymlaas.module.toolchain.cross_compilers import ZigToolchain, toolchain_for
from tinymlaas.module.toolchain.library_job import compile_source, first_error
from tinymlaas.sandbox import WorkKind, job_files
from tinymlaas.sandbox.job_files import Files
from tinymlaas.system import tools
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of, record_of

FIRMWARE_DIR = Path(__file__).parent / "firmware"
FIRMWARE = "firmware.elf"
_LIBRARY = "lib/lib{name}.a"
ARENA_SYMBOL = "tinymlaas_arena"
_LINK_TIMEOUT = 300.0
_NO_MEMORY = "memory exhausted"  # as GNU ld says it
# In the words of GNU ld and of LLD.
UNDEFINED = re.compile(r"undefined (?:reference to [`']|(?:hidden )?symbol: )([^'\r\n]+)")
# Linker messages which mean that the image is too large for its memory map.
_OVERFLOW = (
    "overflowed by",
    "will not fit in region",
    "is not within region",
    "relocation truncated to fit",
    "out of range:",
)

# The C through which the firmware finds any module's arena and functions.
_TABLE = """\
#include "{name}.h"
#include "module_table.h"
#define ARENA_BYTES ({upper}_ARENA_BYTES ? {upper}_ARENA_BYTES : 1u)
#define GUARD_BYTES (({guard}u + {upper}_ARENA_ALIGN - 1u) & ~({upper}_ARENA_ALIGN - 1u))
uint8_t tinymlaas_arena[ARENA_BYTES + 2u * GUARD_BYTES]
    __attribute__((section(".bss.tinymlaas_arena"), aligned({upper}_ARENA_ALIGN)));
const struct module_table tinymlaas_module = {{
    tinymlaas_arena + GUARD_BYTES, {upper}_ARENA_BYTES,
    {name}_init, {name}_input, {name}_invoke, {name}_output,
}};
int32_t tinymlaas_restart(void) {{
#ifdef {upper}_STATEFUL
  return {name}_reset();
#else
  return {name}_init(tinymlaas_arena + GUARD_BYTES);
#endif
}}
"""


class LinkOverflow(ToolchainError):
    """The image does not fit the memory map of its linker script."""

    leaves_sandbox = True


class LinkRejected(ToolchainError):
    """The linker rejects the module's code, and not for its size."""

    is_defect = True
    leaves_sandbox = True


class CannotLink(ToolchainError):
    """The module needs more than the toolchain here has, but the vendor's may link it."""

    leaves_sandbox = True


class ModuleFiles(Protocol):
    """A module's files for the linker: ``lib<name>.a`` and its header."""

    @property
    def library(self) -> bytes:
        """The static library."""

    @property
    def header(self) -> bytes:
        """The header with the module's interface."""


@dataclass(frozen=True)
class LinkInputs:
    """The inputs for linking a test firmware: a module's library and header, and `parts`.

    `parts` are the objects of the firmware around the module, by name. A driver will define
    `driver_symbols`.
    """

    name: str
    target: CapabilityClass
    library: bytes
    header: bytes
    parts: Files
    driver_symbols: tuple[str, ...] = ()


def startup_sources(core: Core) -> tuple[Path, ...]:
    """Return the start-up files of `core`; none if the C library has its own."""
    if family_of(core) is CoreFamily.AVR or core.hosted:
        return ()
    # A toolchain without a C library names a folder with our own run-time sources.
    if runtime := record_of(core).tools.runtime:
        return (
            *sorted((FIRMWARE_DIR / runtime).glob("*.[cS]")),
            FIRMWARE_DIR.parent / "image" / "math.c",
        )
    if family_of(core) is CoreFamily.RV32:
        return (FIRMWARE_DIR / "start_riscv.S", FIRMWARE_DIR / "start_riscv.c")
    if family_of(core) is CoreFamily.XTENSA:
        return (
            *sorted((FIRMWARE_DIR / "xtensa").glob("*.[cS]")),
            FIRMWARE_DIR / "start_riscv.c",  # nothing in it is particular to RISC-V
            FIRMWARE_DIR.parent / "image" / "soft_float.c",
        )
    return (FIRMWARE_DIR / "start_cortex_m.c",)


def firmware_objects(
    sources: Sequence[Path],
    target: CapabilityClass,
    *,
    defines: Sequence[str] = (),
    cache: Path | None = None,
) -> Files:
    """Return the objects of our firmware's `sources` for `target`, from `cache` if possible.

    The cache key includes the toolchain, the flags, the source and all headers beside it.

    Raises:
        ToolchainError: the toolchain is missing or failed, or an object cannot be stored.
    """
    toolchain = toolchain_for(target.core)
    flags = (*toolchain.cflags(target), *(f"-D{define}" for define in defines))
    words = (toolchain.version(), *flags)
    keys = {
        path: object_cache.make_key((*words, path.name), _with_headers(path)) for path in sources
    }
    object_of = {path: object_cache.load(cache, key) for path, key in keys.items()}
    missing = [path for path, cached_object in object_of.items() if cached_object is None]
    if missing:
        new_objects = sandbox.call(
            compile_sources,
            target.core,
            [str(path) for path in missing],
            flags,
            step=WorkKind.COMPILE,
            what="compiling the firmware's parts",
        )
        for path, content in zip(missing, new_objects, strict=True):
            object_cache.store_object(cache, keys[path], content)
            object_of[path] = content
    return {f"{path.name}.o": content for path, content in object_of.items() if content is not None}


def _with_headers(source: Path) -> Files:
    """Return the contents of a firmware source file and of all headers that it may include."""
    paths = (source, *source.parent.glob("*.h"), *FIRMWARE_DIR.glob("*.h"))
    return {path.name: path.read_bytes() for path in paths}


def compile_sources(core: Core, sources: Sequence[str], flags: tuple[str, ...]) -> list[bytes]:
    """Return the objects of our own `sources`; runs in the sandbox."""
    return [_compile_firmware_source(core, Path(source), flags) for source in sources]


def _compile_firmware_source(core: Core, source: Path, flags: tuple[str, ...]) -> bytes:
    object_path = Path(f"{source.name}.o")
    # Firmware needs assembly statements, which are GNU C.
    language = ("-std=gnu11",) if source.suffix == ".c" else ()
    local = (*flags, f"-I{FIRMWARE_DIR}")
    compile_source(
        toolchain_for(core), local, str(source), object_path.name, Path(), language=language
    )
    return object_path.read_bytes()


def function_table_source(name: str, guard: int = 0) -> str:
    """Return the C source of the table with the module's functions, and of its arena.

    At least `guard` bytes on each side of the arena belong to nothing else.
    """
    return _TABLE.format(name=name, upper=name.upper(), guard=guard)


def write_link_inputs(module: LinkInputs, folder: Path, guard: int = 0) -> list[str]:
    """Write a module and its test firmware's objects into `folder`; return the objects' paths.

    The folder must be empty.

    A table of the module's functions and arena is added; see `function_table_source` for `guard`.
    """
    parts = {f"parts/{name}": content for name, content in module.parts.items()}
    source = "module_table.c"
    table_object = "module_table.o"
    written = {
        _LIBRARY.format(name=module.name): module.library,
        f"include/{module.name}.h": module.header,
        source: function_table_source(module.name, guard).encode(),
    }
    job_files.write(folder, written | parts)
    toolchain = toolchain_for(module.target.core)
    flags = (*toolchain.cflags(module.target), f"-I{FIRMWARE_DIR}", "-Iinclude")
    compile_source(toolchain, flags, source, table_object, folder)
    return [*parts, table_object]


def link_image(
    module: LinkInputs,
    around: Sequence[str],
    folder: Path,
    *,
    script: str | None,
    extra: Sequence[str] = (),
) -> Path:
    """Link the objects `around` with the module in `folder`; return the executable.

    Its map is written beside it (``.map``).

    Raises:
        LinkOverflow: the image does not fit the script's regions.
        CompilerCrashed: the module needs symbols that no library has.
        ToolchainError: the linker failed in another way.
    """
    target = module.target
    # No driver is linked here, so its symbols get a placeholder address.
    extra = (*extra, *(f"-Wl,--defsym={symbol}=main" for symbol in module.driver_symbols))
    if family_of(target.core) is CoreFamily.MSP430:
        return _link_with_lld(module, around, folder, script or "", extra)
    toolchain = toolchain_for(target.core)
    image = folder / FIRMWARE
    # Xtensa code is linked with the toolchain of the ESP8266 (LX106); see `xtensa`.
    is_xtensa = family_of(target.core) is CoreFamily.XTENSA
    flags = xtensa.LINK_FLAGS if is_xtensa else toolchain.cflags(target)
    command = ["-Wl,--gc-sections"]
    if script is not None:
        path = folder / "firmware.ld"
        path.write_text(script, encoding="utf-8", newline="\n")
        command += ["-nostartfiles", "-T", path.name, "-Wl,--no-warn-rwx-segments"]
    elif target.core.hosted and "-static" not in extra:
        command += ["-pie", "-Wl,-z,now"]  # lazy binding would use the measured stack
    command += [*extra, "-Wl,-Map=firmware.map", "-o", image.name, *around]
    command += [_LIBRARY.format(name=module.name), "-lm"]
    done = tools.run(toolchain.link_command(flags, command), folder, _LINK_TIMEOUT)
    if done.returncode == 0:
        return image
    if any(sign in done.stderr for sign in _OVERFLOW):
        raise LinkOverflow(first_error(done.stderr))
    missing = sorted(set(UNDEFINED.findall(done.stderr)))
    if missing and isinstance(toolchain, ZigToolchain):
        raise ToolNotInstalled(
            f"the module needs {', '.join(missing[:5])}, and zig has no whole C library to link "
            "it with",
            remedy=f"apt-get install {toolchain.packages}",
        )
    if missing:
        raise CompilerCrashed(
            f"the module needs {', '.join(missing[:5])}, which no library for {target.core.value} "
            "has (a module has no heap and makes no system call)"
        )
    linker = Path(toolchain.path("gcc")).name
    error = ToolchainError if _NO_MEMORY in done.stderr else LinkRejected
    raise error(f"{linker} cannot link the module: {first_error(done.stderr)}")


def _link_with_lld(
    module: LinkInputs, around: Sequence[str], folder: Path, script: str, extra: Sequence[str]
) -> Path:
    """Link a firmware image by calling ld.lld directly, without a C library (for MSP430).

    clang's driver would look for the vendor's linker. Otherwise this is like `link_image`.
    """
    (folder / "firmware.ld").write_text(script, encoding="utf-8", newline="\n")
    command = [
        toolchain_for(module.target.core).path("ld.lld"),
        "--gc-sections",
        "--threads=1",
        "-n",
    ]
    command += [
        *(flag.removeprefix("-Wl,") for flag in extra),
        "-Tfirmware.ld",
        "-Map=firmware.map",
    ]
    command += ["-o", FIRMWARE, *around, _LIBRARY.format(name=module.name)]
    done = tools.run(command, folder, _LINK_TIMEOUT)
    if missing := sorted(set(UNDEFINED.findall(done.stderr))):
        raise CannotLink(
            f"the module cannot be linked here: it needs {', '.join(missing[:5])}; "
            "link it with the vendor's toolchain"
        )
    if done.returncode == 0:
        return folder / FIRMWARE
    overflow = any(sign in done.stderr for sign in _OVERFLOW)
    raise (LinkOverflow if overflow else ToolchainError)(f"ld.lld: {first_error(done.stderr)}")
