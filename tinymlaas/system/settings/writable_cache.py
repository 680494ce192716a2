"""Replaces a cache folder, or a default store, that cannot be written by a temporary one."""

from __future__ import annotations

import os
from collections.abc import MutableMapping
from contextlib import ExitStack
from pathlib import Path

from tinymlaas.system import settings
from tinymlaas.system.settings import CACHE_VARIABLE, STORE_VARIABLE


def ensure_writable_folders(
    ending: ExitStack, environment: MutableMapping[str, str] = os.environ
) -> tuple[str, ...]:
    """Do as `ensure_writable_cache`, and the same for a store that the user has not named."""
    has_home = settings.cache_folder(environment) is not None
    store = settings.store_folder(environment) if has_home else None
    if has_home:
        # This moves a store out of the cache folder or says why not; a temporary one would hide it.
        settings.from_environment(environment)
    warnings = ensure_writable_cache(ending, environment)
    if environment.get(STORE_VARIABLE) or (store is not None and _is_writable(store)):
        return warnings
    return (_use_temporary_folder(ending, environment, STORE_VARIABLE, store),)


def ensure_writable_cache(
    ending: ExitStack, environment: MutableMapping[str, str] = os.environ
) -> tuple[str, ...]:
    """If the cache folder is not writable, use a temporary one until `ending` closes.

    Returns:
        A warning for the user, or nothing if the usual folder is writable.
    """
    cache = settings.cache_folder(environment)
    if cache is not None and _is_writable(cache) and _is_writable(cache / "toolchain"):
        return ()
    return (_use_temporary_folder(ending, environment, CACHE_VARIABLE, cache),)


def _use_temporary_folder(
    ending: ExitStack,
    environment: MutableMapping[str, str],
    variable: str,
    usual_folder: Path | None,
) -> str:
    """Point `variable` at a temporary folder in place of `usual_folder`; return a warning."""
    from tinymlaas.system import guardian

    ending.callback(_restore_variable, environment, variable, environment.get(variable))
    environment[variable] = str(ending.enter_context(guardian.scratch_folder("cache")))
    problem = (
        "there is no home folder" if usual_folder is None else f"{usual_folder} cannot be written"
    )
    return f"{problem}: intermediate files are not cached; set {variable} to a writable folder"


def _restore_variable(
    environment: MutableMapping[str, str], variable: str, value: str | None
) -> None:
    if value is None:
        environment.pop(variable, None)
    else:
        environment[variable] = value


def _is_writable(folder: Path) -> bool:
    """Return whether files can be created in `folder`, or the folder itself can be created."""
    nearest_folder = folder.absolute()
    while not nearest_folder.exists() and nearest_folder != nearest_folder.parent:
        nearest_folder = nearest_folder.parent
    return nearest_folder.is_dir() and os.access(nearest_folder, os.W_OK | os.X_OK)
