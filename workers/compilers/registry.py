"""Finds compilers: the built-in ones, and those in folders that the user names.

A pool is the set of workers that run one compiler, and has that compiler's name. A built-in entry
with a `package` runs as a separate program, and a user's compiler of the same name replaces it.
"""

from __future__ import annotations

import importlib.util
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from importlib import metadata
from pathlib import Path

from tinymlaas.contract.compiler_names import NATIVE, RACES, USE_NATIVE, VENDORS, compiler_of
from tinymlaas.contract.errors import CompilerCrashed, UsageError
from tinymlaas.system import extras
from tinymlaas.workers.compilers import external_compiler
from tinymlaas.workers.compilers.built_in_compiler import BuiltInCompiler
from tinymlaas.workers.compilers.built_in_table import BUILT_IN, FOR_ACCELERATORS, BuiltInEntry
from tinymlaas.workers.compilers.interface import Compiler
from tinymlaas.workers.compilers.shipped_program import ShippedProgram
from tinymlaas.workers.compilers.source_trees.tree_search import TreeUse


@dataclass(frozen=True)
class CompilerRegistry:
    """The compilers found, by name, and those that cannot be used, with the reason."""

    compilers: dict[str, Compiler]
    unavailable: dict[str, str]

    def get(self, name: str) -> Compiler:
        """Return the compiler called `name`.

        Raises:
            UsageError: there is none, or it cannot be used; the message says why.
        """
        if name in self.compilers:
            return self.compilers[name]
        if name in self.unavailable:
            raise UsageError(f"compiler {name} cannot be used: {self.unavailable[name]}")
        if name in FOR_ACCELERATORS:
            return discover_accelerators().get(name)
        available_names = ", ".join(sorted(self.compilers)) or "none"
        raise UsageError(
            f"no compiler is called '{name}'; there are: {available_names}. Give one of these"
        )

    def is_built_in(self, name: str) -> bool:
        """Return whether the compiler `name` comes with tinymlaas, and is no user's plugin."""
        if name in self.compilers:
            return isinstance(self.compilers[name], BuiltInCompiler | ShippedProgram)
        return name in FOR_ACCELERATORS

    def select_compilers(self, choice: str) -> dict[str, Compiler]:
        """Return the compilers that `choice` names, or all of them if they are to be compared.

        Raises:
            UsageError: see `get`; or none can be used.
        """
        # RACES are the choices, such as "all", that compare several compilers.
        if choice not in RACES:
            name = compiler_of(choice)
            if name in VENDORS and name in self.unavailable:
                lack = self.unavailable[name]
                raise UsageError(f"compiler {name} cannot be used: {lack}; {USE_NATIVE}")
            return {name: self.get(name)}
        if not self.compilers:
            raise UsageError(
                f"no compiler can be used; install one with: {extras.install_command('laptop')}",
                "'tinymlaas compilers' shows what each one is missing",
            )
        return self.compilers


def discover(folders: Iterable[Path] = ()) -> CompilerRegistry:
    """Return the built-in compilers whose library is installed, and one for each of `folders`.

    Raises:
        UsageError: a folder holds no valid ``compiler.toml``, or two compilers have the same name.
    """
    compilers, unavailable = _load_installed(BUILT_IN)
    replaceable = {name for name, entry in BUILT_IN.items() if entry.package}
    for folder in folders:
        compiler = external_compiler.load(folder.resolve())
        if compiler.name in replaceable:  # a user's plugin takes precedence
            replaceable.remove(compiler.name)
            compilers.pop(compiler.name, None)
            unavailable.pop(compiler.name, None)
        elif compiler.name in {*compilers, *unavailable}:
            raise _duplicate_name_error(folder, compiler.name)
        try:
            compiler.describe()
        except CompilerCrashed as error:
            unavailable[compiler.name] = str(error)
        else:
            compilers[compiler.name] = compiler
    return CompilerRegistry(compilers, unavailable)


def _duplicate_name_error(folder: Path, name: str) -> UsageError:
    return UsageError(
        f"{folder}: a compiler called '{name}' already exists; give yours another name, in its "
        "compiler.toml and in its answers"
    )


def source_trees(compiler: Compiler) -> tuple[TreeUse, ...]:
    """Return the vendor's source trees that `compiler` looks for; the first is the main one.

    Raises:
        ToolchainError: a variable names a folder without such a tree.
    """
    return compiler.trees() if isinstance(compiler, BuiltInCompiler) else ()


def discover_accelerators() -> CompilerRegistry:
    """Return the compilers for NPUs, GPUs and FPGAs, which `discover` leaves out."""
    return CompilerRegistry(*_load_installed(FOR_ACCELERATORS))


def _load_installed(table: dict[str, BuiltInEntry]) -> tuple[dict[str, Compiler], dict[str, str]]:
    """Return the compilers of `table` that are installed, and for each other one the reason."""
    compilers: dict[str, Compiler] = {}
    unavailable: dict[str, str] = {}
    for name, entry in table.items():
        if not _is_installed(entry):
            unavailable[name] = extras.missing_library_message(entry.requires, entry.extra)
            if entry.without and extras.no_wheel_message(entry.requires):
                unavailable[name] += f"; {entry.without}"
        elif entry.package:
            compilers[name] = ShippedProgram(
                name, entry.module, entry.package, entry.simulation_file_bytes
            )
        else:
            compilers[name] = BuiltInCompiler(entry.module, entry.preload)
    return compilers, unavailable


def _is_installed(entry: BuiltInEntry) -> bool:
    """Return whether a built-in compiler's Python package and distribution are installed.

    The package alone is not enough: IREE's runtime also provides one called ``iree``.
    """
    if importlib.util.find_spec(entry.requires) is None:
        return False
    return not entry.package or any(metadata.distributions(name=entry.package))


def list_compiler_names(folders: Iterable[Path] = ()) -> list[str]:
    """Return the names of all compilers without calling any of them.

    Raises:
        UsageError: a folder holds no valid ``compiler.toml``.
    """
    built_in_names = [name for name, entry in BUILT_IN.items() if _is_installed(entry)]
    return sorted(
        {*built_in_names, *(external_compiler.load(folder.resolve()).name for folder in folders)}
    )


def get_pool_compiler(pool: str, folders: Sequence[Path] = ()) -> dict[str, Compiler]:
    """Return the compiler that a pool runs, by its name.

    Raises:
        UsageError: see `load_single_compiler`; or ours would run in place of a user's compiler
            of the same name.
    """
    # Only the pool of our own compiler checks for a user's compiler with its name.
    for folder in folders if pool == NATIVE else ():
        try:
            name = external_compiler.load(folder.resolve()).name
        except UsageError:  # it is for another pool, whose workers say what is wrong
            continue
        if name == NATIVE:
            raise _duplicate_name_error(folder, name)
    return {pool: load_single_compiler(pool, folders)}


def load_single_compiler(name: str, folders: Sequence[Path] = ()) -> Compiler:
    """Return the compiler called `name` without calling it, for a pool that runs only this one.

    Raises:
        UsageError: there is none, or a folder holds no valid ``compiler.toml``.
    """
    # The folders are searched first, unless `name` is a built-in that cannot be replaced.
    for folder in folders if name not in BUILT_IN or BUILT_IN[name].package else ():
        compiler = external_compiler.load(folder.resolve())
        if compiler.name == name:
            return compiler
    if name in BUILT_IN:
        return CompilerRegistry(*_load_installed({name: BUILT_IN[name]})).get(name)
    if name in FOR_ACCELERATORS:
        return discover_accelerators().get(name)
    available_names = ", ".join(list_compiler_names(folders)) or "none"
    raise UsageError(
        f"no compiler is called '{name}'; there are: {available_names}. Give one of these"
    )
