"""Compiles the sources of a kernel library, each alone, so that models can share their objects.

A compilation sees only its source and the headers that this may include. Its object then has the
same key for every model, whatever other parts of the library the model needs.
"""

from __future__ import annotations

import contextlib
import logging
import posixpath
import re
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from dataclasses import dataclass
from pathlib import Path

from tinymlaas import sandbox
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.module.toolchain import cflags, object_cache
from tinymlaas.module.toolchain.cross_compilers import archiver_for
from tinymlaas.module.toolchain.library_job import make_object
from tinymlaas.sandbox import WorkKind
from tinymlaas.sandbox.job_files import Files
from tinymlaas.sandbox.shared_calls import ResultCache
from tinymlaas.system.sandbox_choice import bind_choice

# The sources that are compiled at the same time.
_JOBS = 2
# Also #include_next, __has_include(…) and the assembler's .include. A header too many does no harm.
_NAMED = re.compile(rb'include(?:_next)?[\s\\(]{0,80}["<]([^">\n]{1,400})[">]')
_BY_MACRO = re.compile(rb"#[ \t]{0,80}include[ \t]{1,80}(\w+)")
_DEFINED = re.compile(rb"#[ \t]{0,80}define[ \t]{1,80}(\w+)")
_log = logging.getLogger(__name__)
_shared: ContextVar[ResultCache | None] = ContextVar("shared_objects", default=None)


@contextlib.contextmanager
def use_shared_objects(shared: ResultCache | None) -> Iterator[None]:
    """Have this thread's kernel libraries exchange objects with other machines through `shared`."""
    token = _shared.set(shared)
    try:
        yield
    finally:
        _shared.reset(token)


@dataclass(frozen=True)
class Compilation:
    """The inputs for compiling one file that models share: `source`, its headers, and flags."""

    core: Core
    source: str
    flags: tuple[str, ...]
    files: Files

    @property
    def cache_key(self) -> str:
        """The object's key in the cache."""
        version = archiver_for(self.core).version()
        return object_cache.make_key((version, *self.flags, self.source), self.files)


class KernelLibrary:
    """The files of a kernel library, with its include folders and its own flags."""

    def __init__(self, files: Files, include_dirs: Sequence[str], flags: Sequence[str]) -> None:
        self._files = files
        self._folders = include_dirs
        self._flags = cflags.check_extra_flags(flags)
        # For each file, the library's files that it may include directly.
        self._includes = {path: self._files_included_by(path) for path in files}
        macros = {name for text in files.values() for name in _DEFINED.findall(text)}
        macros |= {flag[2:].partition("=")[0].encode() for flag in flags if flag.startswith("-D")}
        for path, text in files.items():
            if macros.intersection(_BY_MACRO.findall(text)):  # it may include anything
                self._includes[path] = set(files)

    def _files_included_by(self, path: str) -> set[str]:
        return self._files.keys() & {
            posixpath.normpath(posixpath.join(folder, name.decode(errors="replace")))
            for name in _NAMED.findall(self._files[path])
            for folder in (posixpath.dirname(path), *self._folders)
        }

    def plan_compile(self, source: str, target: CapabilityClass) -> Compilation:
        """Return the flags and headers needed to compile the kernel `source` for `target`."""
        needed_files = {source}
        todo = [source]
        while todo:
            new = self._includes[todo.pop()] - needed_files
            needed_files |= new
            todo += new
        used = [
            candidate
            for candidate in self._folders
            if any(p.startswith(f"{candidate}/") for p in needed_files)
        ]
        machine = archiver_for(target.core).cflags(target)
        flags = (*machine, *self._flags, *(f"-Isrc/{folder}" for folder in used))
        files = {f"src/{path}": self._files[path] for path in sorted(needed_files)}
        return Compilation(target.core, f"src/{source}", flags, files)

    def get_objects(
        self, sources: Sequence[str], target: CapabilityClass, cache: Path | None
    ) -> list[bytes]:
        """Return the objects of `sources`: prebuilt, from `cache`, shared, or compiled."""
        shared = _shared.get()

        def get_object(number: int) -> bytes:
            progress = f"{number + 1} of {len(sources)}"
            compilation = self.plan_compile(sources[number], target)
            return load_or_compile(compilation, cache, progress, shared)

        # `bind_choice` tells the pool's threads whether this thread uses the sandbox.
        with ThreadPoolExecutor(max_workers=_JOBS) as pool:
            return list(pool.map(bind_choice(get_object), range(len(sources))))


def load_or_compile(
    compilation: Compilation,
    cache: Path | None,
    progress: str = "",
    shared: ResultCache | None = None,
) -> bytes:
    """Return the object of a source that no model changes; `progress` says which of how many it is.

    `shared` is asked only if this machine lacks the object, and gets only what is compiled now.

    Raises:
        CompilerCrashed: the source does not compile.
        ToolchainError: the toolchain is missing.
    """
    key = compilation.cache_key
    if cached_object := object_cache.load(object_cache.PREBUILT, key) or object_cache.load(
        cache, key
    ):
        return cached_object
    if shared is not None and (cached_object := shared.get(key)):
        object_cache.store_object(cache, key, cached_object)
        return cached_object
    if progress:
        _log.debug(
            "compiling kernel source %s: %s", progress, posixpath.basename(compilation.source)
        )
    new_object = sandbox.call(
        make_object,
        compilation.core,
        compilation.source,
        compilation.flags,
        compilation.files,
        step=WorkKind.COMPILE,
        what=f"compiling {compilation.source.removeprefix('src/')}",
    )
    if shared is not None:  # first, since a retry would find the cached object and share nothing
        shared.put(key, new_object)
    object_cache.store_object(cache, key, new_object)
    return new_object
