"""Reads from a model's file what its graph and its metadata say about a detector's outputs."""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import cached_property
from itertools import groupby, islice

from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.models.box_words import ChannelPlace
from tinymlaas.contract.models.classes import SELECTING_OPERATORS
from tinymlaas.contract.models.detectors import (
    COORDINATES,
    find_image_size,
    list_grid_strides,
    long_axes,
    looks_like_detector,
)
from tinymlaas.contract.models.graph_facts import ColumnKind, ColumnRun, GraphFacts
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.models.arrays import Array
from tinymlaas.models.detector_metadata import read_yolo_metadata
from tinymlaas.models.graph import Graph, from_tflite
from tinymlaas.models.graph.element_sources import Kind, join, trace_outputs
from tinymlaas.models.tflite.detections import DETECTION

_MAX_COLUMNS = 1 << 14  # later ones are not described
_MAX_RUNS = 256
_COLUMN_KINDS = {int(Kind[kind.name]): kind for kind in ColumnKind}


def read_graph_facts(summary: ModelSummary, static: bytes, source: bytes | None) -> GraphFacts:
    """Return the facts of a model's checked `static` file, and of the user's own, its `source`."""
    metadata = read_yolo_metadata(source or static, summary.format)
    operator_names = {use.name for use in summary.operators}
    graph = _read_graph(static, summary.format)
    # The outputs of a stream's module are not those of its model.
    outputs = trace_outputs(graph) if summary.stream is None else []
    return GraphFacts(
        outputs=tuple(map(_describe_output, outputs)),
        image=find_image_size(summary),
        selects=not operator_names.isdisjoint(SELECTING_OPERATORS),
        has_detection_operator=DETECTION in operator_names,
        skips_background=any(
            operator.inputs[1].shape[-1] > operator.option("num_classes")
            for operator in graph.operators
            if operator.name == DETECTION
        ),
        class_count=metadata.class_count,
        lacks_objectness=metadata.lacks_objectness,
    )


@dataclass(frozen=True)
class GraphReader:
    """Calls `read_graph_facts` with these arguments once, and only if the facts are needed."""

    summary: ModelSummary
    static: bytes = field(repr=False)
    source: bytes | None = field(default=None, repr=False)

    @cached_property
    def facts(self) -> GraphFacts:
        """The facts, whatever the model's shapes are."""
        return read_graph_facts(self.summary, self.static, self.source)

    @property
    def facts_of_detector(self) -> GraphFacts | None:
        """The facts, or None if the model has no detector's shapes."""
        has_shapes = looks_like_detector(self.summary) or list_grid_strides(self.summary)
        return self.facts if has_shapes else None


def _read_graph(data: bytes, model_format: ModelFormat) -> Graph:
    """Return the model's graph, or an empty one if only other compilers can read it."""
    try:
        if model_format is ModelFormat.TFLITE:
            return from_tflite.read(data)
        from tinymlaas.models.graph.from_onnx.reading import OnnxModel

        # Decomposed, GatherElements would read a flat tensor, which has no columns.
        return OnnxModel(data, intact_types=("GatherElements",)).read(integers=False)
    except Rejection:
        return Graph([])


def _describe_output(sources: Array) -> dict[ChannelPlace, tuple[ColumnRun, ...]]:
    """Return an output's columns along its first and its last axis. A list is a single column."""
    shape = long_axes(sources.shape)
    if not sources.size:
        return {}
    if len(shape) < 2:
        return {ChannelPlace.LAST: _list_runs(sources.reshape(-1, 1))}
    return {
        ChannelPlace.FIRST: _list_runs(sources.reshape(shape[0], -1).T),
        ChannelPlace.LAST: _list_runs(sources.reshape(-1, shape[-1])),
    }


def _list_runs(sources: Array) -> tuple[ColumnRun, ...]:
    """Return the runs of `sources`, which have a row for each candidate."""
    columns = join(sources[:, :_MAX_COLUMNS], 0)[0]
    box_layers = columns["layer"][:COORDINATES]

    def identify(position: int) -> tuple[ColumnKind, int, bool]:
        kind = _COLUMN_KINDS.get(int(columns["kind"][position]), ColumnKind.OTHER)
        layer = int(columns["layer"][position]) if kind.is_score else 0
        return kind, layer, bool(columns["in_percent"][position])

    runs = []
    groups = groupby(range(len(columns)), identify)
    for (kind, layer, in_percent), positions in islice(groups, _MAX_RUNS):
        members = columns[list(positions)]
        runs.append(
            ColumnRun(
                kind=kind,
                count=len(members),
                shares_box_layer=kind.is_score and layer in box_layers,
                class_count=int(members["class_count"].max()),
                step=float(members["step"].max()),
                in_percent=in_percent,
            )
        )
    return tuple(runs)
