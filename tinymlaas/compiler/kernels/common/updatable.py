"""Lets kernels read their constants from an updatable module's replaceable block of weights.

While such a module is built, `is_updatable` is true. A kernel must then get every trained value
through a packer, and its C must not depend on those values. Other kernels are not chosen.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import replace
from typing import Any, TypeVar

from tinymlaas.compiler.kernels.common.code import Constant, KernelCode, Packing
from tinymlaas.compiler.kernels.common.declines import decline
from tinymlaas.compiler.layers import Layer
from tinymlaas.compiler.layers.trained import trained_fields
from tinymlaas.compiler.packers.registry import Packer, name_of

ORIGINAL = "_unmasked"
_Layer = TypeVar("_Layer")
_updatable: ContextVar[bool] = ContextVar("updatable", default=False)


@contextmanager
def updatable_kernels(on: bool = True) -> Iterator[None]:
    """Within the context, kernels are written for an updatable module if `on`."""
    token = _updatable.set(on)
    try:
        yield
    finally:
        _updatable.reset(token)


def is_updatable() -> bool:
    """Return whether kernels are now written for an updatable module."""
    return _updatable.get()


def const_qualifiers() -> str:
    """Return ``static const``, or ``const`` in an updatable module, for a local C struct.

    An updatable module reads the struct's trained values at run time, so it cannot be static.
    """
    return "const" if is_updatable() else "static const"


def unmasked(layer: _Layer) -> _Layer:
    """Return the real layer behind a copy whose trained values are hidden, or else `layer`."""
    return getattr(layer, ORIGINAL, layer)


def packed_constants(
    prefix: str, packer: Packer, layer: object, /, **parameters: Any
) -> tuple[Constant, ...]:
    """Call ``packer(layer, **parameters)``, and return its arrays as C constants.

    Each is named ``<prefix>_<key>``. In an updatable module it also records this call, so that the
    call can be repeated for a retrained layer.
    """
    layer = unmasked(layer)
    if not is_updatable():
        return tuple(Constant(f"{prefix}_{k}", a) for k, a in packer(layer, **parameters).items())
    name, text = name_of(packer), json.dumps(parameters, sort_keys=True)
    return tuple(
        Constant(f"{prefix}_{key}", array, packing=Packing(layer, name, text, key))
        for key, array in packer(layer, **json.loads(text)).items()
    )


def is_usable(code: KernelCode, layer: Layer) -> bool:
    """Return whether the kernel `code` still works after an update of `layer`'s weights.

    It does if its trained values, and all constants that are not fixed, come from packers of
    `layer`. The result is always True if the module is not updatable.
    """
    if not is_updatable():
        return True
    packings = [each.packing for each in code.constants if not each.fixed]
    own = all(each is not None and each.layer is unmasked(layer) for each in packings)
    return own and (bool(packings) or not trained_fields(layer))


def if_usable(code: KernelCode | None, layer: Layer) -> KernelCode | None:
    """Return `code`, or None if it would keep trained values in an updatable module's C.

    In such a module, the constants of a layer without trained values are marked as fixed.
    """
    if code and is_updatable() and not trained_fields(layer):
        return replace(code, constants=tuple(replace(each, fixed=True) for each in code.constants))
    if code is None or is_usable(code, layer):
        return code
    return decline("it is written for one set of weights, and the module is updatable")
