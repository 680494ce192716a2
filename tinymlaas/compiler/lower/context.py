"""The operator that is being lowered: access to its tensors, and the steps made from it."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from math import inf
from typing import Any

import numpy as np

from tinymlaas.compiler.layers import Layer
from tinymlaas.compiler.layers.float32 import UNBOUNDED, Bounds
from tinymlaas.compiler.layers.scales import RANGES, quantised
from tinymlaas.compiler.layers.steps import Step
from tinymlaas.compiler.lower.numbering import TensorNumbering
from tinymlaas.compiler.lower.tensor_checks import CannotLower, require_affine, require_type
from tinymlaas.compiler.lower.variables import Variables
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import ABSENT, Affine, Graph, Operator, Tensor
from tinymlaas.models.graph.operators import ACTIVATION, CLAMPS, FUSED, FUSED_TANH
from tinymlaas.models.graph.saturation import SATURATES

LAYER = "LAYER"
"""An operator that a rewrite inside the compiler has lowered already, to its option ``layer``."""
_LIST_TYPES = (DType.INT32, DType.INT64)
# The names of TFLite's fused activations, by their number in the schema.
_FUSED_NAMES = {code: name for name, code in ACTIVATION.items()} | {
    FUSED_TANH: "TANH",
    5: "SIGN_BIT",
}


class OperatorOptions:
    """Exposes an operator's options as attributes; a missing option has the schema's default."""

    def __init__(self, operator: Operator) -> None:
        self._operator = operator

    def __getattr__(self, name: str) -> Any:
        return self._operator.option(name)


@dataclass
class Context:
    """The state while one graph operator is lowered to layers: its tensors, and the steps
    so far.
    """

    graph: Graph
    operator: Operator
    numbering: TensorNumbering
    variables: Variables = field(default_factory=Variables)
    steps: list[Step] = field(default_factory=list)

    def add(
        self,
        layer: Layer,
        inputs: Iterable[Tensor] | None = None,
        outputs: Iterable[Tensor] | None = None,
    ) -> None:
        """Append a step, by default from the operator's first input to all its outputs."""
        origin = f"{self.operator_label} {self.operator.origin.index}"
        read = self.tensor_ids(self.operator.inputs[:1] if inputs is None else inputs)
        written = self.tensor_ids(self.operator.outputs if outputs is None else outputs)
        self.steps.append(Step(layer, read, written, origin, self.operator.origin.index))

    def tensor_ids(self, tensors: Iterable[Tensor]) -> tuple[int, ...]:
        """Return the numbers that `tensors` have as values of the program."""
        return tuple(map(self.numbering.of, tensors))

    def new_tensor(
        self, name: str, shape: tuple[int, ...], dtype: DType, data: Array | None = None
    ) -> Tensor:
        """Return a new tensor for the steps of this operator; with `data`, a constant."""
        tensor = Tensor(shape, np.dtype(dtype.value), data, name=name)
        self.numbering.of(tensor)
        return tensor

    @property
    def operator_label(self) -> str:
        """The operator's type as the user's model file names it, for messages."""
        return self.operator.origin.label or self.operator.name

    @property
    def options(self) -> OperatorOptions:
        """The options of the operator being lowered, as attributes."""
        return OperatorOptions(self.operator)

    def check_arity(self, inputs: int | tuple[int, int], outputs: int = 1) -> None:
        """Check the number of inputs (an exact number or a range) and of outputs."""
        low, high = inputs if isinstance(inputs, tuple) else (inputs, inputs)
        if not low <= len(self.operator.inputs) <= high or len(self.operator.outputs) != outputs:
            raise CannotLower(
                f"it cannot have {len(self.operator.inputs)} inputs and "
                f"{len(self.operator.outputs)} outputs"
            )

    def reject_empty_tensors(self) -> None:
        """Reject an operator with an empty tensor, unless that is an input list of axes
        or sizes.
        """
        # Only inputs after the first can be such lists.
        lists = set(self.operator.inputs[1:]) - set(self.operator.outputs)
        for tensor in (*self.operator.inputs, *self.operator.outputs):
            if 0 not in tensor.shape:
                continue
            if (
                tensor not in lists
                or tensor.shape != (0,)
                or tensor.element_type not in _LIST_TYPES
            ):
                raise CannotLower(f"tensor {tensor.name!a} of shape {tensor.shape} is empty")

    def has_input(self, position: int) -> bool:
        """Return whether input `position` is given."""
        return position < len(self.operator.inputs) and self.operator.inputs[position] is not ABSENT

    def input(self, position: int = 0) -> Tensor:
        """Return the tensor at input `position`."""
        if not self.has_input(position):
            raise CannotLower(f"input {position} is missing")
        return self.operator.inputs[position]

    def output(self, position: int = 0) -> Tensor:
        """Return the tensor at output `position`."""
        return self.operator.outputs[position]

    @property
    def wide(self) -> bool:
        """Whether the operator computes int16 rather than int8, judged by its output's type."""
        return bool(self.operator.outputs) and self.output().element_type is DType.INT16

    @property
    def dtype(self) -> DType:
        """The activation type of a quantised operator: int8 or int16."""
        return DType.INT16 if self.wide else DType.INT8

    def quantisation(self, tensor: Tensor) -> Affine:
        """Return an activation's scale and zero point; reject int16 with a zero point other
        than 0.
        """
        affine = require_affine(tensor, self.dtype)
        if self.wide and affine.zero_point:
            raise CannotLower(
                f"int16 tensor {tensor.name!a} has zero point {affine.zero_point}, not 0"
            )
        return affine

    def input_output_quantisation(self, position: int = 0) -> tuple[Affine, Affine]:
        """Return the scale and zero point of the operator's input `position` and of its output."""
        return self.quantisation(self.input(position)), self.quantisation(self.output())

    def check_shapes(self, matching: bool) -> None:
        """Reject the operator, naming its input and output shapes, unless `matching` is true."""
        if not matching:
            source = self.input().shape
            target = self.output().shape
            raise CannotLower(f"input shape {source} does not match output shape {target}")

    def bounds(self) -> Bounds:
        """Return the bounds of the operator's fused activation; finite ones if it saturates."""
        low, high = self._activation_bounds()
        # A saturating operator clamps to the largest finite floats instead of overflowing.
        least, largest = self.operator.option(SATURATES) or UNBOUNDED
        return max(low, least), min(high, largest)

    def _activation_bounds(self) -> Bounds:
        if not (fused := self.operator.option(FUSED)):
            return UNBOUNDED
        if (name := _FUSED_NAMES.get(fused, str(fused))) not in CLAMPS:
            raise CannotLower(f"fused activation {name} is not supported")
        return CLAMPS[name]

    def int_bounds(self) -> tuple[int, int]:
        """Return the bounds of the operator's fused activation as quantised output integers."""
        dtype = require_type(self.output(), *RANGES)
        bounds = np.array(self.bounds())
        quantised_bounds = quantised(bounds, require_affine(self.output(), dtype))
        if (
            self.options.fused_activation_function
            and abs(quantised_bounds[bounds < inf]).max() >= 2**31
        ):
            raise CannotLower("its output scale is too small for its fused activation")
        low, high = map(int, np.clip(quantised_bounds, *RANGES[dtype]))
        return low, high

    def bias(self, position: int, channels: int, *dtypes: DType, of: str = "channels") -> Array:
        """Return the bias at input `position`; if there is none, zeros of the first type.

        `of` is the word for the `channels` in an error message.
        """
        if not self.has_input(position):
            return np.zeros(channels, dtypes[0].value)
        bias = self.constant(position, "bias", *dtypes)
        if bias.size != channels:
            raise CannotLower(f"{bias.size} biases do not match {channels} {of}")
        return bias.reshape(-1)

    def constant(self, position: int, role: str, *dtypes: DType) -> Array:
        """Return the data of the operator's input `position`; reject it unless it is a constant."""
        tensor = self.input(position)
        if tensor.data is None:
            raise CannotLower(f"its {role} must be constant")
        if dtypes and tensor.element_type not in dtypes:
            raise CannotLower(f"its {role} must not be of type {tensor.type_name}")
        return tensor.data

    def constant_integer(self, position: int, role: str) -> int:
        """Return the one constant integer at input `position`."""
        values = self.const_ints(position, role)
        if len(values) != 1:
            raise CannotLower(f"its {role} must be one integer, not {len(values)}")
        return values[0]

    def const_ints(self, position: int, role: str) -> tuple[int, ...]:
        """Return the constant integers at input `position`, flattened."""
        data = self.constant(position, role, DType.INT32, DType.INT64)
        return tuple(int(v) for v in np.asarray(data).reshape(-1))
