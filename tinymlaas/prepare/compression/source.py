"""Reads the model to compress as a float model, dequantising it if it is already quantised."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path

import numpy as np

from tinymlaas.contract.front_ends.features import GivenFeatures
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.contract.results.quantisation import Activations, FloatFormat
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.data.samples import LoadResult, ModelTensors, load_as_features
from tinymlaas.data.user_files.excerpts import Excerpt, ExcerptReader
from tinymlaas.models import class_names, user_names
from tinymlaas.models.arrays import Array, Run
from tinymlaas.models.export_mark import find_mark
from tinymlaas.models.float_origin import MARK, was_quantised_from_float
from tinymlaas.models.graph import (
    Graph,
    Operator,
    Tensor,
    dequantise,
    float_run,
    from_tflite,
    to_tflite,
)
from tinymlaas.models.graph.detector_facts import GraphReader
from tinymlaas.models.graph.operators import ACTIVATION, FUSED, WEIGHTED
from tinymlaas.models.quantising import real_values, to_real_values
from tinymlaas.models.readings import read_trained_readings
from tinymlaas.models.reference import OnnxReference, Reference, TfliteReference
from tinymlaas.models.summary import InspectedModel, inspect
from tinymlaas.models.tflite.signatures import read_signature_names
from tinymlaas.prepare.compression.network import Inputs
from tinymlaas.prepare.frameworks import libraries
from tinymlaas.prepare.frameworks.from_tensorflow import ConvertedModel, convert_and_inspect
from tinymlaas.prepare.quantise import deviation
from tinymlaas.prepare.quantise.from_onnx import FloatOnnxModel
from tinymlaas.prepare.quantise.from_tflite import FloatTfliteModel
from tinymlaas.prepare.quantise.integer_model import prepare_and_calibrate
from tinymlaas.prepare.quantise.network_inputs import CollectedInputs, collect_inputs
from tinymlaas.prepare.quantise.precheck import choose_signature, detect_format
from tinymlaas.prepare.quantise.source_model import (
    FloatModel,
    ModelInterface,
    is_quantised,
    reject_non_finite_outputs,
)

Span = tuple[float, float]
_MAX_PROBE_SAMPLES = 8
_ALREADY_QUANTISED_NOTE = (
    "was quantised already: the loss is measured against this quantised model; compressing the "
    "float original would work better"
)


@dataclass(frozen=True)
class SourceModel:
    """The model to compress, in floats. If it was quantised, `integer` has its file and summary."""

    model: FloatModel
    notes: tuple[str, ...]
    integer: tuple[bytes, ModelSummary] | None = None

    @property
    def input_output_names(self) -> list[str]:
        """The names of the model's inputs, followed by those of its outputs."""
        return [spec.name for spec in (*self.model.boundary.inputs, *self.model.boundary.outputs)]

    @property
    def description(self) -> str:
        """The description text for a compressed model's file: its float origin and other marks."""
        was_float = self.integer is None or was_quantised_from_float(self.integer[0])
        # `MARK` is a text that says that the model was quantised from a float one.
        return MARK * was_float + self.model.boundary.marks

    @property
    def io_ranges(self) -> list[Span | None]:
        """The real range of each input and output of an already quantised model, or else None.

        Compression must keep these ranges, since applications rely on the scales.
        """
        if self.integer is None:
            return [None] * len(self.input_output_names)
        return [_real_range(spec) for spec in (*self.integer[1].inputs, *self.integer[1].outputs)]

    def load_samples(
        self,
        file: bytes | Excerpt,
        name: str,
        features: GivenFeatures | None = None,
        sensor: Sensor | None = None,
        *,
        is_test: bool = False,
    ) -> LoadResult:
        """Return all samples of `file` in real numbers; a sensor's samples become `features`.

        Raises:
            UsageError: see `samples.load`.
        """
        boundary = self.model.boundary if self.integer is None else self.integer[1]
        tensors = ModelTensors.of(
            boundary.inputs,
            boundary.outputs,
            self.model.boundary.classes,
            sensor=sensor,
            columns=self.model.boundary.columns,
            is_test=is_test,
        )
        samples = load_as_features(ExcerptReader(_as_excerpt(file)), name, tensors, features, None)
        return replace(samples, inputs=list(map(real_values, samples.inputs, boundary.inputs)))

    def replay(
        self,
        file: bytes | Excerpt,
        name: str,
        module: ModelSummary,
        sensor: Sensor | None = None,
        run: Run | None = None,
        *,
        keep_raw: bool = False,
        is_test: bool = False,
    ) -> CollectedInputs:
        """Return the inputs that the network sees when the recording `file` is fed to its `module`.

        State is computed by `run`, or else by this model.

        Raises:
            UsageError: see `quantise.network_inputs.collect_inputs`.
        """
        return collect_inputs(
            _as_excerpt(file),
            name=name,
            module=module,
            classes=self.model.boundary.classes,
            run=run or self.run,
            sensor=sensor,
            keep_raw=keep_raw,
            is_test=is_test,
        )

    def run(self, inputs: Sequence[Array]) -> Sequence[Array]:
        """Return the original's real outputs for one sample."""
        if self.integer is None:
            return self.model.run(inputs)
        return deviation.run_quantised(
            self._integer_reference,
            [inputs],
            inputs=self.integer[1].inputs,
            outputs=self.integer[1].outputs,
        )[0]

    @cached_property
    def _integer_reference(self) -> Reference:
        assert self.integer is not None  # noqa: S101 - for the type checker
        data, summary = self.integer
        onnx = summary.format is ModelFormat.ONNX
        return OnnxReference(data) if onnx else TfliteReference(data, fast=True)

    def quantisable_graph(self, inputs: Inputs) -> Graph:
        """Return the model as a simplified graph in which every operator can be quantised to int8.

        Raises:
            UnsupportedModel: see `prepare_and_calibrate`.
        """
        probe_samples = list_samples(inputs, range(min(len(inputs[0]), _MAX_PROBE_SAMPLES)))
        return prepare_and_calibrate(self.model, probe_samples, Activations.INT8)[0]

    def run_on_samples(
        self, graph: Graph | None, inputs: Inputs, indices: Array, name: str
    ) -> list[Array]:
        """Run the original model on the samples at `indices`, and return each output in real
        numbers.

        `graph` is the model's simplified graph, if it has one.

        Raises:
            UsageError: an output is not finite.
        """
        samples = list_samples(inputs, indices.tolist())
        if self.integer is None and graph is not None:
            sample_outputs = list(float_run.run_samples(graph, samples))
        else:
            sample_outputs = [list(self.run(sample)) for sample in samples]
        reject_non_finite_outputs(
            sample_outputs, self.model.boundary.outputs, name, indices.tolist()
        )
        stacked = (np.stack(output_rows) for output_rows in zip(*sample_outputs, strict=True))
        return [x.astype(np.float32) if x.dtype.kind == "f" else x for x in stacked]


def _as_excerpt(file: bytes | Excerpt) -> Excerpt:
    return Excerpt.whole(file) if isinstance(file, bytes) else file


def list_samples(inputs: Inputs, indices: Sequence[int]) -> list[list[Array]]:
    """Return the samples at `indices` as a list, each with one array for each model input."""
    return [[x[index, ...] for x in inputs] for index in indices]


def read(
    data: bytes,
    name: str,
    shapes: Mapping[str, tuple[int, ...]],
    signature: str | None,
    scratch: Path,
) -> SourceModel:
    """Read a model of any supported format; `scratch` is a folder to unpack it in.

    Raises:
        Rejection: it is damaged or not supported, or a library is missing.
    """
    kind = detect_format(data, name)
    libraries.require_libraries(kind)
    data, notes = choose_signature(data, kind, signature)
    model: FloatModel
    if kind is FloatFormat.KERAS:
        model = ConvertedModel(data, name, shapes, scratch)
    elif not is_quantised((inspection := inspect(data, name, shapes)).summary):
        model = (FloatOnnxModel if kind is FloatFormat.ONNX else FloatTfliteModel)(
            data, name, shapes, scratch
        )
    else:
        if kind is FloatFormat.ONNX:
            from tinymlaas.prepare.compression.real_onnx import dequantise_onnx_model

            model = FloatOnnxModel(dequantise_onnx_model(inspection.model, name), name, {}, scratch)
        else:
            model = _DequantisedModel(inspection.model, inspection.summary)
        notes = (*notes, *inspection.notes, f"{name} {_ALREADY_QUANTISED_NOTE}")
        return SourceModel(model, notes, (inspection.model, inspection.summary))
    return SourceModel(model, (*notes, *model.boundary.notes, *model.remarks))


def inspect_as_is(
    data: bytes,
    name: str,
    shapes: Mapping[str, tuple[int, ...]],
    signature: str | None,
    scratch: Path,
) -> InspectedModel:
    """Inspect the model as a job would compile it without quantisation; arguments as for `read`."""
    if detect_format(data, name) is not FloatFormat.KERAS:
        return inspect(data, name, shapes, signature)
    with contextlib.chdir(scratch):
        return convert_and_inspect(data, name, shapes, signature)


class _DequantisedModel:
    """A quantised TFLite model, dequantised into a float model."""

    # The attributes and methods are those of the protocol `FloatModel`.
    remarks: tuple[str, ...] = ()

    def __init__(self, data: bytes, summary: ModelSummary) -> None:
        self._graph = _unquantise(dequantise.to_float(from_tflite.read(data), activations=True)[0])
        self.file = to_tflite.write(self._graph)
        self._float = TfliteReference(self.file)
        self.reference = self._float.name
        inputs, outputs = (
            tuple(map(_float_spec, side)) for side in (summary.inputs, summary.outputs)
        )
        classes = class_names.read_embedded(data)
        names = user_names.read_embedded(data)
        names = names or read_signature_names(data, summary)
        self.boundary = ModelInterface(
            inputs=inputs,
            outputs=outputs,
            notes=(),
            classes=classes,
            export_mark=find_mark(data),
            head=None,
            user_names=names,
            readings=read_trained_readings(data),
            graph_reader=GraphReader(summary, data),
        )

    def run(self, inputs: Sequence[Array]) -> list[Array]:
        return self._float.run(inputs)

    def graph(self) -> Graph:
        return self._graph


def _float_spec(spec: TensorSpec) -> TensorSpec:
    plain = {"dtype": DType.FLOAT32, "quantization": None}
    return spec if spec.quantization is None else spec.model_copy(update=plain)


def _real_range(spec: TensorSpec) -> Span | None:
    if spec.quantization is None:
        return None
    limits = np.iinfo(spec.dtype.value)
    low, high = to_real_values(np.array([limits.min, limits.max]), spec).tolist()
    return low, high


def _unquantise(graph: Graph) -> Graph:
    """Strip the quantisation from a dequantised graph, restoring ReLUs that its ranges implied."""
    for operator in graph.operators:
        operator.subgraphs = tuple(map(_unquantise, operator.subgraphs))
        output = operator.outputs[0]
        can_fuse_relu = operator.name in (*WEIGHTED, "ADD") and not operator.options.get(FUSED)
        # Converters leave a ReLU out where the result's range does its work.
        # With the zero point -128, int8 holds no negative value.
        if can_fuse_relu and output.affine is not None and output.affine.zero_point == -128:
            # The 255 steps of int8 then span 0 to 6.
            is_relu6 = abs(float(output.affine.scale) * 255 - 6) < 0.03
            operator.options[FUSED] = ACTIVATION["RELU6" if is_relu6 else "RELU"]
    for x in graph.tensors():
        x.affine = None

    def unconverted(_: Graph, operator: Operator) -> Tensor | None:
        return operator.inputs[0] if operator.name in ("QUANTIZE", "DEQUANTIZE") else None

    return graph.apply_rule(unconverted)
