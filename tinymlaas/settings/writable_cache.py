"""Replaces a cache folder that cannot be written by a temporary one."""

from __future__ import annotations

import os
from collections.abc import MutableMapping
from contextlib import ExitStack
from pathlib import Path

from tinymlaas import settings
from tinymlaas.settings import CACHE_VARIABLE, STORE_VARIABLE


def ensure_writable_cache(
    ending: ExitStack, environment: MutableMapping[str, str] = os.environ
) -> tuple[str, ...]:
    """If the cache folder is not writable, use a temporary one until `ending` closes.

    Returns:
        A warning for the user, or nothing if the usual folder is writable.
    """
    usual_folder = settings.cache_folder(environment)
    if usual_folder is not None and all(
        map(_is_writable, (usual_folder, usual_folder / "store", usual_folder / "toolchain"))
    ):
        return ()
    from tinymlaas.system import guardian

    before = environment.get(CACHE_VARIABLE)
    environment[CACHE_VARIABLE] = str(ending.enter_context(guardian.scratch_folder("cache")))
    ending.callback(_restore_cache_variable, environment, before)
    problem = (
        "there is no home folder" if usual_folder is None else f"{usual_folder} cannot be written"
    )
    variable_name = CACHE_VARIABLE if environment.get(STORE_VARIABLE) else STORE_VARIABLE
    return (
        f"{problem}: intermediate files are not cached; set {variable_name} to a writable folder",
    )


def _restore_cache_variable(environment: MutableMapping[str, str], before: str | None) -> None:
    if before is None:
        environment.pop(CACHE_VARIABLE, None)
    else:
        environment[CACHE_VARIABLE] = before


def _is_writable(folder: Path) -> bool:
    """Return whether files can be created in `folder`, or the folder itself can be created."""
    nearest_folder = folder.absolute()
    while not nearest_folder.exists() and nearest_folder != nearest_folder.parent:
        nearest_folder = nearest_folder.parent
    return nearest_folder.is_dir() and os.access(nearest_folder, os.W_OK | os.X_OK)
