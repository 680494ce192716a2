"""Finds the cross compiler of a core on this machine: the system's, or zig from PyPI.

A toolchain's fields come from `CrossTools`. `packages` are its Debian packages, `specs` are the
flags that choose its C library, and `probe` is a file that this library must have.
"""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from pathlib import Path

from tinymlaas.contract.compiler_names import NATIVE
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.errors import MachineFault, ToolchainError, ToolNotInstalled
from tinymlaas.module.toolchain import cflags
from tinymlaas.module.toolchain.elf_symbols import ElfObject
from tinymlaas.system import extras, tool_paths, tool_versions, tools, zig
from tinymlaas.system.host import require_linux
from tinymlaas.targets.core_record import CoreFamily, CrossTools
from tinymlaas.targets.cores import family_of, non_custom_cores, record_of

_FOR_MSP430 = "apt-get install clang lld mspdebug"
_PROBE_TIMEOUT = 30.0
# Maps the first six bytes of an ELF file (magic, class and byte order) to binutils' name for it.
_FORMATS = {b"\x7fELF\x01\x01": "elf32-little", b"\x7fELF\x02\x01": "elf64-little"}
# By ELF machine: clang's options, and the folder of musl's headers, which zig has for Linux.
_CLANG_TARGETS = {
    # Without -meabi gnu it would call __aeabi_memcpy, which not every C library has.
    "EM_ARM": (("--target=arm-none-eabi", "-meabi", "gnu"), "arm-linux-musl"),
    "EM_RISCV": (("--target=riscv32-unknown-elf",), "riscv32-linux-musl"),
}
_CLANG_FLAGS = (
    *("-nostdinc", "-fno-addrsig"),
    "-fgnuc-version=8",  # the kernels ask for unrolling from this version on
    *("-mllvm", "-pre-RA-sched=source"),  # for Armv6-M it would load all values first, and spill
)
_FLAGS_NOT_FOR_LLD = ("-nostartfiles", "-lm", "--no-warn-rwx-segments")
_ONLY_FOR_GCC = re.compile(
    r"--specs=.*|--param=.*|-fno-delete-null-pointer-checks"
    r"|-f(no-)?(tree-loop-distribute-patterns|ivopts|gcse|schedule-insns2?|move-loop-invariants)"
)


class Toolchain(CrossTools):
    """The C cross toolchain for a CPU core, as it is installed on this machine."""

    @property
    def headers(self) -> Path | None:
        """The folder of our own C headers, for a toolchain that has no C library; else None."""
        return Path(__file__).parent / "firmware" / self.runtime if self.runtime else None

    def path(self, name: str) -> str:
        """Return the path of a tool (``gcc``, ``ar``).

        Raises:
            ToolchainError: it is not installed; the reason names the Debian packages.
        """
        try:
            tool_path = tools.require(self.program(name), self.packages)
        except ToolNotInstalled as error:
            if self.program(name) not in tool_paths.ZIG_CAN_REPLACE:
                raise
            way = _how_to_use_zig()
            raise ToolNotInstalled.with_way_around(error.lack, way, error.remedy) from None
        if name == "g++" and Path(tool_path).parent != (
            gcc_folder := Path(self.path("gcc")).parent
        ):
            raise ToolchainError(
                f"{gcc_folder} has {self.prefix}gcc, but no {self.prefix}g++ for C++. "
                "Install that toolchain's C++ compiler"
            )
        return tool_path

    def command(self, name: str, flags: Sequence[str] = ()) -> list[str]:
        """Return the command that runs a tool with `flags`. Raises as `path` does."""
        return [self.path(name), *flags]

    def link_command(self, flags: Sequence[str], arguments: Sequence[str]) -> list[str]:
        """Return the command that links code compiled with `flags`; `arguments` are for gcc."""
        return self.command("gcc", (*flags, *arguments))

    def finish_object(self, path: Path) -> None:
        """Adapt an object that was just compiled to the linkers of firmware; gcc's need nothing."""

    def version(self) -> str:
        """Return the compiler's version line.

        Raises:
            ToolchainError: the compiler or its C library is not installed.
        """
        gcc = self.path(self.compiler)
        return tool_versions.read_once(gcc, lambda: _version(self, gcc), (self.probe, self.specs))

    def cflags(self, target: CapabilityClass) -> tuple[str, ...]:
        """Return the flags for every source for `target`."""
        machine = (*self.specs, *cflags.machine_flags(target))
        if not self.compiler.startswith("clang"):
            return (*machine, *cflags.BASE)
        base = (flag for flag in cflags.BASE if not _ONLY_FOR_GCC.fullmatch(flag))
        return (*machine, *base, "-fno-unroll-loops")  # as gcc's -O2


class ZigToolchain(Toolchain):
    """clang, LLD and ar from zig, in place of the gcc and binutils whose names begin with `prefix`.

    It has no C library: see `zig_runtime`. Its flags are spelt as gcc's, so that a module's
    manifest serves both toolchains.
    """

    def path(self, name: str) -> str:
        """Return the path of zig for ``zig`` or ``gcc``, else of the system's tool (``objdump``).

        Raises:
            ToolchainError: it is not installed.
        """
        return _require_zig() if name in ("zig", "gcc") else super().path(name)

    def command(self, name: str, flags: Sequence[str] = ()) -> list[str]:
        """Return the command for ``gcc``, ``ar`` or ``ld.lld``, without flags that clang lacks.

        Raises:
            ToolchainError: zig is not installed, or `name` is ``g++``.
        """
        program = _require_zig()
        if name == "g++":
            raise ToolNotInstalled(
                f"C++ needs {self.prefix}g++", remedy=f"apt-get install {self.packages}"
            )
        if name != "gcc":
            return [program, name, *flags]
        # Not `zig cc`, which takes other flags, and silently uses software floats.
        options, musl = _CLANG_TARGETS[self.elf_machine[0]]
        folders = ("include", f"libc/include/{musl}", "libc/include/generic-musl")
        return [
            *(program, "clang", *options, *_CLANG_FLAGS),
            *(f"-isystem{Path(program).parent / 'lib' / folder}" for folder in folders),
            *(flag for flag in flags if not _ONLY_FOR_GCC.fullmatch(flag)),
        ]

    def link_command(self, flags: Sequence[str], arguments: Sequence[str]) -> list[str]:
        """Return the command of LLD itself, since `zig clang` cannot start it."""
        # LLD takes the options that gcc would pass on, without their "-Wl,".
        words = [
            word
            for argument in arguments
            for word in (argument.split(",")[1:] if argument.startswith("-Wl,") else [argument])
            if word not in _FLAGS_NOT_FOR_LLD
        ]
        return self.command("ld.lld", ("--threads=1", "--nmagic", *words))

    def finish_object(self, path: Path) -> None:
        """Remove clang's mark for a stack that is not executable, which only an OS would read.

        If one object has it, GNU ld warns about all that lack it, as those of its C library do.
        """
        elf_object = ElfObject(path.read_bytes())
        if (note := elf_object.find_section(".note.GNU-stack")) is not None:
            path.write_bytes(elf_object.disable_section(note))

    def version(self) -> str:
        """Return the versions of zig and its clang, in the form of gcc's version line."""
        program = _require_zig()
        return tool_versions.read_once(program, lambda: _zig_version(program))

    def cflags(self, target: CapabilityClass) -> tuple[str, ...]:
        """Return the flags for every source for `target`; the last ones are gcc's defaults."""
        enums = ("-fshort-enums",) if "EM_ARM" in self.elf_machine else ()
        as_gcc = ("-fno-unroll-loops", "-fomit-frame-pointer", *enums)
        return (*cflags.machine_flags(target), *cflags.BASE, *as_gcc)


_TOOLCHAINS = {core: Toolchain(**vars(record_of(core).tools)) for core in Core}


def _choose_toolchain(core: Core) -> Toolchain:
    system_tools = _TOOLCHAINS[core]
    if tool_paths.uses_zig(system_tools.program(system_tools.compiler)):
        # The empty string is `probe`: zig has no C library to look for.
        return ZigToolchain(
            system_tools.prefix, system_tools.packages, "", system_tools.elf_machine
        )
    return system_tools


def _require_zig() -> str:
    if (program := zig.find_program()) is None:
        raise ToolNotInstalled("zig is not installed", remedy=extras.install_command(zig.EXTRA))
    return str(program)


def _how_to_use_zig() -> str:
    if zig.find_program() is None:
        return f"take a compiler from PyPI, without root: {extras.install_command(zig.EXTRA)}"
    return f"use zig, which is installed: remove {tool_paths.GCC} from {tool_paths.VARIABLE}"


def _zig_version(program: str) -> str:
    done = tools.run([program, "clang", "--version"], Path(program).parent, _PROBE_TIMEOUT)
    if (clang := re.search(r"clang version (\S+)", done.stdout)) is None:
        raise ToolchainError(
            f"zig clang --version failed: {done.stderr}. Run 'tinymlaas doctor' to check the tools"
        )
    return f"zig (clang {clang[1]}) {zig.package_version()}"


def host_compiler() -> list[str] | None:
    """Return the command of a C compiler for this machine: the system's, else zig; or None.

    It takes gcc's usual flags, and links too. Run it with `tools.run`, which gives zig a cache.
    zig first builds its start-up code there, which takes seconds: keep the result.
    """
    preference = tool_paths.chosen_toolchain()
    program = zig.find_program()
    system = tool_paths.find_tool("gcc") or tool_paths.find_tool("cc")
    if program is not None and (
        preference == tool_paths.ZIG or (preference is None and system is None)
    ):
        return [str(program), "cc"]
    return [system] if system else None


def why_toolchain_declines(compiler: str, core: Core) -> str | None:
    """Return why the code of the model compiler `compiler` is not built for `core` here, or None.

    Only our own kernels are tested with zig. Vendors' runtimes need C++ or a whole C library.
    """
    toolchain = _choose_toolchain(core)
    if compiler == NATIVE or not isinstance(toolchain, ZigToolchain):
        return None
    remedy = f"apt-get install {toolchain.packages}"
    if tool_paths.chosen_toolchain():
        remedy = f"remove {tool_paths.ZIG} from {tool_paths.VARIABLE}"
    return f"{compiler} needs {toolchain.prefix}gcc, as zig builds only {NATIVE}'s code: {remedy}"


def no_plugin_options(toolchain: Toolchain, objects: Path) -> tuple[str, ...]:
    """Return a ``--target`` option that stops GNU `ar` from loading linker plugins.

    Without the format it loads every plugin, and loading LLVM's takes longer than its work. The
    result is empty if the `objects` folder has mixed formats, or an object for link-time
    optimisation (sections ``.gnu.lto_…``), whose symbols need a plugin.
    """
    if isinstance(toolchain, ZigToolchain):
        return ("--format=gnu",)  # on macOS and Windows too
    contents = [path.read_bytes() for path in objects.iterdir()]
    formats = {
        None if b".gnu.lto_" in content else _FORMATS.get(content[:6]) for content in contents
    }
    return (f"--target={formats.pop()}",) if len(formats) == 1 and None not in formats else ()


def cores_by_toolchain() -> dict[Toolchain, list[Core]]:
    """Return all toolchains, installed or not, each with its cores."""
    cores_of: dict[Toolchain, list[Core]] = {}
    for core in non_custom_cores():
        cores_of.setdefault(_choose_toolchain(core), []).append(core)
    return cores_of


def check_installed(core: Core) -> None:
    """Check that the compiler and emulator for a Linux or WebAssembly core are installed.

    If one is missing, the ToolchainError names all Debian packages that are needed.
    On other systems than Linux, NeedsLinux refuses all cores but Cortex-M and RV32.
    """
    record = record_of(core)
    if record.family not in (CoreFamily.CORTEX_M, CoreFamily.RV32):  # what zig can build for
        require_linux(f"compiling for {core}")
    if record.runner is None:
        return
    toolchain = _TOOLCHAINS[core]
    try:
        toolchain.version()
        tools.require(record.runner, toolchain.packages)
        if record.family is CoreFamily.WASM:
            tools.require("wasm-ld", toolchain.packages)
    except ToolchainError:
        raise ToolNotInstalled(
            f"the tools for {core} are not installed",
            remedy=f"apt-get install {toolchain.packages}",
        ) from None


def why_cannot_link(core: Core, *, objects: bool = False) -> str | None:
    """Return why modules for `core` cannot be linked here; None if they can.

    `objects` that a compiler has made for MSP430 may need any memory model and run-time library.
    """
    if family_of(core) is CoreFamily.CUSTOM:
        return "only its vendor's tools compile and link for a custom core"
    if family_of(core) is not CoreFamily.MSP430:
        return None
    if not all(map(tool_paths.find_tool, ("clang", "ld.lld", "mspdebug"))):
        return f"modules for {core.value} cannot be linked: {_FOR_MSP430}"
    return (
        f"modules for {core.value} cannot be linked from objects, only from C" if objects else None
    )


def toolchain_for(core: Core) -> Toolchain:
    """Return the toolchain for `core`.

    Raises:
        ToolchainError: that for MSP430 is not installed.
    """
    if family_of(core) is CoreFamily.CUSTOM:
        raise ToolchainError(str(why_cannot_link(core)))
    if why_cannot_link(core):
        raise ToolNotInstalled(f"modules for {core.value} cannot be linked", remedy=_FOR_MSP430)
    return _choose_toolchain(core)


def archiver_for(core: Core, *, objects: bool = False) -> Toolchain:
    """Return a toolchain that can at least put objects for `core` into a library."""
    if why_cannot_link(core, objects=objects):
        # This machine's own `ar` serves: it has no prefix, and needs no C library to probe for.
        return Toolchain("", "binutils", "", _TOOLCHAINS[core].elf_machine, compiler="ar")
    return _choose_toolchain(core)


def _version(toolchain: Toolchain, gcc: str) -> str:
    cwd = Path(os.sep)
    if toolchain.probe:
        _check_libc_installed(toolchain, gcc, cwd)
    done = tools.run([gcc, "--version"], cwd, _PROBE_TIMEOUT)
    if done.returncode != 0 or not done.stdout:
        raise MachineFault(
            f"{Path(gcc).name} --version failed: {done.stderr}. "
            "Run 'tinymlaas doctor' to check the tools"
        )
    return done.stdout.splitlines()[0].strip()


def _check_libc_installed(toolchain: Toolchain, gcc: str, cwd: Path) -> None:
    # gcc prints an absolute path if it finds the file, and otherwise only the name.
    target = [flag for flag in toolchain.specs if flag.startswith("--target")]
    lookup = tools.run([gcc, *target, f"-print-file-name={toolchain.probe}"], cwd, _PROBE_TIMEOUT)
    if lookup.returncode != 0 or not os.path.isabs(lookup.stdout.strip()):
        if any(map(Path(gcc).is_relative_to, tool_paths.user_toolchain_folders())):
            raise ToolchainError(
                f"{gcc} finds no {toolchain.probe}: it lacks that C library. "
                "Install the library, or use a complete toolchain"
            )
        raise ToolNotInstalled(
            f"{Path(gcc).name} has no C library", remedy=f"apt-get install {toolchain.packages}"
        )
