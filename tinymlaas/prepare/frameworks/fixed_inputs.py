"""Fixes the open input dimensions of a Keras or TensorFlow model, since a module needs static
shapes.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.models.static_shapes import format_shape_option


def check_input_names(shapes: Iterable[str], input_names: Sequence[str]) -> None:
    """Reject a ``--shape`` option that names an input which the model does not have.

    Raises:
        UsageError: lists the existing inputs.
    """
    unknown = sorted(set(shapes) - set(input_names))
    if unknown:
        raise UsageError(
            f"--shape: there is no input '{unknown[0]}'; it has {list(input_names)}. "
            "Give one of these names"
        )


def input_spec(
    name: str,
    declared: Sequence[int | None],
    dtype: str,
    model: str,
    shape: tuple[int, ...] | None,
) -> TensorSpec:
    """Return the spec of input `name`; an open first dimension is the batch and becomes 1.

    Raises:
        UsageError: `shape` does not match the `declared` one, or leaves a dimension open.
    """
    dims = list(declared)
    if dims and dims[0] is None:
        dims[0] = 1
    if shape is not None:
        pairs = zip(declared, shape, strict=False)
        if len(shape) != len(dims) or any(d not in (None, s) for d, s in pairs):
            raise UsageError(
                f"--shape {name}: the model's input is {tuple(declared)}, which this shape does "
                "not match. Change only the dimensions that the model leaves open"
            )
        dims = list(shape)
    if None in dims:
        option = format_shape_option(name, ["D", "D", "…"])
        raise UsageError(
            f"{model}: input '{name}' is {tuple(declared)}, and a module needs a size for each "
            f"None; fix it with {option}"
        )
    return TensorSpec(name=name, shape=tuple(d for d in dims if d is not None), dtype=DType(dtype))
