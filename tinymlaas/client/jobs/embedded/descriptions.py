"""Caches the descriptions of built-in compilers, since describing one imports all its code."""

from __future__ import annotations

import contextlib
import importlib.util
import os
from collections.abc import Iterable

from pydantic import ValidationError

from tinymlaas.contract.digest import digest_of
from tinymlaas.contract.errors import StoreError
from tinymlaas.contract.job.pool_messages import PoolDescription
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.contract.wire import parse_stored
from tinymlaas.storage import keys
from tinymlaas.storage.port import ObjectStore
from tinymlaas.targets import xtensa
from tinymlaas.workers.compilers.built_in_table import BUILT_IN
from tinymlaas.workers.compilers.interface import Compiler

# The prefix and suffix of the variables that name a tree of kernel sources.
_SOURCE_ROOT_AFFIXES = ("TINYMLAAS_", "_ROOT")


def describe(
    name: str, compiler: Compiler, store: ObjectStore, service: str
) -> CompilerDescription:
    """Return the description of the compiler called `name`, from `store` if nothing has changed.

    `service` is the version of our own sources.

    Raises:
        CompilerCrashed: the compiler failed to describe itself.
    """
    if name not in BUILT_IN or compiler.origin != "built in" or _has_tree_variable(os.environ):
        return compiler.describe()
    key = keys.pool_description(name)
    libraries = filter(None, (BUILT_IN[name].requires, BUILT_IN[name].may_use))
    installed = [xtensa.tools_installed(), *map(_library_path_and_mtime, libraries)]
    version = digest_of([service, *installed])
    with contextlib.suppress(StoreError, ValidationError):
        cached_record = parse_stored(store.get(key), PoolDescription)
        if cached_record.service == version and cached_record.description is not None:
            return cached_record.description
    description = compiler.describe()
    record = PoolDescription(pool=name, service=version, description=description)
    with contextlib.suppress(StoreError):  # only a cache: the next call is slow again
        store.delete(key)
        store.put_if_absent(key, record.model_dump_json().encode())
    return description


def _has_tree_variable(variables: Iterable[str]) -> bool:
    begin, end = _SOURCE_ROOT_AFFIXES
    return any(name.startswith(begin) and name.endswith(end) for name in variables)


def _library_path_and_mtime(library: str) -> list[str | int]:
    """Return a library's path and installation time: a description may include its version."""
    spec = importlib.util.find_spec(library)
    path = spec and (spec.origin or next(iter(spec.submodule_search_locations or ()), None))
    return [path, os.stat(path).st_mtime_ns] if path else [library]
