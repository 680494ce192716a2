"""Makes a kernel updatable by hiding the trained values from the code that writes it.

That code gets a layer whose trained numbers are C expressions, which read the module's constants,
and whose trained arrays have only a shape and a type. So no value can end up in the C.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from dataclasses import dataclass, replace
from math import prod
from typing import Any, NoReturn, TypeVar

import numpy as np

from tinymlaas.compiler.kernels.common.code import Constant, KernelCode
from tinymlaas.compiler.kernels.common.context import KernelContext
from tinymlaas.compiler.kernels.common.updatable import packed_constants, unmasked
from tinymlaas.compiler.layers import Layer
from tinymlaas.compiler.layers.trained import is_within, parts_of, trained_fields
from tinymlaas.compiler.packers.fields import pack_array, pack_scalars
from tinymlaas.compiler.packers.registry import Packer

_Layer = TypeVar("_Layer", bound=Layer)
_Code = TypeVar("_Code", KernelCode, KernelCode | None)
# Trained scalars are gathered in one C array for each type, whose name has this suffix.
_SUFFIXES = {"int32": "ints", "float32": "floats"}


class ValueNeeded(TypeError):
    """The code that writes a kernel has asked for a trained value."""


def _refuse(*_: object, **__: object) -> NoReturn:
    raise ValueNeeded


class _Masked:
    """A trained value, which can be neither read nor compared."""

    __bool__ = __index__ = __int__ = __float__ = __array__ = __iter__ = __getitem__ = _refuse
    __eq__ = __ne__ = __lt__ = __le__ = __gt__ = __ge__ = __hash__ = _refuse


def _operator(form: str) -> Callable[..., RuntimeNumber]:
    """Return an operator method that puts its operands into the C expression `form`."""
    return lambda *operands: RuntimeNumber(form.format(*operands))


class RuntimeNumber(_Masked):
    """A number that is known only at run time. Its text is a C expression."""

    def __init__(self, expression: str) -> None:
        """Stand for the value of `expression`, which needs no parentheses."""
        self.expression = expression

    def __str__(self) -> str:
        """Return the C expression."""
        return self.expression

    __neg__ = _operator("(-{0})")
    __add__ = _operator("({0} + {1})")
    __radd__ = _operator("({1} + {0})")
    __sub__ = _operator("({0} - {1})")
    __rsub__ = _operator("({1} - {0})")
    __mul__ = _operator("({0} * {1})")
    __rmul__ = _operator("({1} * {0})")
    __mod__ = _operator("({0} % {1})")


@dataclass(frozen=True, eq=False)
class MaskedArray(_Masked):
    """A placeholder for the trained array at `path` in a layer.

    Its values cannot be read. It can only be wrapped in a `Constant`.
    """

    path: str
    shape: tuple[int, ...]
    dtype: np.dtype[Any]

    @property
    def size(self) -> int:
        """The number of elements."""
        return prod(self.shape)

    @property
    def itemsize(self) -> int:
        """The bytes of an element."""
        return self.dtype.itemsize

    def __len__(self) -> int:
        """Return the size of the first dimension."""
        return self.shape[0]


def repeated(array: Any, count: int) -> Any:
    """Broadcast an array of 1 or `count` elements to `count`. A `MaskedArray` works too."""
    if isinstance(array, MaskedArray):
        return replace(array, shape=(count,))
    return np.resize(array, count)


def runtime_numbers(
    prefix: str, packer: Packer, layer: object, context: KernelContext
) -> tuple[tuple[Constant, ...], list[Any]]:
    """Pack a layer's scalars, and return the constants and the values for a C template.

    `packer` must return one array. In an updatable module, the values are C expressions that read
    that array. In other modules they are literals, and there are no constants.
    """
    (constant,) = packed_constants(prefix, packer, layer, context)
    if not context.updatable:
        return (), constant.data.tolist()
    return (constant,), [RuntimeNumber(f"{constant.name}[{n}]") for n in range(constant.data.size)]


def with_masked_fields(
    write: Callable[[Any, str, KernelContext], _Code],
    layer: Layer,
    prefix: str,
    context: KernelContext,
) -> _Code:
    """Generate a layer's kernel with `write`; for an updatable module, hide the trained values.

    The kernel then reads those values at run time. It may use them in the layer's own C function,
    but not in helper functions. `write` may call `packed_constants` with the layer that it gets.

    Raises:
        ValueNeeded: `write` depends on a trained value.
    """
    hidden, numbers = mask_fields(layer, prefix, context)
    code = write(hidden, prefix, context)
    # If the layer was masked already, the caller that masked it stores its arrays.
    if code is None or not context.updatable or unmasked(layer) is not layer:
        return code
    return _store_arrays(code, layer, numbers, context)


def _store_arrays(
    code: KernelCode, layer: Layer, numbers: tuple[Constant, ...], context: KernelContext
) -> KernelCode:
    """Replace a kernel's masked arrays by their real data, and add the constants `numbers`.

    Constants that come from no packer are marked as fixed: an update does not change them.
    """

    def resolve(constant: Constant) -> Constant:
        array: object = constant.data
        if not isinstance(array, MaskedArray):
            return constant if constant.packing else replace(constant, fixed=True)
        (packed,) = packed_constants(
            "", pack_array, layer, context, path=array.path, count=array.size
        )
        return replace(constant, data=packed.data, packing=packed.packing)

    return replace(code, constants=(*map(resolve, code.constants), *numbers))


def _copy_with(value: Any, attributes: dict[str, Any]) -> Any:
    """Return a copy of a frozen dataclass with `attributes`, which its constructor never sees."""
    changed = copy(value)
    vars(changed).update(attributes)
    return changed


def mask_fields(
    layer: _Layer, prefix: str, context: KernelContext
) -> tuple[_Layer, tuple[Constant, ...]]:
    """Return a copy of `layer` with placeholders for trained values, and constants for its scalars.

    Each scalar becomes a C expression that reads a constant whose name begins with `prefix`. Unless
    the module is updatable, the result is the layer itself and no constant.
    """
    trained = trained_fields(layer)
    if not context.updatable or not trained or unmasked(layer) is not layer:
        return layer, ()
    scalars: dict[str, list[str]] = {dtype: [] for dtype in _SUFFIXES}

    def mask(value: Any, path: str) -> Any:
        """Return a copy of `value`, the part of the layer at `path`, with placeholders in it.

        The path of each trained scalar is appended to `scalars`, where its position is its index in
        the C array.
        """
        parts = {
            name: mask(part, f"{path}.{name}".lstrip(".")) for name, part, _ in parts_of(value)
        }
        if isinstance(value, tuple):
            return tuple(parts.values())
        if parts:
            return _copy_with(value, parts)
        if value is None or not is_within(path, trained):
            return value
        if isinstance(value, np.ndarray):
            return MaskedArray(path, value.shape, value.dtype)
        if not isinstance(value, int | float | np.number):
            return _Masked()
        dtype = "float32" if isinstance(value, float | np.floating) else "int32"
        scalars[dtype].append(path)
        return RuntimeNumber(f"{prefix}_{_SUFFIXES[dtype]}[{len(scalars[dtype]) - 1}]")

    hidden = mask(layer, "")
    # For `unmasked`. It is no field of the layers' classes, since those are a stored format.
    hidden = _copy_with(hidden, {"original": layer})
    return hidden, tuple(
        replace(constant, name=f"{prefix}_{_SUFFIXES[dtype]}")
        for dtype, paths in scalars.items()
        if paths
        for constant in packed_constants(
            prefix, pack_scalars, layer, context, paths=paths, dtype=dtype
        )
    )
