"""Computes the fields of a model's summary that TFLite and ONNX models share."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.model import OperatorUse
from tinymlaas.contract.tensors import DType


def locate_operators(uses: Iterable[tuple[str, DType]]) -> tuple[OperatorUse, ...]:
    """Return the indices of each (operator, dtype) pair in `uses`, sorted by name, then dtype."""
    indices_by_use: dict[tuple[str, DType], list[int]] = defaultdict(list)
    for index, use in enumerate(uses):
        indices_by_use[use].append(index)
    return tuple(
        OperatorUse(name=name, dtype=dtype, indices=tuple(indices))
        for (name, dtype), indices in sorted(indices_by_use.items())
    )


def dominant_dtype(elements: Mapping[DType, int]) -> DType:
    """Return the dtype with the most activation elements (the first of `DType` if several have)."""
    return max(DType, key=lambda dtype: elements.get(dtype, 0))


def module_dtype(tensor_label: str, name: str) -> DType:
    """Return the `DType` called `name`.

    Raises:
        UnsupportedModel: there is none; `tensor_label` ("tensor 'x'") names its owner.
    """
    if name not in set(DType):
        supported_types = ", ".join(DType)
        raise UnsupportedModel(
            f"{tensor_label} is {name}; modules support only {supported_types}. "
            "Export the model with one of these types"
        )
    return DType(name)
