"""Registers packers by name. Every file in this folder may add some."""

from __future__ import annotations

import pkgutil
from collections.abc import Callable, Mapping
from importlib import import_module
from pathlib import Path
from typing import TypeVar

from tinymlaas.models.arrays import Array

Packer = Callable[..., Mapping[str, Array]]
_Function = TypeVar("_Function", bound=Packer)
_PACKERS: dict[str, Packer] = {}


class CannotPack(ValueError):
    """A packer cannot represent a layer's values. The message says why, for the user."""

    def __init__(self, reason: str, remedy: str = "compile it as a new module") -> None:
        """Store the `reason` and the advice `remedy`, whose last suggestion needs new firmware."""
        super().__init__(reason)
        self.remedy = remedy


def packer(name: str) -> Callable[[_Function], _Function]:
    """Return a decorator that registers a packer under `name`, which must never change.

    A packer is a pure function ``(layer, **parameters) -> {key: array}`` that arranges a layer's
    trained values for a kernel. The parameters are JSON. They and the layer's architecture alone
    decide the arrays' keys, types and sizes.
    """

    def register(function: _Function) -> _Function:
        if _PACKERS.setdefault(name, function) is not function:
            raise ValueError(f"two packers are called {name}")
        return function

    return register


def name_of(function: Packer) -> str:
    """Return the name under which `function` is registered."""
    return next(name for name, registered in _PACKERS.items() if registered is function)


def all_packers() -> Mapping[str, Packer]:
    """Return all packers by name."""
    for module in pkgutil.iter_modules([str(Path(__file__).parent)]):
        import_module(f"{__package__}.{module.name}")
    return _PACKERS
