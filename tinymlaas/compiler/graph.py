"""A model as typed data. Whatever its format, operators and their layouts are TFLite's."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

import numpy as np
import numpy.typing as npt

from tinymlaas.compiler.operator_options import Options
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array

LAYER = "LAYER"  # an operator that TFLite lacks: its options are the `layer` that its reader made


@dataclass(frozen=True, eq=False)
class Affine:
    """TFLite quantisation: real = scale × (q − zero_point), one entry or one per `axis` index.

    Scales stay float32 because TFLite's own arithmetic on them is partly in float32.
    """

    scales: npt.NDArray[np.float32]
    zero_points: npt.NDArray[np.int64]
    axis: int = 0

    @staticmethod
    def of(scale: float | np.float32, zero_point: int) -> Affine:
        """Return the quantisation of a whole tensor."""
        return Affine(np.array([scale], np.float32), np.array([zero_point], np.int64))

    def same(self, other: Affine | None) -> bool:
        """Return whether `other` quantises a whole tensor alike."""
        return (
            other is not None and self.scale == other.scale and self.zero_point == other.zero_point
        )

    @property
    def scale(self) -> np.float32:
        """The scale of the whole tensor: the first if there are more, as in TFLite."""
        return np.float32(self.scales[0])

    @property
    def zero_point(self) -> int:
        """The zero point of the whole tensor."""
        return int(self.zero_points[0])


@dataclass(frozen=True, eq=False)
class Tensor:
    """A tensor of the model. Only constants have `data`; `dtype` is None for unsupported types.

    `type_name` is the schema's own name (``INT8``, ``RESOURCE``).
    """

    name: str
    shape: tuple[int, ...]
    type_name: str
    dtype: DType | None
    affine: Affine | None = None
    data: Array | None = None
    variable: bool = False
    sparse: bool = False


@dataclass(frozen=True, eq=False)
class Operator:
    """One operator: `inputs` and `outputs` are tensor numbers, −1 for an absent input.

    `index` is its place in the file, `label` what the file calls it if that is not `name`.
    """

    index: int
    name: str
    inputs: tuple[int, ...]
    outputs: tuple[int, ...]
    options: Options | None = None
    label: str = ""


@dataclass(frozen=True)
class Source:
    """Which tensor of the file a tensor is: an `output` of the operator at `index`.

    `axes` is the order in which its axes are stored, if not the file's.
    """

    index: int
    output: int
    operator: str
    axes: tuple[int, ...] = ()


@dataclass(frozen=True, eq=False)
class Graph:
    """One subgraph of the model."""

    tensors: Mapping[int, Tensor]
    operators: tuple[Operator, ...]
    inputs: tuple[int, ...]
    outputs: tuple[int, ...]
    sources: Mapping[int, Source]


@dataclass(frozen=True, eq=False)
class Model:
    """All subgraphs. The first is the entry; its operators call the others."""

    graphs: tuple[Graph, ...]

    @property
    def main(self) -> Graph:
        """The subgraph that is run."""
        return self.graphs[0]
