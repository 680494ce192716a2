"""Lets kernels read their constants from an updatable module's replaceable block of weights.

If `KernelContext.updatable` is true, a kernel must get every trained value through a packer, and
its C must not depend on those values. Other kernels are not chosen.

A *fixed* constant depends only on the model's architecture, so no update changes it.
"""

from __future__ import annotations

import json
from dataclasses import replace
from typing import Any, TypeVar

from tinymlaas.compiler.kernels.common.code import Constant, KernelCode, Packing
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.layers import Layer
from tinymlaas.compiler.layers.trained import trained_fields
from tinymlaas.compiler.packers.registry import Packer, name_of

_Layer = TypeVar("_Layer")


def const_qualifiers(updatable: bool) -> str:
    """Return ``static const``, or ``const`` in an updatable module, for a local C struct.

    An updatable module reads the struct's trained values at run time, so it cannot be static.
    """
    return "const" if updatable else "static const"


def unmasked(layer: _Layer) -> _Layer:
    """Return the program's own layer if `layer` only stands for it, or else `layer`.

    The layers that stand for another are those of `mask_fields` and `DenseAsConvolution`.
    """
    return getattr(layer, "original", layer)


def packed_constants(
    prefix: str, packer: Packer, layer: object, context: KernelContext, /, **parameters: Any
) -> tuple[Constant, ...]:
    """Call ``packer(layer, **parameters)``, and return its arrays as C constants.

    Each is named ``<prefix>_<key>``. In an updatable module it also records this call, so that the
    call can be repeated for a retrained layer.
    """
    if context.updatable:
        return updatable_constants(prefix, packer, layer, **parameters)
    arrays = packer(unmasked(layer), **parameters)
    return tuple(Constant(f"{prefix}_{key}", array) for key, array in arrays.items())


def updatable_constants(
    prefix: str, packer: Packer, layer: object, /, **parameters: Any
) -> tuple[Constant, ...]:
    """Return what `packed_constants` gives in an updatable module."""
    layer = unmasked(layer)
    name = name_of(packer)
    text = json.dumps(parameters, sort_keys=True)
    return tuple(
        Constant(f"{prefix}_{key}", array, packing=Packing(layer, name, text, key))
        for key, array in packer(layer, **json.loads(text)).items()
    )


def is_usable(code: KernelCode, layer: Layer, context: KernelContext) -> bool:
    """Return whether the kernel `code` still works after an update of `layer`'s weights.

    It does if its trained values, and all constants that are not fixed, come from packers of
    `layer`. The result is always True if the module is not updatable.
    """
    if not context.updatable:
        return True
    packings = [constant.packing for constant in code.constants if not constant.fixed]
    is_from_layer = all(
        packing is not None and packing.layer is unmasked(layer) for packing in packings
    )
    return is_from_layer and (bool(packings) or not trained_fields(layer))


def if_usable(code: KernelCode | None, layer: Layer, context: KernelContext) -> KernelCode | None:
    """Return `code`, or None if it would keep trained values in an updatable module's C.

    In such a module, the constants of a layer without trained values are marked as fixed.
    """
    if code and context.updatable and not trained_fields(layer):
        return replace(
            code, constants=tuple(replace(constant, fixed=True) for constant in code.constants)
        )
    if code is None or is_usable(code, layer, context):
        return code
    return context.decline("it is written for one set of weights, and the module is updatable")
