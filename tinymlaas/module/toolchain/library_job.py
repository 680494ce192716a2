"""Makes a static library inside the sandbox, in the job's folder."""

from __future__ import annotations

import re
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from pathlib import Path, PurePosixPath

from tinymlaas.contract.device import Core
from tinymlaas.contract.errors import CompilerCrashed, ToolchainError
from tinymlaas.module.toolchain import cflags, elf_image, elf_symbols, float_abi, isolation, xtensa
from tinymlaas.module.toolchain.cross_compilers import (
    Toolchain,
    ZigToolchain,
    archiver_for,
    no_plugin_options,
)
from tinymlaas.sandbox import job_files
from tinymlaas.sandbox.error_transfer import JobOutOfMemory
from tinymlaas.sandbox.job_files import Files
from tinymlaas.system import tools

# The sources that are compiled at the same time.
_JOBS = 2
_TIMEOUT = 600.0
# What gcc and clang print at a limit of memory.
_NO_MEMORY = re.compile(r"(?m)^(virtual memory exhausted|(\w+|LLVM ERROR): out of memory).*")


@dataclass(frozen=True)
class Recipe:
    """The inputs for building a module's static library.

    Attributes:
        name: The module's name.
        core: The core that the library is for.
        files: The module's sources and headers, by path.
        units: The files to compile, by their path below ``src/``.
        flags: The C compiler's flags.
        objects: The objects that were compiled before, by file name.
        supplied_objects: The objects that came from the model's compiler, by path. Their machine is
            checked.
        two_abis: Whether firmware for the core may pass floats in two ways.
        entries: The compiler's functions that the interface calls.
        abi_mark: The object for `float_abi.mark_neutral`, if there are `two_abis`.
    """

    name: str
    core: Core
    files: Files
    units: tuple[str, ...]
    flags: tuple[str, ...]
    objects: Files
    supplied_objects: Files
    two_abis: bool
    entries: tuple[str, ...]
    abi_mark: bytes = b""


@dataclass(frozen=True)
class BuiltArchive:
    """``lib<name>.a``; a `neutral` one works with firmware of every float ABI of the core.

    `renamed` has the new names of symbols that lacked the module's prefix; `only_kernels` says that
    all are a kernel library's. `variables` are the bytes of writable static data, by name.
    """

    library: bytes
    neutral: bool
    other: bytes = b""  # the library for the other float ABI, if it needed no compiling
    renamed: dict[str, str] = field(default_factory=dict)
    only_kernels: bool = True
    variables: dict[str, int] = field(default_factory=dict)


def make_library(recipe: Recipe) -> BuiltArchive:
    """Compile a module's sources and archive them as the static library ``lib<name>.a``.

    All paths given to tools are relative, and the archive has no times or owners, so the same input
    always gives the same bytes.

    Raises:
        CompilerCrashed: a source does not compile, or an object is for another machine.
        ToolchainError: the toolchain failed.
    """
    cwd = Path()
    toolchain = archiver_for(recipe.core)
    supplied_objects = {
        f"given_{path.replace('/', '_')}.o": path for path in recipe.supplied_objects
    }
    job_files.write(cwd, recipe.files)
    job_files.write(
        cwd / "obj",
        recipe.objects | {o: recipe.supplied_objects[p] for o, p in supplied_objects.items()},
    )
    for file_name, path in supplied_objects.items():
        _check_elf_machine(cwd / "obj" / file_name, path, toolchain)
        _to_machine_code(cwd / "obj" / file_name, path, toolchain, recipe.flags)

    def compile_one(unit: str) -> None:
        compile_source(toolchain, recipe.flags, f"src/{unit}", f"obj/{object_name(unit)}", cwd)

    (cwd / "obj").mkdir(exist_ok=True)
    with ThreadPoolExecutor(max_workers=_JOBS) as pool:
        list(pool.map(compile_one, recipe.units))
    objects = {path.name: _read_elf_object(path) for path in sorted((cwd / "obj").iterdir())}
    # A WebAssembly module is no ELF, and needs none of this: it is a file with its own memory.
    elf_objects = {name: elf for name, elf in objects.items() if elf is not None}
    renamed = isolation.prefixed_symbol_names(elf_objects.values(), recipe.name)
    for name, elf_object in elf_objects.items() if renamed else ():
        (cwd / "obj" / name).write_bytes(elf_object.rename_symbols(renamed))
    module_objects = (elf for name, elf in elf_objects.items() if name not in recipe.objects)
    return replace(
        _archive_for_float_abis(recipe, toolchain, cwd),
        renamed=renamed,
        only_kernels=not any(renamed.keys() & elf.exported_symbols() for elf in module_objects),
        variables=isolation.static_variable_sizes(list(elf_objects.values()), recipe.entries),
    )


def _read_elf_object(path: Path) -> elf_symbols.ElfObject | None:
    data = path.read_bytes()
    return elf_symbols.ElfObject(data) if data.startswith(elf_symbols.MAGIC) else None


def _to_machine_code(
    object_path: Path, path: str, toolchain: Toolchain, flags: tuple[str, ...]
) -> None:
    """Compile a link-time-optimisation object to machine code, so that its symbols can be read."""
    if b".gnu.lto_" not in object_path.read_bytes():
        return
    if toolchain.compiler == "gcc" and not isinstance(toolchain, ZigToolchain):
        partial_link_flags = (
            "-r",
            "-nostdlib",
            "-flto",
            "-flinker-output=nolto-rel",
            "-o",
            "plain.o",
        )
        command = [toolchain.path("gcc"), *flags, *partial_link_flags, str(object_path)]
        if tools.run(command, Path(), _TIMEOUT).returncode == 0:
            Path("plain.o").replace(object_path)
            return
    raise CompilerCrashed(f"the symbols of object {path} cannot be read: compile it with -fno-lto")


def _archive_for_float_abis(recipe: Recipe, toolchain: Toolchain, cwd: Path) -> BuiltArchive:
    """Archive the objects, and make the library serve both float ABIs where that is possible."""
    library = cwd / f"lib{recipe.name}.a"
    _archive_objects(toolchain, library, cwd)
    if not recipe.two_abis:
        return BuiltArchive(library.read_bytes(), neutral=True)
    if recipe.supplied_objects:  # objects that were not compiled here have other attributes
        return BuiltArchive(library.read_bytes(), neutral=False)
    if calls := float_abi.abi_dependent_calls(library, recipe.name):
        other = float_abi.convert_to_softfp(
            library, recipe.name, calls, toolchain, recipe.flags, recipe.abi_mark
        )
        return BuiltArchive(library.read_bytes(), neutral=False, other=other)
    float_abi.mark_neutral(library, toolchain, recipe.abi_mark, cwd)
    return BuiltArchive(library.read_bytes(), neutral=True)


def make_object(core: Core, source: str, flags: tuple[str, ...], files: Files) -> bytes:
    """Compile one C or C++ `source` among the `files`, and return the object's bytes."""
    cwd = Path()
    object_file = "made.o"
    job_files.write(cwd, files)
    compile_source(archiver_for(core), flags, source, object_file, cwd)
    return (cwd / object_file).read_bytes()


def object_name(source: str) -> str:
    """Return the object file name for the source path `source`, with its folders flattened."""
    return f"{source.replace('/', '_')}.o"


def compile_source(
    toolchain: Toolchain,
    flags: tuple[str, ...],
    source: str,
    object_file: str,
    cwd: Path,
    *,
    language: tuple[str, ...] | None = None,
) -> None:
    """Compile `source` to `object_file`, both relative to `cwd`.

    `language` replaces the flags of the source's language.

    Raises:
        CompilerCrashed: gcc does not accept the source; the reason is its first error.
        ToolchainError: gcc is not installed, or ran out of time.
    """
    suffix = PurePosixPath(source).suffix
    cpp = toolchain.compiler == "gcc" and suffix not in (".c", ".S")
    language_flags = cflags.LANGUAGE[suffix] if language is None else language
    command = toolchain.command("g++" if cpp else toolchain.compiler, (*flags, *language_flags))
    command += [f"-isystem{toolchain.headers}"] if toolchain.headers else []
    if "EM_XTENSA" not in toolchain.elf_machine:
        done = tools.run([*command, "-c", source, "-o", object_file], cwd, _TIMEOUT)
    elif suffix == ".S":  # clang's assembler lacks the system registers
        done = tools.run([toolchain.path("gcc"), "-c", source, "-o", object_file], cwd, _TIMEOUT)
    else:
        done = xtensa.compile_object(command, source, object_file, cwd, _TIMEOUT)
    if done.returncode != 0:
        sys.stderr.write(done.stderr)  # all errors, for the log
        compiler = Path(command[0]).name
        if shortage := _NO_MEMORY.search(done.stderr):
            raise JobOutOfMemory(
                f"{compiler} cannot compile {source}: {shortage[0]}. "
                "Free some memory, and try again"
            )
        raise CompilerCrashed(f"{compiler} rejects {source}: {first_error(done.stderr)}")
    toolchain.finish_object(cwd / object_file)


def first_error(stderr: str) -> str:
    """Return the first error in a tool's messages, without the tool's path."""
    # gcc's collect2 only reports that the linker failed, and not why.
    lines = [line for line in stderr.splitlines() if line.strip() and "collect2:" not in line]
    errors = [line for line in lines if "error:" in line or "overflowed" in line] or lines[-1:]
    return errors[0].rpartition("ld: ")[2] if errors else "no message"


def _check_elf_machine(object_path: Path, path: str, toolchain: Toolchain) -> None:
    """Raise `CompilerCrashed` unless the object is for the toolchain's machine; `path` names it."""
    try:
        machine = elf_image.machine_of_object(object_path)
    except elf_image.DamagedObject as error:
        raise CompilerCrashed(f"object {path}: {error}") from None
    if not toolchain.elf_machine:  # a custom core
        if machine is None:
            raise CompilerCrashed(f"object {path} is not ELF")
    elif machine not in toolchain.elf_machine:
        raise CompilerCrashed(
            f"object {path} is for {machine or 'no machine'}, not ELF for "
            f"{toolchain.elf_machine[0]}"
        )


def _archive_objects(toolchain: Toolchain, library: Path, cwd: Path) -> None:
    objects = sorted(f"obj/{path.name}" for path in (cwd / "obj").iterdir())
    command = toolchain.command("ar", ("rcsD", *no_plugin_options(toolchain, cwd / "obj")))
    done = tools.run([*command, library.name, *objects], cwd, _TIMEOUT)
    if done.returncode != 0:
        raise ToolchainError(
            f"{Path(command[0]).name} failed: {first_error(done.stderr)}. Run 'tinymlaas doctor' "
            "to check the tools"
        )
