"""Rounds the weights of a float model to int8 if there are no samples to measure the loss on."""

from __future__ import annotations

from pathlib import Path

from tinymlaas import sandbox
from tinymlaas.contract.codes import Code, with_default_code
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.job.pool_messages import QuantiseTask
from tinymlaas.contract.results.quantisation import (
    FloatFormat,
    QuantisationOutcome,
    QuantisationReport,
    Quantised,
)
from tinymlaas.models.reference import open_reference
from tinymlaas.module.source_digest import service_sources_digest
from tinymlaas.prepare.frameworks import libraries
from tinymlaas.prepare.frameworks.from_tensorflow import ConvertedModel
from tinymlaas.prepare.quantise.precheck import choose_signature, detect_format
from tinymlaas.prepare.quantise.source_model import is_keras, read_float_model
from tinymlaas.storage import keys
from tinymlaas.storage.finished_work import CachedWork
from tinymlaas.system import guardian
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.inspection.model_inspection import TENSORFLOW_MODULES
from tinymlaas.workers.build.models.quantised_model import WHO
from tinymlaas.workers.build.models.rounding_estimate import round_and_check
from tinymlaas.workers.build.models.task_keys import make_result_key


def round_without_samples(model: bytes, name: str, task: QuantiseTask) -> Quantised:
    """Round a float `model`'s weights to int8; return it with a report that has no accuracy.

    This runs inside the sandbox. `name` is the model's file name.

    Raises:
        Rejection: it is no valid float model, or has no layer that suits int8 weights.
    """
    source = detect_format(model, name)
    data, notes = choose_signature(model, source, task.signature)
    if source is FloatFormat.KERAS:
        converted = ConvertedModel(data, name, task.shapes, Path.cwd())
        static = converted.file
        boundary = converted.boundary
    else:
        static, boundary = read_float_model(data, name, task.shapes)
    if task.small_board:
        boundary.check_small_board_limits()
    rounded = round_and_check(
        static,
        boundary.with_classes(task.classes or ()),
        input_factors=task.input_factors,
        updatable="updatable" in task.quantiser_options(),
    )
    reference = open_reference(rounded.model, rounded.summary.format).name
    warnings = (*notes, *boundary.notes, *rounded.warnings, Code.LOSS_NOT_MEASURED())
    report = QuantisationReport(
        source=source,
        activations=task.activations,
        samples=0,
        inputs=rounded.summary.inputs,
        outputs=rounded.summary.outputs,
        float_bytes=len(model),
        quantised_bytes=len(rounded.model),
        float_accuracy=None,
        quantised_accuracy=None,
        errors=(),
        float_reference=reference,
        quantised_reference=reference,
        converter=libraries.require_libraries(source),
        warnings=with_default_code(warnings, "quantisation-note"),
        origins=rounded.origins or None,
        int8_weights=True,
        fitted_layers=rounded.fitted_layers,
    )
    return Quantised(rounded.model, report)


def plan_rounding(
    model: bytes, name: str, task: QuantiseTask, seconds: float, tools: BuildTools
) -> CachedWork[QuantisationOutcome]:
    """Return the work of rounding a `model`'s weights to int8 in the sandbox, and storing it.

    `seconds` is the time limit. It raises Rejection if the model does not suit int8 weights.
    """

    def compute() -> QuantisationOutcome:
        tools.progress.stage(WHO, "rounding the weights to int8")
        with guardian.scratch_folder("quantise") as scratch:
            done = sandbox.call(
                round_without_samples,
                model,
                name,
                task,
                step=sandbox.WorkKind.QUANTISE,
                seconds=seconds,
                log=scratch / "log",
                what="rounding the weights",
                preload=TENSORFLOW_MODULES if is_keras(model) else (),
            )
        tools.progress.end(WHO, "done")
        tools.store.put(keys.blob_of(done.model), done.model)
        return QuantisationOutcome(model_digest=sha256(done.model), report=done.report)

    converter = libraries.require_libraries(FloatFormat.KERAS) if is_keras(model) else ""
    any_board_task = task.model_copy(update={"small_board": False})  # which has the same result
    key = make_result_key(any_board_task, service_sources_digest(), converter)
    inputs = (task.model.digest,)
    return CachedWork(key, QuantisationOutcome, compute, inputs=inputs)
