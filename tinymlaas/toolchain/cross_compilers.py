"""Defines the cross compiler for each core."""

from __future__ import annotations

import functools
import os
import platform
from dataclasses import dataclass
from pathlib import Path

from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.errors import ToolchainError
from tinymlaas.system import tool_paths, tools
from tinymlaas.toolchain import cflags

_PROBE_TIMEOUT = 30.0
_FORMATS = {b"\x7fELF\x01\x01": "elf32-little", b"\x7fELF\x02\x01": "elf64-little"}


@dataclass(frozen=True)
class Toolchain:
    """A gcc with its C library.

    `prefix` is the start of all its tools' names, `packages` are their Debian packages. `probe` is
    a file of the C library that gcc must find, `specs` are the flags that choose this library.
    `elf_machine` is the machine in the ELF header of its objects. `compiler` is the tool whose
    version is the toolchain's. `headers` stand in for those of a C library.
    """

    prefix: str
    packages: str
    probe: str
    elf_machine: tuple[str, ...]
    specs: tuple[str, ...] = ()
    compiler: str = "gcc"
    headers: Path | None = None

    def tool(self, name: str) -> str:
        """Return the path of a tool (``gcc``, ``ar``).

        Raises:
            ToolchainError: it is not installed; the reason names the Debian packages.
        """
        found = tools.require(self.prefix + name, self.packages)
        if name == "g++" and Path(found).parent != (own := Path(self.tool("gcc")).parent):
            raise ToolchainError(f"{own} has {self.prefix}gcc, but no {self.prefix}g++ for C++")
        return found

    def version(self) -> str:
        """Return the compiler's version line.

        Raises:
            ToolchainError: the compiler or its C library is not installed.
        """
        return _version(self, self.tool(self.compiler))

    def cflags(self, target: CapabilityClass) -> tuple[str, ...]:
        """Return the flags for every source for `target`."""
        rolled = ("-fno-unroll-loops",) if self.compiler == "clang" else ()  # as gcc's -O2
        return (*self.specs, *cflags.machine_flags(target), *cflags.BASE, *rolled)


_ARM = Toolchain(
    prefix="arm-none-eabi-",
    packages="gcc-arm-none-eabi libnewlib-arm-none-eabi",
    probe="libc.a",
    elf_machine=("EM_ARM",),
)
_RISCV = Toolchain(
    prefix="riscv64-unknown-elf-",
    packages="gcc-riscv64-unknown-elf picolibc-riscv64-unknown-elf",
    probe="picolibc.specs",
    elf_machine=("EM_RISCV",),
    specs=("--specs=picolibc.specs",),
)
_AVR = Toolchain("avr-", "gcc-avr avr-libc binutils-avr", "libm.a", ("EM_AVR",))
_HOST = Toolchain("", "gcc libc6-dev binutils", "libc.so", ("EM_X86_64", "EM_AARCH64"))


def _linux(triple: str, debian: str, machine: str) -> Toolchain:
    packages = f"gcc-{triple.replace('_', '-')} libc6-dev-{debian}-cross qemu-user"
    return Toolchain(f"{triple}-", packages, "libc.a", (machine,))


_RISCV64 = _linux("riscv64-linux-gnu", "riscv64", "EM_RISCV")
_X86_64 = _linux("x86_64-linux-gnu", "amd64", "EM_X86_64")
_WASM = Toolchain(
    "", "clang lld wasi-libc nodejs", "libc.a", ("WebAssembly",), ("--target=wasm32-wasi",), "clang"
)
_RUNNERS = {
    Core.AARCH64: "qemu-aarch64",
    Core.ARMV7: "qemu-arm",
    Core.RV64GC: "qemu-riscv64",
    Core.RV64GCV: "qemu-riscv64",
    Core.WASM32: "node",
}
if platform.machine() == "x86_64":
    _X86_64 = _HOST
else:
    _RUNNERS[Core.X86_64] = "qemu-x86_64"

# Debian has neither a gcc nor a C library for MSP430.
MSP430_RUNTIME = Path(__file__).parent / "firmware" / "msp430"
_MSP430 = Toolchain(
    "",
    "clang lld",
    "",
    ("EM_MSP430",),
    ("--target=msp430", "-nostdlibinc"),
    "clang",
    MSP430_RUNTIME,
)
_ARCHIVER = Toolchain("", "binutils", "", ("EM_MSP430",), compiler="ar")

_TOOLCHAINS: dict[Core, Toolchain] = {
    Core.CORTEX_M0: _ARM,
    Core.CORTEX_M0PLUS: _ARM,
    Core.CORTEX_M3: _ARM,
    Core.CORTEX_M4: _ARM,
    Core.CORTEX_M7: _ARM,
    Core.CORTEX_M33: _ARM,
    Core.CORTEX_M55: _ARM,
    Core.RV32IMAC: _RISCV,
    Core.RV32IMC: _RISCV,
    Core.AVR: _AVR,
    Core.MSP430: _MSP430,
    Core.HOST: _HOST,
    Core.AARCH64: _linux("aarch64-linux-gnu", "arm64", "EM_AARCH64"),
    Core.ARMV7: _linux("arm-linux-gnueabihf", "armhf", "EM_ARM"),
    Core.RV64GC: _RISCV64,
    Core.RV64GCV: _RISCV64,
    Core.X86_64: _X86_64,
    Core.WASM32: _WASM,
}


def without_plugins(objects: Path) -> tuple[str, ...]:
    """Return options for `ar` and `nm` on what is made of the objects in this folder.

    Unless told the format they load all linker plugins, and LLVM's takes longer than their work.
    Only an object for link-time optimisation (sections ``.gnu.lto_…``) needs one for its symbols.
    """
    contents = [path.read_bytes() for path in objects.iterdir()]
    formats = {None if b".gnu.lto_" in each else _FORMATS.get(each[:6]) for each in contents}
    return (f"--target={formats.pop()}",) if len(formats) == 1 and None not in formats else ()


def cores_by_toolchain() -> dict[Toolchain, list[Core]]:
    """Return all toolchains, installed or not, each with its cores."""
    found: dict[Toolchain, list[Core]] = {}
    for core, toolchain in _TOOLCHAINS.items():
        found.setdefault(toolchain, []).append(core)
    return found


def runner_of(core: Core) -> str | None:
    """Return the program that runs a hosted core's code; None if this machine does so itself."""
    return _RUNNERS.get(core)


def check_installed(core: Core) -> None:
    """Raise a ToolchainError that names all packages, if a Linux core or WebAssembly lacks one."""
    if core not in _RUNNERS:
        return
    toolchain = _TOOLCHAINS[core]
    try:
        toolchain.version()
        for tool in (_RUNNERS[core], *["wasm-ld"] * (core is Core.WASM32)):
            tools.require(tool, toolchain.packages)
    except ToolchainError:
        raise ToolchainError(
            f"the tools for {core} are not installed: apt-get install {toolchain.packages}"
        ) from None


def cannot_link(core: Core, *, objects: bool = False) -> str | None:
    """Return why modules for `core` cannot be linked here; None if they can.

    `objects` that a compiler has made for MSP430 may need any memory model and run-time library.
    """
    if core is not Core.MSP430:
        return None
    if not all(map(tool_paths.find, ("clang", "ld.lld", "mspdebug"))):
        return f"modules for {core.value} cannot be linked: apt-get install clang lld mspdebug"
    return (
        f"modules for {core.value} cannot be linked from objects, only from C" if objects else None
    )


def toolchain_for(core: Core) -> Toolchain:
    """Return the toolchain for `core`.

    Raises:
        ToolchainError: that for MSP430 is not installed.
    """
    reason = cannot_link(core)
    if reason is not None:
        raise ToolchainError(reason)
    return _TOOLCHAINS[core]


def archiver_for(core: Core, *, objects: bool = False) -> Toolchain:
    """Return a toolchain that can at least put objects for `core` into a library."""
    return _ARCHIVER if cannot_link(core, objects=objects) else _TOOLCHAINS[core]


@functools.cache
def _version(toolchain: Toolchain, gcc: str) -> str:
    here = Path(os.sep)
    if toolchain.probe:
        _find_libc(toolchain, gcc, here)
    done = tools.run([gcc, "--version"], here, _PROBE_TIMEOUT)
    if done.returncode != 0 or not done.stdout:
        raise ToolchainError(f"{Path(gcc).name} --version failed: {done.stderr}")
    return done.stdout.splitlines()[0].strip()


def _find_libc(toolchain: Toolchain, gcc: str, here: Path) -> None:
    target = [flag for flag in toolchain.specs if flag.startswith("--target")]
    found = tools.run([gcc, *target, f"-print-file-name={toolchain.probe}"], here, _PROBE_TIMEOUT)
    if found.returncode != 0 or not os.path.isabs(found.stdout.strip()):
        if any(map(Path(gcc).is_relative_to, tool_paths.chosen())):
            raise ToolchainError(f"{gcc} finds no {toolchain.probe}: it lacks that C library")
        raise ToolchainError(
            f"{Path(gcc).name} has no C library: apt-get install {toolchain.packages}"
        )
