"""Builds small TFLite models in memory, for tests."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

import numpy as np
import numpy.typing as npt

from tests.support.models.tflite.writer import TfliteBuilder, make_quantisation, tensor_type

Array = npt.NDArray[np.generic]


@dataclass(frozen=True)
class Tensor:
    """A tensor: `data` makes it a constant, `scale` makes it quantised (several: along `axis`)."""

    shape: tuple[int, ...]
    dtype: str = "float32"
    data: Array | None = None
    scale: float | Array | None = None
    zero_point: int = 0
    axis: int = 0
    name: str | None = None


@dataclass(frozen=True)
class Op:
    """One operator by its name in the schema; `options` is a table of it, by class and fields."""

    name: str
    inputs: Sequence[int]
    outputs: Sequence[int]
    options: str = ""
    fields: dict[str, object] = field(default_factory=dict)


def build(
    tensors: Sequence[Tensor], ops: Sequence[Op], inputs: Sequence[int], outputs: Sequence[int]
) -> bytes:
    """Return the bytes of a model of one subgraph."""
    builder = TfliteBuilder()
    for number, tensor in enumerate(tensors):
        name = f"t{number}" if tensor.name is None else tensor.name
        quantisation = None
        if tensor.scale is not None:
            quantisation = make_quantisation(tensor.scale, tensor.zero_point, tensor.axis)
        builder.tensor(
            name, tensor.shape, tensor_type(tensor.dtype), tensor.data, quantization=quantisation
        )
    for op in ops:
        builder.operator(op.name, op.inputs, op.outputs, op.options, **op.fields)
    return builder.bytes(inputs, outputs)
