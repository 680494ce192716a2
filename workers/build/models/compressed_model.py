"""Compresses a job's model, and stores the compressed variants and the original's outputs."""

from __future__ import annotations

from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.front_ends.stream import StreamRequest
from tinymlaas.contract.job.jobs import Inspection
from tinymlaas.contract.job.pool_messages import (
    CompressedForm,
    Compressing,
    CompressionOutcome,
    QuantiseTask,
)
from tinymlaas.contract.models.evaluation import Criteria
from tinymlaas.contract.module.compression import Goal
from tinymlaas.contract.progress import Silent
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models.state_pairs import may_declare_state
from tinymlaas.prepare.compression import sandboxed
from tinymlaas.prepare.compression.request import CompressionRequest
from tinymlaas.storage import keys
from tinymlaas.system import guardian
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.evaluation.module_loss import encode_original_outputs
from tinymlaas.workers.build.inspection.model_inspection import ModelSource, inspect_cached


def compress_model(
    work: QuantiseTask,
    settings: Compressing,
    files: tuple[UserFile, UserFile, UserFile | None, UserFile | None],
    service: str,
    seconds: float,
    tools: BuildTools,
) -> CompressionOutcome:
    """Compress a model in the sandbox, or only run it, and store the files that this makes.

    `files` are the model, the calibration samples, the samples to judge by, and the student, which
    is a model to train and compress in the original's place. Without a goal in `settings`, the
    original is only run. `service` is the version of our software.

    Raises:
        Rejection: the samples do not match the model, or it cannot be compressed.
        CompilerCrashed: a library crashed or took longer than `seconds`.
    """
    store = tools.store
    model, calibration, data, student = files
    # With features, a stream or state, samples are for the module and not for the bare model. So
    # the compression needs the module's description.
    module = None
    if work.stream is not None or work.features is not None or may_declare_state(model.data or b""):
        original = ModelSource(model.digest, model.name, lambda: model.data or b"")
        module = inspect_cached(
            original,
            shapes=work.shapes,
            service=service,
            store=store,
            progress=Silent(),
            signature=work.signature,
            stream=work.stream,
        )
    with guardian.scratch_folder("compress") as scratch:
        log = scratch / "log"
        request = CompressionRequest(
            model=model.data or b"",
            model_name=model.name,
            calibration=calibration.whole(),
            calibration_name=calibration.name,
            target=settings.target or CapabilityClass(core=Core.HOST),
            goal=settings.goal or Goal(),
            data=data.whole() if data else None,
            data_name=data.name if data else "",
            shapes=work.shapes,
            signature=work.signature,
            student=student.data if student else None,
            student_name=student.name if student else "",
            module=module,
            features=work.features,
            classes=work.classes or (),
            criteria=work.criteria or Criteria(),
            sensor=work.sensor,
            timing=settings.timing,
        )
        if settings.goal is None:
            tools.progress.stage("original", "running the samples")
            result = sandboxed.select_test_set(request, log, seconds)
            tools.progress.end("original", "done")
        else:
            result = sandboxed.compress(request, log, tools.progress, seconds)
            tools.progress.end(sandboxed.WHO, "done")
    # Store each compressed variant, and inspect it like any model that is to be compiled.
    forms = []
    stream = _matching_stream_request(module)
    for variant in result.forms:
        store.put(keys.blob_of(variant.model), variant.model)
        source = ModelSource(sha256(variant.model), "compressed.tflite", variant.model.__bytes__)
        inspection = inspect_cached(source, {}, service, store, Silent(), stream=stream)
        forms.append(CompressedForm(form=variant.form, inspection=inspection))
    # The original's outputs on the held-out samples, against which modules are measured later.
    checking = encode_original_outputs(result.checking)
    store.put(keys.blob_of(checking), checking)
    return CompressionOutcome(
        checking=sha256(checking),
        forms=tuple(forms),
        notes=result.notes,
        played=module is not None,
        # The variant that is only quantised, without the details of its layers.
        plain=result.plain and result.plain.model_copy(update={"layers": ()}),
    )


def _matching_stream_request(original: Inspection | None) -> StreamRequest | None:
    """Return the streaming settings that give a compressed model the original's window and state.

    Nothing is left to be guessed again, since a guess may depend on the format of the file.
    """
    stream = original.summary.stream if original else None
    if stream is None:
        return None
    pairs = {
        stream.inputs[state_input].name: stream.outputs[new].name
        for state_input, new in stream.state
    }
    axis = stream.window.axis if stream.window else None
    return stream.asked.model_copy(update={"axis": axis, "state": pairs or stream.asked.state})
