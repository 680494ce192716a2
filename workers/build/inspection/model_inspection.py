"""Inspects a model once in the sandbox, and keeps the result in the store."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial

from tinymlaas import sandbox
from tinymlaas.contract.codes import with_default_code
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import CompilerCrashed
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.contract.job.jobs import Inspection
from tinymlaas.contract.job.task_kinds import hash_inspection_options
from tinymlaas.contract.models.heads import find_binary_score
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.contract.progress import Progress
from tinymlaas.contract.results.quantisation import FloatFormat
from tinymlaas.contract.tensors import Quantization
from tinymlaas.models import class_names, state_pairs, user_names
from tinymlaas.models.other_files import is_tensorflow_model
from tinymlaas.models.static_shapes import Shapes
from tinymlaas.models.summary import (
    READER_MODULES,
    InspectedModel,
)
from tinymlaas.models.tflite.schema import ACCESSORS, IDENTIFIER
from tinymlaas.module.graph_scales import is_unscaled_integer
from tinymlaas.prepare.frameworks import libraries
from tinymlaas.sandbox.calls import JobOptions
from tinymlaas.storage import keys
from tinymlaas.storage.finished_work import CachedWork
from tinymlaas.storage.port import ObjectStore
from tinymlaas.system import guardian
from tinymlaas.workers.build.inspection.sum_overflows import inspect_with_sums
from tinymlaas.workers.build.size_limits import check_size_limits

_MAX_NOTES = 16
_MAX_NOTE_CHARS = 1000
TENSORFLOW_MODULES = ("tinymlaas.prepare.frameworks.warm",)
"""The modules to preload for sandbox jobs with TensorFlow."""


@dataclass(frozen=True)
class ModelSource:
    """A model file: its SHA-256, its name for error messages, and a function that reads it."""

    digest: str
    name: str
    read: Callable[[], bytes]


def inspect_cached(
    model: ModelSource,
    shapes: Mapping[str, tuple[int, ...]],
    service: str,
    store: ObjectStore,
    progress: Progress,
    *,
    signature: str | None = None,
    stream: StreamRequest | None = None,
) -> Inspection:
    """Inspect a model in the sandbox, or return the stored result.

    `service` is this service's version; another version inspects again. `signature` chooses one of
    several signatures. With `stream`, or if the model declares state, the summary is that of the
    stream's module.

    Raises:
        Rejection: the model is not accepted; see `models.summary.inspect`.
        CompilerCrashed: the sandbox returned something that no inspection can find.
        StoreError: the store fails, or the model is missing from it.
    """
    work = plan_inspection(model, shapes, service, store, progress, signature, stream)
    return work.load_or_compute(store)


def plan_inspection(
    model: ModelSource,
    shapes: Mapping[str, tuple[int, ...]],
    service: str,
    store: ObjectStore,
    progress: Progress,
    signature: str | None,
    stream: StreamRequest | None,
) -> CachedWork[Inspection]:
    """Return the work that `inspect_cached` does."""
    options = hash_inspection_options(shapes, signature, stream, service)
    key = keys.model_summary(model.digest, options[:40])
    compute = partial(_inspect, model, shapes, store, progress, signature, stream)
    return CachedWork(key, Inspection, compute, reads=[keys.blob(model.digest)])


def _inspect(
    model: ModelSource,
    shapes: Mapping[str, tuple[int, ...]],
    store: ObjectStore,
    progress: Progress,
    signature: str | None,
    stream: StreamRequest | None,
) -> Inspection:
    """Inspect a model in the sandbox, plan its stream if it has one, and store its files."""
    data = model.read()
    function, job = _pick_reader(data)
    progress.stage("model", "inspecting")
    with guardian.scratch_folder("inspect") as scratch:
        job["log"] = scratch / "log"
        inspected = sandbox.call(function, data, model.name, dict(shapes), signature, **job)
        _validate_inspection(inspected)
        # A model that declares an input as its state is always compiled as a stream.
        if state_pairs.find_declared_pairs(inspected.summary.inputs, inspected.summary.outputs):
            stream = stream or StreamRequest()
        if stream is None:
            inspected = replace(
                inspected, notes=(*inspected.notes, *state_pairs.suggest_option(inspected.summary))
            )
        else:
            job = JobOptions(
                step=sandbox.WorkKind.INSPECT, what="planning the stream", log=job["log"]
            )
            inspected = sandbox.call(inspect_as_stream, inspected, stream, **job)
            _validate_inspection(inspected)
    progress.end("model", "inspected")
    notes = (*inspected.notes, *user_names.describe_names(inspected.summary, inspected.model))
    store.put(keys.blob_of(inspected.model), inspected.model)
    if inspected.model != data:
        store.put(keys.blob_of(data), data)  # the reference runs it
    score = find_binary_score(inspected.summary, len(class_names.read_embedded(inspected.model)))
    return Inspection(
        source_digest=model.digest,
        static_digest=sha256(inspected.model),
        summary=inspected.summary,
        notes=with_default_code(notes, "model-note"),
        signature=signature,
        # These three flags are None, and not False, where they do not apply.
        packable=inspected.packable or None,
        binary=score is not None or None,
        converted=is_tensorflow_model(data) or None,
        signature_names=dict(inspected.signature_names),
        rounded_input=inspected.rounded_input,
    )


def inspect_with_integer_io(data: bytes, name: str, shapes: Shapes) -> InspectedModel:
    """Inspect a model with integer inputs and outputs; imports onnx only inside the sandbox."""
    from tinymlaas.compiler.integer_io import with_integer_io

    return with_integer_io(data, name, shapes)


def inspect_as_stream(inspection: InspectedModel, request: StreamRequest) -> InspectedModel:
    """Plan how an inspected model streams; imports the compiler only inside the sandbox."""
    from tinymlaas.workers.build.inspection.stream_inspection import add_stream_summary

    return add_stream_summary(inspection, request)


def _pick_reader(
    data: bytes,
) -> tuple[Callable[[bytes, str, Shapes, str | None], InspectedModel], JobOptions]:
    """Choose the function that inspects a model file, and its sandbox job's options.

    Raises:
        UsageError: the model is TensorFlow's, which is not installed.
    """
    activity = "inspecting the model"
    if is_tensorflow_model(data):
        from tinymlaas.prepare.frameworks.from_tensorflow import convert_and_inspect

        libraries.require_libraries(FloatFormat.KERAS)
        warm = TENSORFLOW_MODULES
        return convert_and_inspect, JobOptions(
            step=sandbox.WorkKind.QUANTISE, what=activity, preload=warm
        )
    imports: tuple[str, ...] = READER_MODULES
    # A TFLite file, which has its identifier at these bytes, needs none of ONNX's modules.
    if data[4:8] == IDENTIFIER:
        imports = (*(name for name in imports if "onnx" not in name.split(".")), ACCESSORS)
        imports += ("tinymlaas.models.graph.accumulators", "tinymlaas.models.graph.from_tflite")
    return inspect_with_sums, JobOptions(
        step=sandbox.WorkKind.INSPECT, what=activity, imports=imports
    )


def read_graph_scales(summary: ModelSummary, model: bytes) -> dict[str, Quantization]:
    """Return the scales of inputs and outputs that only an ONNX model's operators state."""
    io_specs = (*summary.inputs, *summary.outputs)
    if summary.format is not ModelFormat.ONNX or not any(map(is_unscaled_integer, io_specs)):
        return {}
    from tinymlaas.models.onnx.io_scales import io_quantizations

    step = sandbox.WorkKind.INSPECT
    return sandbox.call(io_quantizations, model, step=step, what="reading the scales")


def _validate_inspection(inspection: InspectedModel) -> None:
    """Check what the sandbox has returned, since a malicious model may have controlled it."""
    check_size_limits(inspection.summary)
    if (inspection.summary.digest, inspection.summary.format) != (
        sha256(inspection.model),
        inspection.format,
    ):
        raise CompilerCrashed("inspecting the model returned a summary of another model")
    notes = inspection.notes
    if len(notes) > _MAX_NOTES or any(
        len(note) > _MAX_NOTE_CHARS or not note.isprintable() for note in notes
    ):
        raise CompilerCrashed(
            "inspecting the model returned unreadable notes: they are too many, too long or not "
            "printable"
        )
