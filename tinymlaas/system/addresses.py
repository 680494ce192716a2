"""Recognises the address of a model, and remembers which files were downloaded from one."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

_ADDRESS = re.compile(r"[A-Za-z][A-Za-z0-9+]+://|(models|runs):/")  # the last two are MLflow's
_downloads: dict[Path, str] = {}


def is_address(model: object) -> bool:
    """Return whether `model` is an address such as ``https://…``, and not a path."""
    return isinstance(model, str) and _ADDRESS.match(model) is not None


def remove_secrets(address: str) -> str:
    """Return `address` without its login, its query and its fragment."""
    scheme, _, rest = address.partition("://")
    if scheme.lower() != "s3":  # a key may hold any character
        rest = re.split(r"[?#]", rest, maxsplit=1)[0]
    host, slash, path = rest.partition("/")
    return f"{scheme.lower()}://{host.rpartition('@')[2]}{slash}{path}"


@contextmanager
def mark_as_download(path: Path, address: str) -> Iterator[None]:
    """Within the context, make `find_address` return the URL `address` for the file `path`."""
    _downloads[path] = remove_secrets(address)
    try:
        yield
    finally:
        del _downloads[path]


def find_address(model: object) -> str | None:
    """Return, without secrets, the address that `model` is or was downloaded from; else None."""
    if is_address(model):
        return remove_secrets(str(model))
    return _downloads.get(model) if isinstance(model, Path) else None
