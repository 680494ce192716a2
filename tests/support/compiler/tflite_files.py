"""Writes TFLite files of one hybrid operator: float32 in and out, int8 weights."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from tflite import Padding

from tests.support.models.tflite.writer import (
    TfliteBuilder,
    make_quantisation,
    make_table,
    pack,
    tensor_type,
)

# The operators' first versions that have int8 weights and asymmetric inputs.
_HYBRID_VERSIONS = {"CONV_2D": 5, "DEPTHWISE_CONV_2D": 6, "FULLY_CONNECTED": 9}


@dataclass(frozen=True)
class HybridFile:
    """One operator `kind` (a name of tflite.BuiltinOperator) on weights of per-axis `scales`."""

    kind: str
    input_shape: tuple[int, ...]
    output_shape: tuple[int, ...]
    weights: Any
    scales: tuple[float, ...]
    bias: Any = None
    activation: int = 0
    same: bool = True
    stride: tuple[int, int] = (1, 1)
    dilation: tuple[int, int] = (1, 1)
    asymmetric: bool = False

    def data(self) -> bytes:
        """Return the file."""
        builder = TfliteBuilder()
        is_per_channel = self.kind == "DEPTHWISE_CONV_2D" and len(self.scales) > 1
        scales = make_quantisation(self.scales, axis=3 if is_per_channel else 0)
        x = builder.tensor("x", self.input_shape)
        weights = builder.tensor(
            "w", self.weights.shape, tensor_type("int8"), self.weights, quantization=scales
        )
        operands = [x, weights]
        if self.bias is not None:
            operands.append(builder.tensor("b", self.bias.shape, data=self.bias))
        y = builder.tensor("y", self.output_shape)
        builder.operator(self.kind, operands, [y], self._make_options())
        tree = builder.tree([x], [y])
        tree.operatorCodes[0].version = _HYBRID_VERSIONS[self.kind]
        return pack(tree)

    def _make_options(self) -> Any:
        if self.kind == "FULLY_CONNECTED":
            return make_table(
                "FullyConnectedOptions",
                fusedActivationFunction=self.activation,
                asymmetricQuantizeInputs=self.asymmetric,
            )
        window = {
            "padding": Padding.SAME if self.same else Padding.VALID,
            "strideH": self.stride[0],
            "strideW": self.stride[1],
            "dilationHFactor": self.dilation[0],
            "dilationWFactor": self.dilation[1],
            "fusedActivationFunction": self.activation,
        }
        if self.kind == "CONV_2D":
            return make_table("Conv2DOptions", **window)
        multiplier = self.output_shape[3] // self.input_shape[3]
        return make_table("DepthwiseConv2DOptions", depthMultiplier=multiplier, **window)
