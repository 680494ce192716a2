"""Defines a model's summary, as a worker reports it; the scheduler never parses a model."""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated

from pydantic import Field

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.front_ends.features import AnyFrontEnd
from tinymlaas.contract.front_ends.stream import Stream, is_continuous
from tinymlaas.contract.tensors import DType, TensorSpec


class ModelFormat(StrEnum):
    """Model formats accepted."""

    ONNX = "onnx"
    TFLITE = "tflite"

    @property
    def other_format(self) -> ModelFormat:
        """The other model format, ONNX or TFLite, to which a float model can be converted."""
        return ModelFormat.TFLITE if self is ModelFormat.ONNX else ModelFormat.ONNX


_MAX_LISTED_INDICES = 8
QUANTISED_TYPES = (DType.INT8, DType.UINT8, DType.INT16)
_OPERATORS_WITH_WEIGHTS = (
    "CONV_2D",
    "DEPTHWISE_CONV_2D",
    "FULLY_CONNECTED",
    "Conv",
    "Gemm",
    "MatMul",
)
_QUANTISING_OPERATORS = ("QUANTIZE", "QuantizeLinear", "QLinearConv", "QLinearMatMul")
STATEFUL_OPERATORS = frozenset(
    {
        "ASSIGN_VARIABLE",
        "BIDIRECTIONAL_SEQUENCE_LSTM",
        "BIDIRECTIONAL_SEQUENCE_RNN",
        "LSTM",
        "RNN",
        "SVDF",
        "UNIDIRECTIONAL_SEQUENCE_LSTM",
        "UNIDIRECTIONAL_SEQUENCE_RNN",
    }
)
"""TFLite's operators that write a variable, which keeps its content between inferences."""
_FLOAT_ONLY_OPERATORS = (
    "ai.onnx.ml.SVMClassifier",
    "ai.onnx.ml.SVMRegressor",
    "IsNaN",
    "NonMaxSuppression",
)
_ADVICE_BY_OPERATOR = dict.fromkeys(
    ("NON_MAX_SUPPRESSION_V4", "NON_MAX_SUPPRESSION_V5"),
    ": export the model to ONNX, or end it at its boxes and scores",
)


class OperatorUse(Model):
    """Where one operator occurs in a model and on which element type it computes.

    `indices` are its places in the order of the static model, from 0. `name` is the format's own
    (``Conv``, ``CONV_2D``); `dtype` is that of its first output, or of its first non-constant input
    where it has one. A domain other than the default is written before the name with a dot
    (``com.microsoft.Gelu``).
    """

    name: str
    dtype: DType
    indices: Annotated[tuple[int, ...], Field(min_length=1)]

    @property
    def unsupported(self) -> str:
        """The error message for a compiler that lacks this operator: its name and positions."""
        several = len(self.indices) > 1
        positions = ", ".join(map(str, self.indices[:_MAX_LISTED_INDICES]))
        ellipsis = ", …" if len(self.indices) > _MAX_LISTED_INDICES else ""
        return (
            f"{'operators' if several else 'operator'} {positions}{ellipsis} "
            f"({self.name}, {self.dtype}) "
            f"{'are' if several else 'is'} not supported{_ADVICE_BY_OPERATOR.get(self.name, '')}"
        )


class TreeSummary(Model):
    """The decision trees of a model: their `count`, all their `nodes`, and the largest `depth`.

    A branch whose two sides give the same result is not counted. `missing_values` is true if the
    trees were trained to send NaN to a chosen side.
    """

    count: int
    nodes: int
    depth: int
    missing_values: bool


class ModelSummary(Model):
    """A summary of a model: its inputs and outputs, operators, MACs and size.

    `macs` are multiply-accumulates per inference. `weight_bytes` is the size of all constants as
    stored in the model, `multiplied_bytes` that of the constants that every compiler must keep.
    `estimated_flash_bytes` and `estimated_ram_bytes` are known before compiling and are labelled
    ``estimated`` wherever shown. `estimated_fused_ram_bytes` is the RAM for a compiler that fuses
    element-wise operators (binary ones too) into the preceding operator, overwrites tensors at
    their last use, and keeps quantised values as real numbers between operators; None if it was not
    requested. `dtype` is the dominant element type of activations. With a `stream` or a
    `front_end`, `inputs` and `outputs` are those of its module. With `int8_weights`, tinymlaas has
    rounded the model's float weights, so that a module can store them as int8.
    """

    # The SHA-256 of the model.
    digest: str
    format: ModelFormat
    # The version of ONNX's operator set.
    opset: int | None
    # The model's inputs, or its module's with a `stream` or a `front_end`.
    inputs: tuple[TensorSpec, ...]
    # The same for its outputs.
    outputs: tuple[TensorSpec, ...]
    # The operators that it uses, with their types and positions.
    operators: tuple[OperatorUse, ...]
    # The dominant element type of the activations.
    dtype: DType
    # The multiply-accumulates of one inference.
    macs: int
    # The size of all constants, as the model stores them.
    weight_bytes: int
    # The size of the constants that every compiler must keep.
    multiplied_bytes: int = 0
    # The number of elements in its weights.
    parameters: int
    # The flash, as estimated before compiling.
    estimated_flash_bytes: int
    # The RAM, as estimated before compiling.
    estimated_ram_bytes: int
    # The RAM for a compiler that fuses operators; None if not requested.
    estimated_fused_ram_bytes: int | None = None
    # How the module's inputs and outputs relate to the model's.
    stream: Stream | None = omittable(None)
    # The features that the module computes before the network.
    front_end: AnyFrontEnd | None = omittable(None)
    # The size of its decision trees, if it has any.
    trees: TreeSummary | None = omittable(None)
    # Whether tinymlaas has rounded its float weights, to be stored as int8.
    int8_weights: bool = omittable(False)

    @property
    def quantised(self) -> bool:
        """Whether the model has quantised layers, even if it is a QDQ model of `dtype` float32."""
        return self.dtype in QUANTISED_TYPES or any(
            use.name in _QUANTISING_OPERATORS
            or (use.name in _OPERATORS_WITH_WEIGHTS and use.dtype in QUANTISED_TYPES)
            for use in self.operators
        )

    @property
    def is_float(self) -> bool:
        """Whether the model computes in float32, with no quantised operator."""
        return self.dtype is DType.FLOAT32 and not any(
            use.dtype in (DType.INT8, DType.UINT8) for use in self.operators
        )

    @property
    def stays_float(self) -> bool:
        """Whether the model has an operator that tinymlaas cannot quantise or compress."""
        return self.trees is not None or any(
            use.name in _FLOAT_ONLY_OPERATORS for use in self.operators
        )

    def behind(self, front_end: AnyFrontEnd) -> ModelSummary:
        """Return the model's summary with feature extraction added before its first input."""
        inputs = (front_end.input, *self.inputs[1:])
        return self.model_copy(update={"inputs": inputs, "front_end": front_end})

    def network(self) -> ModelSummary:
        """Return the summary of the neural network alone, without its feature extraction."""
        if self.front_end is None:
            return self
        inputs = (self.front_end.feeds, *self.inputs[1:])
        return self.model_copy(update={"inputs": inputs, "front_end": None})

    def streamed(self, stream: Stream) -> ModelSummary:
        """Return the model's summary with the inputs and outputs of its streaming module."""
        inputs = tuple(map(stream.module_input, stream.input_positions))
        outputs = tuple(stream.outputs[position] for position in stream.shown)
        return self.model_copy(update={"inputs": inputs, "outputs": outputs, "stream": stream})

    def unstreamed(self) -> ModelSummary:
        """Return the summary of the model itself, without streaming or feature extraction."""
        if self.stream is None:
            return self.network()
        io_specs = {"inputs": self.stream.inputs, "outputs": self.stream.outputs}
        return self.model_copy(update={**io_specs, "stream": None, "front_end": None})

    @property
    def streams(self) -> bool:
        """Whether the module is streaming: each call takes the next part of one recording."""
        return is_continuous(self.stream, self.front_end)

    @property
    def stateful(self) -> bool:
        """True if the model keeps state between inferences. ONNX's LSTM and RNN keep none."""
        if self.streams:
            return True
        names = {use.name for use in self.operators}
        return self.format is ModelFormat.TFLITE and not names.isdisjoint(STATEFUL_OPERATORS)
