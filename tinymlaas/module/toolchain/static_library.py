"""Builds a static library with the fixed C interface from a compiler's output.

`compiled` is the compiler's description of its output, which it wrote as ``compiled.json``. The
*glue* is the interface's own C source. A *unit* is a source that is compiled here.
"""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath

from tinymlaas.contract.compiler_names import BINARY_WEIGHTS_SUFFIX
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.errors import CompilerCrashed, ToolchainError
from tinymlaas.contract.module.compiler import Compiled
from tinymlaas.module.source_list import SourceList, is_plain_c, symbols_header
from tinymlaas.module.toolchain import c_interface, cflags, float_abi, isolation
from tinymlaas.module.toolchain.cross_compilers import archiver_for, why_cannot_link
from tinymlaas.module.toolchain.kernel_objects import Compilation, KernelLibrary, load_or_compile
from tinymlaas.module.toolchain.library_job import BuiltArchive, Recipe, make_library, object_name
from tinymlaas.sandbox import WorkKind
from tinymlaas.sandbox.job_files import Files
from tinymlaas.sandbox.shared_calls import call_shared
from tinymlaas.targets.xtensa import runs_on_xtensa, rv32_stand_in_target

_HEADERS = {".h", ".hh", ".hpp", ".inc", ".def"}
_LICENCE_NAME = re.compile(
    r"(.+[._-])?(licen[cs]es?|copying|copyright|notices?|eula)([._-].+)?", re.I
)
# The pattern begins with a literal character, so that `re` scans megabytes of weights quickly.
_INCLUDED = re.compile(rb'#\s*include\s*"([^"\n]+)"')


@dataclass(frozen=True)
class Library:
    """A built module.

    Attributes:
        library: The content of ``lib<name>.a``.
        header: The content of its header.
        sources: All files below ``src/``, by path.
        cflags: The flags of its sources.
        toolchain: The C compiler's version line.
        neutral: Whether the library works with firmware of every float ABI of the core.
        other: The library for the other float ABI, if it needed no compiling.
        renamed: The new names of the symbols that lacked the module's prefix.
        variables: The bytes of writable static data, by name.
        listed: The list of its files; None if the sources are plain C, and all of the module.
    """

    library: bytes
    header: bytes
    sources: Files
    cflags: tuple[str, ...]
    toolchain: str
    neutral: bool = True
    other: bytes = b""
    renamed: dict[str, str] = field(default_factory=dict)
    variables: dict[str, int] = field(default_factory=dict)
    listed: SourceList | None = None


def build_library(
    files: Files,
    compiled: Compiled,
    name: str,
    target: CapabilityClass,
    *,
    cache: Path | None = None,
    header_facts: c_interface.HeaderFacts | None = None,
) -> Library:
    """Compile the files listed in `compiled`, with the interface for `name`, into ``lib<name>.a``.

    The library's bytes depend only on the sources, the flags and the toolchain. If it cannot be
    linked (MSP430) it contains only the compiler's objects, and the interface stays a source to
    compile elsewhere. `unlinked` sources are only copied; the library then contains only the
    interface.

    Sources in folders belong to a kernel library, not to one model. Each is compiled alone, with
    the headers in folders, and its object is kept in `cache`. The names of all other sources get
    the module's name in front, so that several modules can share a folder. So do all external
    symbols, so that they can share a firmware.

    Raises:
        CompilerCrashed: the output breaks the interface: missing files, forbidden flags, objects
            for another machine, or sources that do not compile.
        ToolchainError: the toolchain is missing or failed.
    """
    if runs_on_xtensa(target):
        # clang's back end for Xtensa is experimental. What it rejects is still checked on RV32.
        with suppress(CompilerCrashed):
            return _build(files, compiled, name, target, cache, header_facts)
    return _build(files, compiled, name, rv32_stand_in_target(target), cache, header_facts)


def _build(
    files: Files,
    compiled: Compiled,
    name: str,
    target: CapabilityClass,
    cache: Path | None,
    header_facts: c_interface.HeaderFacts | None,
) -> Library:
    """Build the library for exactly this `target`; see `build_library`."""
    toolchain = archiver_for(target.core, objects=bool(compiled.objects))
    version = toolchain.version()
    flags = (*toolchain.cflags(target), *cflags.check_extra_flags(compiled.cflags))
    interface_source = f"{name}_module.c"
    sources = _select_module_files(files, compiled, interface_source)
    header = c_interface.generate_header(name, compiled, header_facts).encode()
    sources[interface_source] = c_interface.generate_source(name, compiled).encode()
    units = _compilable_sources(compiled, interface_source, target)
    if target.custom_core:  # our own flags are for gcc, and not for a vendor's compiler
        flags = cflags.check_extra_flags(compiled.cflags)
    compile_flags = (*flags, "-Iinclude", *(f"-Isrc/{folder}" for folder in compiled.include_dirs))
    # The sources in folders are a kernel library, whose objects are cached one by one.
    in_folders = {path: content for path, content in sources.items() if "/" in path}
    kernels = KernelLibrary(in_folders, compiled.include_dirs, compiled.cflags)
    kernel_units = [unit for unit in units if "/" in unit]
    # A core with two float ABIs needs a small object whose attributes mark code as fit for both.
    two_abis = float_abi.with_other_abi(target) is not None
    abi_mark_compilation = Compilation(
        target.core, "float_abi.c", flags, {"float_abi.c": float_abi.MARK_SOURCE}
    )
    recipe = Recipe(
        name=name,
        core=target.core,
        files={f"include/{name}.h": header, **_prefix_paths_with_src(sources)},
        units=tuple(unit for unit in units if "/" not in unit),
        flags=compile_flags,
        objects=dict(
            zip(
                map(object_name, kernel_units),
                kernels.get_objects(kernel_units, target, cache),
                strict=True,
            )
        ),
        supplied_objects={path: _require_listed_file(files, path) for path in compiled.objects},
        two_abis=two_abis,
        entries=tuple(filter(None, (compiled.entry, compiled.init))),
        abi_mark=load_or_compile(abi_mark_compilation, cache)
        if two_abis and not compiled.objects
        else b"",
    )
    # Compile the model's own sources, and archive all objects.
    archive = call_shared(
        make_library,
        recipe,
        tools=(version,),
        step=WorkKind.COMPILE,
        what="compiling the module's sources",
    )
    # The sources are delivered too, under names that begin with the module's.
    paths = _prefixed_source_paths(sources, compiled, name)
    renamed_sources = {paths.get(path, path): content for path, content in sources.items()}
    source_list = SourceList(
        sources=tuple(paths.get(path, path) for path in (interface_source, *compiled.sources)),
        include_dirs=compiled.include_dirs,
        objects=compiled.objects,
        extras=_extra_files(files, compiled),
    )
    needs_list = not is_plain_c(renamed_sources) or source_list.objects or source_list.extras
    return Library(
        library=archive.library,
        header=header,
        sources=dict(
            sorted(_add_rename_header(renamed_sources, source_list, archive, name).items())
        ),
        cflags=flags,
        toolchain=version,
        neutral=archive.neutral,
        other=archive.other,
        renamed=archive.renamed,
        variables=archive.variables,
        listed=source_list if needs_list else None,
    )


def _add_rename_header(
    sources: Files, source_list: SourceList, archive: BuiltArchive, name: str
) -> Files:
    """Add to a module's `sources` the header that renames symbols as in its library.

    Nothing is added if no symbol was renamed. If only a kernel library's symbols were, no source
    includes the header, because firmware may have its own copy of that library.
    """
    if not archive.renamed:
        return sources
    header = symbols_header(name)
    if header in sources:
        raise CompilerCrashed(
            f"the compiler wrote {header}, a name the ABI needs: rename that file"
        )
    changed = {header: isolation.symbol_rename_header(name, archive.renamed)}
    for path in () if archive.only_kernels else source_list.sources:
        line = f'#include "{"../" * path.count("/")}{header}"\n'
        changed[path] = line.encode() + sources[path].removeprefix(codecs.BOM_UTF8)
    return sources | changed


def _prefixed_source_paths(sources: Files, compiled: Compiled, name: str) -> dict[str, str]:
    """Return the names, with ``<name>_`` in front, for the model's own `sources`.

    Files that others include keep their names.
    """
    included = {path for content in sources.values() for path in _INCLUDED.findall(content)}
    new = {
        source: f"{name}_{source}"
        for source in compiled.sources
        if not ("/" in source or source.startswith(f"{name}_") or source.encode() in included)
    }
    return {} if set(new.values()) & set(sources) else new


def _prefix_paths_with_src(files: Files) -> Files:
    return {f"src/{path}": content for path, content in files.items()}


def _require_listed_file(files: Files, path: str) -> bytes:
    if path not in files:
        raise CompilerCrashed(f"compiled.json lists {path}, which does not exist")
    return files[path]


def _select_module_files(files: Files, compiled: Compiled, glue: str) -> Files:
    """Return sources, extras, and the headers beside sources or in include folders."""
    module_files = {path: files[path] for path in _list_headers(files, compiled)}
    for source in compiled.sources:
        if source == glue:
            raise CompilerCrashed(
                f"compiled.json lists {source}, a name the ABI needs for a file that tinymlaas "
                "writes. The compiler must choose another name"
            )
        if PurePosixPath(source).suffix not in cflags.LANGUAGE:
            raise CompilerCrashed(f"compiled.json lists {source}, which is not C, C++ or assembly")
        module_files[source] = _require_listed_file(files, source)
    for extra in compiled.extras:
        if extra == glue:
            raise CompilerCrashed(
                f"compiled.json lists {extra}, a name the ABI needs for a file that tinymlaas "
                "writes. The compiler must choose another name"
            )
        if extra in module_files:
            raise CompilerCrashed(f"compiled.json lists {extra} twice")
        module_files[extra] = _require_listed_file(files, extra)
    return module_files | {path: files[path] for path in _extra_files(files, compiled)}


def _extra_files(files: Files, compiled: Compiled) -> tuple[str, ...]:
    """Return a compiler's listed extra files, plus any licence and notice files that it wrote."""
    code_suffixes = {*cflags.LANGUAGE, ".o"}
    licence_files = (
        path
        for path in sorted(files)
        if PurePosixPath(path).suffix not in code_suffixes
        and not _is_header(path)
        and any(map(_LICENCE_NAME.fullmatch, path.split("/")))
    )
    return tuple(dict.fromkeys((*compiled.extras, *licence_files)))


def _list_headers(files: Files, compiled: Compiled) -> Iterator[str]:
    """Yield the headers that lie beside a source, or anywhere below an include folder."""
    for folder in compiled.include_dirs:
        if not any(path.startswith(f"{folder}/") for path in files):
            raise CompilerCrashed(f"compiled.json lists {folder}, which does not exist")
    source_folders = {PurePosixPath(source).parent for source in compiled.sources}
    included = {PurePosixPath(folder) for folder in compiled.include_dirs}
    for path in files:
        parents = PurePosixPath(path).parents
        if _is_header(path) and (parents[0] in source_folders or not included.isdisjoint(parents)):
            yield path


def _is_header(path: str) -> bool:
    """Return whether sources may include the file `path`, as text or as binary weights."""
    return PurePosixPath(path).suffix in _HEADERS or path.endswith(BINARY_WEIGHTS_SUFFIX)


def _compilable_sources(compiled: Compiled, glue: str, target: CapabilityClass) -> list[str]:
    """Return the source files of a module that can be compiled on this machine for `target`."""
    reason = why_cannot_link(target.core, objects=bool(compiled.objects))
    if reason is not None:
        if compiled.sources and not target.custom_core:  # the vendor's SDK compiles those
            raise ToolchainError(f"the compiler wrote sources in place of objects, but {reason}")
        return []
    units = [glue] if compiled.unlinked else [glue, *compiled.sources]
    if len(set(map(object_name, units))) != len(units):
        raise CompilerCrashed("compiled.json lists sources whose object names clash")
    return units
