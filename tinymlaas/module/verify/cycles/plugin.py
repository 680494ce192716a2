"""Compiles the libraries that run inside QEMU and Unicorn, once for each host.

They count and trace instructions, and execute the vector instructions of Espressif's chips.
"""

from __future__ import annotations

import platform
import re
import sys
import sysconfig
from collections.abc import Sequence
from pathlib import Path

from tinymlaas import sandbox
from tinymlaas.contract.errors import ToolchainError, ToolNotInstalled
from tinymlaas.module.toolchain import object_cache
from tinymlaas.module.toolchain.cross_compilers import host_compiler
from tinymlaas.sandbox import WorkKind
from tinymlaas.system import extras, tools, zig

_SOURCE = Path(__file__).with_name("trace_plugin.c")
_HOOKS = _SOURCE.with_name("unicorn_hooks.c")
_TRACER = _SOURCE.with_name("tracer.h")
_VECTOR_UNIT = _SOURCE.with_name("vector_unit.h")
_LIBRARY = "trace.dll" if sys.platform == "win32" else "trace.so"
_TIMEOUT = 120.0
_ZIG_PROCESSORS = {"amd64": "x86_64", "arm64": "aarch64"}
_SECOND_API = 9  # from this version on, QEMU refuses plugins of the first one


def get_trace_plugin(emulator: str, cache: Path | None, source: Path = _SOURCE) -> bytes | None:
    """Return the plugin for the QEMU with this version line; None if the host has no C compiler.

    Raises:
        ToolchainError: the compiler failed.
    """
    return _load_or_compile(source, emulator, host_compiler(), [_define_api(emulator)], cache)


def get_vector_plugin(emulator: str, model: Path, cache: Path | None) -> bytes | None:
    """Return a plugin like `get_trace_plugin`'s that also runs the harness's vector unit `model`.

    Raises:
        ToolchainError: the compiler failed.
    """
    flags = [_define_api(emulator), f'-DVECTOR_MODEL="../harness/{model.name}"']
    included = (_VECTOR_UNIT, model, model.with_name("port.h"))
    return _load_or_compile(_SOURCE, emulator, host_compiler(), flags, cache, included)


def _define_api(emulator: str) -> str:
    """Return the flag that names the interface of plugins for the QEMU with this version line."""
    major = re.search(r"version (\d+)", emulator)
    return f"-DAPI_VERSION={2 if major and int(major[1]) >= _SECOND_API else 1}"


def get_unicorn_hooks(cache: Path | None) -> bytes:
    """Return the library with the hooks for Unicorn.

    Raises:
        ToolchainError: the compiler is missing or failed.
    """
    # zig comes with Unicorn, whereas the `cc` of a Mac may only offer to install Xcode.
    program = zig.find_program()
    compiler = [str(program), "cc", "-target", _name_zig_target()] if program else host_compiler()
    flags = ["-ffreestanding", "-fno-stack-protector", "-fvisibility=hidden"]
    if sys.platform != "darwin":  # there every library needs libSystem
        flags.append("-nostdlib")
    library = _load_or_compile(_HOOKS, sys.platform, compiler, flags, cache)
    if library is None:
        remedy = extras.install_command(zig.EXTRA)
        raise ToolNotInstalled("Unicorn needs a C compiler for this machine", remedy=remedy)
    return library


def _name_zig_target() -> str:
    """Return zig's name for the system of this Python.

    Without a target zig builds for this very processor, and on a Mac uses Xcode's SDK, whose new
    versions it may not understand.
    """
    # Not the machine's processor: Windows on Arm also runs a Python for x86-64.
    # The slice removes "win-".
    machine = sysconfig.get_platform()[4:] if sys.platform == "win32" else platform.machine()
    systems = {"win32": "windows-gnu", "darwin": "macos-none"}
    return f"{_ZIG_PROCESSORS.get(machine, machine)}-{systems.get(sys.platform, 'linux-gnu')}"


def _load_or_compile(
    source: Path,
    variant: str,
    compiler: list[str] | None,
    flags: list[str],
    cache: Path | None,
    included: Sequence[Path] = (),
) -> bytes | None:
    """Return the library of `source`, from the cache or compiled; None if that needs a `compiler`.

    `variant` is a text that keeps the builds for different emulators or systems apart in the cache.
    `included` are the files that `source` includes beside the tracer.
    """
    contents = {path.name: path.read_bytes() for path in (source, _TRACER, *included)}
    key = object_cache.make_key((variant, platform.machine()), contents)
    library = object_cache.load(cache, key)
    if library is None and compiler is not None:
        library = sandbox.call(
            compile_plugin,
            [*compiler, *flags, str(source)],
            step=WorkKind.COMPILE,
            what="compiling the cycle model",
        )
        object_cache.store_object(cache, key, library)
    return library


def compile_plugin(command: list[str]) -> bytes:
    """Return the shared library that the compiler's `command` makes; runs in the sandbox."""
    program = command[0]
    arguments = [*command[1:], "-O2", "-ftree-vectorize"]
    if sys.platform == "win32" and arguments[0] == "cc":
        # `zig cc` keeps a cache, which needs system calls that wine lacks.
        headers = f"-isystem{Path(program).with_name('lib') / 'include'}"
        flags = ("-nostdinc", headers, "-mno-stack-arg-probe", "-c", "-o", "trace.obj")
        _run_compiler([program, "clang", *arguments[1:], *flags])
        options = ("-lldmingw", "-dll", "-noentry", "-nodefaultlib", f"-out:{_LIBRARY}")
        _run_compiler([program, "lld-link", *options, "trace.obj"])
    else:
        _run_compiler([program, *arguments, "-shared", "-fPIC", "-s", "-o", _LIBRARY])
    return Path(_LIBRARY).read_bytes()


def _run_compiler(command: list[str]) -> None:
    done = tools.run(command, Path.cwd(), _TIMEOUT)
    if done.returncode != 0:
        name = Path(command[0]).stem
        advice = "" if name == "zig" else " (apt-get install libc6-dev)"
        raise ToolchainError(
            f"{name} cannot compile the cycle model{advice}: {done.stderr[:200]}. Run 'tinymlaas "
            "doctor' to check the tools"
        )
