"""Compares the tensors inside a module with the reference's, one by one.

An *inner tensor* is one between layers that a compiled module exposes. If it has `axes`, the module
has transposed it so. If it has `channels`, the module holds only those, along the last axis.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import numpy as np

from tinymlaas.contract.module.compiler import Tap
from tinymlaas.contract.module.manifest import LayerNumerics, Layers, Numerics
from tinymlaas.models.arrays import Array
from tinymlaas.models.numerics import (
    FLOAT16_TOLERANCE,
    FLOAT32_TOLERANCE,
    QUANTIZED_STEPS,
    compare,
    value_range,
)

_TOLERANCE_BY_FLOAT_BYTES = {4: FLOAT32_TOLERANCE, 2: FLOAT16_TOLERANCE}


def compare_layers(
    inner_tensors: Sequence[Tap],
    reference: Sequence[Sequence[Array]],
    module_tensors: Sequence[Sequence[Array]],
    *,
    exact: bool,
) -> list[LayerNumerics]:
    """Compare each inner tensor of a module with the reference, over all samples.

    The tolerance is what rounding alone can cause: 1e-4 of the tensor's range in float32, 2e-3 in
    float16, two steps in integers, and nothing if the compiler promises to be `exact`.

    Raises:
        Failure: a tensor has another shape or type than the reference's.
    """
    comparisons = []
    for index, inner_tensor in enumerate(inner_tensors):
        expected = [[sample[index]] for sample in reference]
        actual = [[sample[index]] for sample in module_tensors]
        bound = 0.0 if exact else relative_rounding_error([values for (values,) in expected])
        comparisons.append(describe_layer_errors(inner_tensor, compare(expected, actual, [bound])))
    return comparisons


def describe_layer_errors(inner_tensor: Tap, numerics: Numerics) -> LayerNumerics:
    """Return the errors of an inner tensor, with its name and its layer's."""
    name = inner_tensor.tensor.spec.name
    return LayerNumerics(
        layer=inner_tensor.layer, operator=inner_tensor.operator, tensor=name, numerics=numerics
    )


def to_reference_layout(inner_tensor: Tap, array: Array, reference_array: Array) -> Array:
    """Return a module's tensor like `reference_array`, which supplies dropped channels."""
    if array.dtype != reference_array.dtype:
        # The module has int8 where the reference has uint8. Flipping the top bit adds 128.
        array = np.asarray(array.view(np.uint8) ^ np.uint8(128))
    merged_array = np.array(reference_array, order="C")
    view = merged_array.transpose(inner_tensor.axes) if inner_tensor.axes else merged_array
    view[(..., list(inner_tensor.channels)) if inner_tensor.channels else ...] = array
    return merged_array


def to_module_layout(inner_tensor: Tap, array: Array, rounded: Array | None = None) -> Array:
    """Return a tensor of the reference with the type, axes and channels that a module gives it.

    With `rounded`, `array` holds the values of that integer tensor before they were rounded.
    """
    if inner_tensor.tensor.spec.dtype == "int8":
        if array.dtype == np.uint8:
            array = np.asarray(array ^ np.uint8(128)).view(np.int8)
        elif rounded is not None and rounded.dtype == np.uint8:
            array = np.asarray(array - 128)
    array = array.transpose(inner_tensor.axes) if inner_tensor.axes else array
    return array[..., list(inner_tensor.channels)] if inner_tensor.channels else array


def summarise(comparisons: Sequence[LayerNumerics], tensors: int) -> Layers:
    """Summarise the layer-by-layer comparison for a module's verification certificate."""
    return Layers(
        tensors=tensors,
        compared=len(comparisons),
        exact=sum(layer.numerics.bit_exact for layer in comparisons),
        first=_first_or_none(layer for layer in comparisons if not layer.numerics.bit_exact),
        beyond=_first_or_none(layer for layer in comparisons if _exceeds_tolerance(layer.numerics)),
    )


def describe_layers(layers: Layers) -> str:
    """Return one line that names the first layer where module and reference differ."""
    coverage = (
        f"{layers.compared} of the model's {layers.tensors} tensors can be compared in the module"
    )
    # `beyond` is the first layer that exceeds its tolerance, and `first` the first that differs.
    blamed = layers.beyond or layers.first
    if blamed is None:
        return f"no layer differs among those compared: {coverage}"
    error = blamed.numerics.max_rel_error
    verdict = "first differs" if blamed is layers.first else "first differs by more than rounding"
    return (
        f"{verdict} at layer {blamed.layer} {blamed.operator} {blamed.tensor!r}: "
        f"off by {error:.2g} of that tensor's range ({coverage})"
    )


def _first_or_none(comparisons: Iterable[LayerNumerics]) -> LayerNumerics | None:
    return next(iter(comparisons), None)


def _exceeds_tolerance(numerics: Numerics) -> bool:
    return numerics.max_rel_error > numerics.tolerance


def relative_rounding_error(values: Sequence[Array]) -> float:
    """Return the error that rounding alone can cause, as a share of the range of `values`."""
    if values[0].dtype.kind == "f":
        return _TOLERANCE_BY_FLOAT_BYTES.get(
            values[0].dtype.itemsize, float(np.finfo(np.float64).eps)
        )
    return QUANTIZED_STEPS / value_range(values)
