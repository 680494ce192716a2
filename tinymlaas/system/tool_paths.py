"""Finds compilers and simulators, the same ones inside the sandbox and outside it.

A *job* here is a process in the sandbox. Jobs do not have the user's PATH, so the first gcc on it
may not be the one that builds. Code that names a tool in a manifest must search as jobs do.
"""

from __future__ import annotations

import functools
import hashlib
import os
import shutil
import sys
from pathlib import Path

from tinymlaas.contract.errors import UsageError
from tinymlaas.system import zig

_PRIVATE = ("TINYMLAAS_KEYS", "TINYMLAAS_STORE")  # what no job may see
VARIABLE = "TINYMLAAS_TOOLCHAIN"
COMPILERS = (
    "arm-none-eabi-gcc",
    "riscv64-unknown-elf-gcc",
    "avr-gcc",
    "aarch64-linux-gnu-gcc",
    "arm-linux-gnueabihf-gcc",
    "riscv64-linux-gnu-gcc",
    "x86_64-linux-gnu-gcc",
    "gcc",
    "clang",
    "clang-22",
)
"""The compilers of all cores."""
# In TINYMLAAS_TOOLCHAIN these words choose a toolchain. Other entries are folders.
GCC = "gcc"
ZIG = "zig"
ZIG_CAN_REPLACE = COMPILERS[:2]  # the bare-metal compilers for Arm and RISC-V
_ZIG_FOR = "zig="  # before a compiler's name: tells a job what its caller has decided
_SYSTEM = (Path("/usr/bin"), Path("/bin"))
_SYSTEM_FOLDERS = ("/usr", "/bin", "/sbin", "/lib")
# Where Nix and Guix keep every package, readable by all users.
_PACKAGE_STORES = ("/nix/store", "/gnu/store")


def user_toolchain_folders() -> tuple[Path, ...]:
    """Return the toolchain folders in TINYMLAAS_TOOLCHAIN, which the sandbox mounts for reading.

    Raises:
        UsageError: one holds no compiler that jobs could run, or holds the home folder.
    """
    return tuple(_validate(text) for text in _entries() if not _is_choice(text))


def _entries() -> list[str]:
    return [text for text in os.environ.get(VARIABLE, "").split(os.pathsep) if text]


def _is_choice(entry: str) -> bool:
    return entry in (GCC, ZIG) or entry.startswith(_ZIG_FOR)


def chosen_toolchain() -> str | None:
    """Return `GCC` or `ZIG` if TINYMLAAS_TOOLCHAIN forces one, else None.

    Raises:
        UsageError: it names both.
    """
    toolchains = {GCC, ZIG}.intersection(_entries())
    if len(toolchains) > 1:
        raise UsageError(f"{VARIABLE} names both {GCC} and {ZIG}: choose one")
    return next(iter(toolchains), None)


def uses_zig(compiler: str) -> bool:
    """Return whether zig builds in place of the cross compiler `compiler`.

    It does if the user chose it, or if it is installed and `compiler` is not.
    Raises UsageError if the variable is wrong.
    """
    if compiler not in ZIG_CAN_REPLACE:
        return False
    if (toolchain := chosen_toolchain()) is not None:
        return toolchain == ZIG
    if _ZIG_FOR + compiler in _entries():
        return True
    return find_tool(compiler) is None and zig.find_program() is not None


def variable_for_jobs() -> str:
    """Return the value of TINYMLAAS_TOOLCHAIN with which jobs choose the tools that we would.

    A job's PATH may have a gcc that the user's lacks. Raises UsageError if the variable is wrong.
    """
    toolchain = chosen_toolchain()
    words = (
        [toolchain]
        if toolchain
        else [_ZIG_FOR + compiler for compiler in ZIG_CAN_REPLACE if uses_zig(compiler)]
    )
    return os.pathsep.join((*map(str, user_toolchain_folders()), *words))


def toolchain_root(path: Path) -> Path:
    """Return a C toolchain's root folder, given the root, its `bin` folder or its compiler."""
    path = path.expanduser().resolve()
    folder = path.parent if path.is_file() else path
    libraries = (folder.parent / name for name in ("lib/gcc", "libexec/gcc", "lib/clang"))
    return folder.parent if folder.name == "bin" and any(map(Path.is_dir, libraries)) else folder


def _validate(text: str) -> Path:
    root = toolchain_root(Path(text))
    if not root.is_dir():
        words = "" if os.sep in text else f": give {GCC}, {ZIG} or a toolchain's folder"
        raise UsageError(f"{VARIABLE} names {text}, which does not exist{words}")
    if Path(os.path.expanduser("~")).resolve().is_relative_to(root):
        raise UsageError(
            f"{VARIABLE} names {root}, which holds your home folder, and sandboxed jobs could read "
            "all of it: name the toolchain's own folder"
        )
    for name in _PRIVATE:
        if (setting := os.environ.get(name)) and Path(setting).resolve().is_relative_to(root):
            raise UsageError(
                f"{VARIABLE} names {root}, which holds {name}, and sandboxed jobs could read all "
                "of it: keep the toolchain in a separate folder"
            )
    compilers = _compilers_in(_bin_folder(root))
    if not compilers:
        raise UsageError(
            f"{VARIABLE} names {root}, which has none of {', '.join(COMPILERS)}. Set it to the "
            "folder of a toolchain, or unset it"
        )
    for compiler in compilers:
        if not _is_below(compiler, (root, *_SYSTEM_FOLDERS)):
            raise UsageError(
                f"{compiler} is a link out of {root}, which sandboxed jobs cannot follow: set "
                f"{VARIABLE}={toolchain_root(compiler)}"
            )
    return root


def _bin_folder(root: Path) -> Path:
    return root / "bin" if (root / "bin").is_dir() else root


def _compilers_in(folder: Path) -> list[Path]:
    names = (f"{name}.exe" if os.name == "nt" else name for name in COMPILERS)
    return [folder / name for name in names if os.path.isfile(os.path.join(folder, name))]


def _is_below(path: Path | str, folders: tuple[Path | str, ...]) -> bool:
    def as_prefix(folder: Path | str) -> str:
        return os.path.join(os.path.normcase(folder), "")

    return as_prefix(os.path.realpath(path)).startswith(tuple(map(as_prefix, folders)))


def python_executable() -> str:
    """Return this Python's absolute path for use in the sandbox, without resolving symlinks.

    The symlink is what selects a virtual environment.
    """
    return os.path.abspath(sys.executable)


def python_folders() -> set[Path]:
    """Return the folders of Python's environment, which jobs can read. Raises nothing."""
    prefixes = {sys.prefix, sys.base_prefix, sys.exec_prefix, sys.base_exec_prefix}
    stores = {store for store in _PACKAGE_STORES if sys.base_prefix.startswith(f"{store}/")}
    return set(map(Path, prefixes | stores))


def folders() -> list[Path]:
    """Return the PATH folders of sandbox jobs. Raises UsageError like `user_toolchain_folders`."""
    return [
        *map(_bin_folder, user_toolchain_folders()),
        Path(python_executable()).parent,
        Path("/usr/local/bin"),
        *_SYSTEM,
    ]


def find_tool(tool: str) -> str | None:
    """Return the path at which sandbox jobs find the program `tool`, or None.

    Unless the tool is in a toolchain that the user chose, the user's PATH must have one of that
    name too. Raises UsageError as `user_toolchain_folders` does.
    """
    roots = user_toolchain_folders()
    for folder in folders() if shutil.which(tool) else map(_bin_folder, roots):
        tool_path = shutil.which(tool, path=folder)
        if tool_path is not None and (
            _is_below(tool_path, (*roots, *_SYSTEM_FOLDERS))
            or _is_below(tool_path, tuple(map(Path.resolve, python_folders())))
        ):
            return tool_path
    return None


def find_unused_toolchain(compiler: str) -> Path | None:
    """Return the toolchain of the `compiler` on the user's PATH, if the sandbox does not use it."""
    users_compiler = shutil.which(compiler)
    jobs_compiler = find_tool(compiler)
    if users_compiler is None or (
        jobs_compiler is not None and os.path.samefile(users_compiler, jobs_compiler)
    ):
        return None
    if Path(users_compiler).resolve().name in ("ccache", "sccache"):  # it only calls the next one
        return None
    return toolchain_root(Path(users_compiler))


def compilers_digest() -> str:
    """Return a digest of the C compilers that jobs use in place of the system's, or "".

    Raises UsageError as `user_toolchain_folders` does.
    """
    compiler_paths = [
        path for folder in folders() if folder not in _SYSTEM for path in _compilers_in(folder)
    ]
    facts = [
        f"{path.name}:{_file_digest(path, path.stat().st_mtime_ns)}" for path in compiler_paths
    ]
    for compiler in filter(uses_zig, COMPILERS):
        # A zig that is chosen but missing counts too: what it declines is stored.
        facts.append(f"{compiler}:zig {zig.package_version() if zig.find_program() else 'missing'}")
    return hashlib.sha256(" ".join(facts).encode()).hexdigest() if facts else ""


@functools.cache
def _file_digest(program: Path, _changed: int) -> str:
    """Return a file's SHA-256. `_changed` is its modification time, as a part of the cache key."""
    with program.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
