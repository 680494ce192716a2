"""The interface that the quantiser needs from a float model of any format, and checks on it.

A model's *boundary* is its `ModelInterface`. A *mark* is a text in a model's file that holds
metadata, such as class names; the quantised file gets a copy.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Protocol

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel, UsageError
from tinymlaas.contract.front_ends.sensor import Readings
from tinymlaas.contract.models.board_limits import SMALL_BOARDS
from tinymlaas.contract.models.box_layout import BoxLayout
from tinymlaas.contract.models.classes import check_names_match_scores
from tinymlaas.contract.models.graph_facts import GraphFacts
from tinymlaas.contract.models.head_description import HeadDescription
from tinymlaas.contract.models.head_layouts import fit_heads
from tinymlaas.contract.models.heads import Head, find_head
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.contract.module.input_columns import InputColumn
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.models import class_names, input_columns, user_names
from tinymlaas.models.arrays import Array
from tinymlaas.models.export_mark import find_mark
from tinymlaas.models.graph import Graph
from tinymlaas.models.graph.detector_facts import GraphReader
from tinymlaas.models.readings import encode_readings, read_trained_readings
from tinymlaas.models.reference import Reference
from tinymlaas.models.state_pairs import ONNX_ORDER_MARK
from tinymlaas.models.static_shapes import Shapes
from tinymlaas.models.summary import inspect


@dataclass(frozen=True)
class ModelInterface:
    """A float model's static inputs and outputs, and what its file says about them.

    Attributes:
        inputs: The input tensors, in the model's own order and layout.
        outputs: The output tensors, likewise.
        notes: Remarks for the user.
        classes: The class names.
        export_mark: What the model's export was compared with; see `models.export_mark`.
        head: The kind of layer that the model ends in.
        user_names: The user's own names for tensors; see `models.user_names`.
        columns: The input's columns; see `models.input_columns`.
        decision: Set if a threshold decides the model's label.
        readings: The sensor readings that a model of `train` was trained on.
        is_onnx: Whether the file's format is ONNX.
        has_variables: Whether it is a TFLite model that keeps its state in variables.
        graph_reader: Reads what the file says of a detector's outputs.
    """

    inputs: tuple[TensorSpec, ...]
    outputs: tuple[TensorSpec, ...]
    notes: tuple[str, ...] = ()
    classes: tuple[str, ...] = ()
    export_mark: str = ""
    head: Head | None = None
    user_names: Mapping[str, str] = field(default_factory=dict)
    columns: tuple[InputColumn, ...] = ()
    decision: class_names.Decision | None = None
    readings: Readings | None = None
    is_onnx: bool = False
    has_variables: bool = False
    graph_reader: GraphReader | None = None

    @property
    def graph_facts(self) -> GraphFacts | None:
        """What the file says of its outputs, if it may be a detector."""
        return self.graph_reader.facts_of_detector if self.graph_reader else None

    def fit_heads(self, description: HeadDescription | None) -> BoxLayout | None:
        """Return the layout of a detector's described heads. Raises UsageError for a misfit."""
        if description is None:
            return None
        # The description says that this is a detector, even if its shapes do not.
        facts = self.graph_reader.facts if self.graph_reader else GraphFacts()
        return fit_heads(description, self.outputs, facts, self.classes)

    @property
    def marks(self) -> str:
        """The text that gives a file made from this model its names and its export mark."""
        names = class_names.encode_names(self.classes) + user_names.encode_names(self.user_names)
        names += self.decision.encode() if self.decision else ""
        names += encode_readings(self.readings)
        if self.is_onnx and min(len(self.inputs), len(self.outputs)) > 1:
            names = ONNX_ORDER_MARK + names
        return names + input_columns.encode_columns(self.columns) + self.export_mark

    def check_small_board_limits(self) -> None:
        """Raise `UnsupportedModel` if the model's work is beyond the limits of small boards."""
        if self.graph_reader is not None:
            SMALL_BOARDS.check_work(self.graph_reader.summary)

    def with_classes(self, names: Sequence[str]) -> ModelInterface:
        """Return this boundary with the class `names` that the user has given, if there are any.

        Raises:
            UsageError: they are the model's own names in another order, or their count is wrong.
        """
        if not names:
            return self
        # Other outputs may be boxes or the best few classes, which have any size.
        if len(self.outputs) == 1 and len(self.outputs[0].shape) <= 2:
            check_names_match_scores(names, self.outputs)
        return replace(self, classes=class_names.UserClassNames.from_names(names, self.classes))


HDF5_MAGIC = b"\x89HDF\r\n\x1a\n"
_INTEGERS = (DType.INT8, DType.UINT8, DType.INT16)
_ON_INTEGERS = ("QUANTIZE", "QuantizeLinear", "DequantizeLinear", "QLinearConv", "QLinearMatMul")


def is_keras(data: bytes) -> bool:
    """Return whether `data` is a ZIP or HDF5 file; no other supported format is."""
    return data.startswith((b"PK\x03\x04", HDF5_MAGIC))


def is_quantised(summary: ModelSummary) -> bool:
    """Return whether the model computes on quantised numbers."""
    specs = (*summary.inputs, *summary.outputs)
    integers = any(spec.quantization is not None for spec in specs) or summary.dtype in _INTEGERS
    return integers or any(use.name in _ON_INTEGERS for use in summary.operators)


def read_float_model(data: bytes, name: str, shapes: Shapes) -> tuple[bytes, ModelInterface]:
    """Validate a float ONNX or TFLite model; return it with static shapes, and its inputs and
    outputs.

    Raises:
        Rejection: see `models.summary.inspect`.
        UsageError: it is quantised already.
    """
    inspected = inspect(data, name, shapes)
    summary = inspected.summary
    if is_quantised(summary):
        raise UsageError(f"{name}: is already quantised; give the float model it was made from")
    classes = class_names.read_embedded(inspected.model)
    mark = find_mark(data)
    names = user_names.read_embedded(data) or dict(inspected.signature_names)
    return inspected.model, ModelInterface(
        summary.inputs,
        summary.outputs,
        inspected.notes,
        classes,
        mark,
        find_head(summary),
        names,
        input_columns.read_embedded(data),
        class_names.read_decision(data),
        read_trained_readings(data),
        is_onnx=summary.format is ModelFormat.ONNX,
        has_variables=summary.stateful,
        graph_reader=GraphReader(summary, inspected.model, data),
    )


NEAR = 1e-3
"""Largest accepted difference of a rebuilt float model from its source, by the output's range.
"""
# The least range that a difference is measured against, if the outputs' ranges are not known.
_MIN_OUTPUT_RANGE = 0.01


def max_relative_difference(actual: Array, want: Array, least: float = 0.0) -> float:
    """Return the largest difference, relative to the range of `want` or to `least` if larger.

    It is infinite if the shapes differ, or if one of the two has a NaN or infinity.
    """
    if actual.shape != want.shape:
        return float("inf")
    if want.size == 0:
        return 0.0
    actual_floats = actual.astype(np.float64)
    expected_floats = want.astype(np.float64)
    spread = float(np.ptp(expected_floats)) or float(np.abs(expected_floats).max()) or 1.0
    difference = float(np.abs(actual_floats - expected_floats).max()) / max(spread, least)
    return float("inf") if np.isnan(difference) else difference


def pick_probe(samples: Sequence[Sequence[Array]]) -> list[Array]:
    """Pick the sample that best reveals a wrong element order in a converted model.

    It is the one with the most distinct values. A float input whose values are all equal gets noise
    from 0 to 1 instead.
    """
    best = max(samples, key=lambda sample: sum(len(np.unique(value)) for value in sample))
    generator = np.random.Generator(np.random.Philox(0))
    return [
        generator.random(value.shape).astype(value.dtype)
        if value.dtype.kind == "f" and len(np.unique(value)) < 2
        else value
        for value in best
    ]


def reject_different_outputs(
    actual: Sequence[Array],
    want: Sequence[Array],
    reference: str,
    spreads: Sequence[float] = (),
    tolerance: float = NEAR,
) -> None:
    """Reject a converted model whose outputs `actual` differ from the original's outputs `want`.

    `spreads` are the outputs' ranges over many inputs. For one input an output may have hardly any,
    as where a sigmoid saturates.

    Raises:
        UnsupportedModel: an output differs by more than `tolerance`.
    """
    if len(actual) != len(want):
        count = f"{len(actual)} outputs, not {len(want)}"
        raise UnsupportedModel(
            f"converted to TFLite the model has {count}, which is a fault of the conversion. "
            "Please report it, with the model if you can"
        )
    worst = max(
        map(max_relative_difference, actual, want, spreads or [_MIN_OUTPUT_RANGE] * len(want))
    )
    if worst > tolerance:
        raise UnsupportedModel(
            f"converted to TFLite the model gives different results from {reference} (off by "
            f"{worst:.2g} of the output's range). Please report it, with the model if you can"
        )


def reject_non_finite_outputs(
    outputs: Sequence[Sequence[Array]],
    specs: Sequence[TensorSpec],
    calibration: str,
    indices: Sequence[int] = (),
) -> None:
    """Reject samples on which the float model outputs NaN or infinity; `indices` number them.

    Raises:
        UsageError: an output is NaN or infinite; names the sample.
    """
    for index, sample in zip(indices or range(len(outputs)), outputs, strict=True):
        for value, spec in zip(sample, specs, strict=True):
            if not np.isfinite(value).all():
                raise UsageError(
                    f"{calibration}: for sample {index} the float model's output '{spec.name}' is "
                    "NaN or infinite; give samples like those the model was trained on"
                )


@dataclass(frozen=True)
class RunWithVariables:
    """Runs a model that keeps state in its `runtime`, which must be reset before each recording."""

    runtime: Reference

    def __call__(self, inputs: Sequence[Array]) -> list[Array]:
        """Return the outputs of the next call."""
        return self.runtime.run(inputs)


class FloatModel(Protocol):
    """A loaded float model of any format, which the quantiser can run and convert to a graph."""

    boundary: ModelInterface
    file: bytes  # as ONNX or TFLite, with static shapes
    reference: str  # the implementation behind `run`
    remarks: tuple[str, ...]  # for the user, about the source

    def run(self, inputs: Sequence[Array]) -> list[Array]:
        """Return the float outputs of one sample."""
        ...

    def graph(self) -> Graph:
        """Return the model in TFLite's operators, with the inputs and outputs of `boundary`.

        Raises:
            UnsupportedModel: a part of the model cannot be written in them.
        """
        ...
