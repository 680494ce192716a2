"""Quantises a model file on this machine, and writes the integer model."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

from tinymlaas.client.delivery.module_files import write_model
from tinymlaas.client.orders.class_files import classes_of
from tinymlaas.client.orders.head_files import read_head_description
from tinymlaas.client.orders.known_samples import leave_out_known_data
from tinymlaas.client.orders.model_files import read_model
from tinymlaas.client.orders.sample_files import DATA, open_job_samples
from tinymlaas.contract.codes import Code
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.models.evaluation import Criteria
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.prepared import Prepared
from tinymlaas.contract.progress import Progress, Silent
from tinymlaas.contract.requests.options import FeatureKeys, Options, Samples
from tinymlaas.contract.results.quantisation import Activations, QuantisationReport, Quantised
from tinymlaas.contract.text import path_text
from tinymlaas.data.evaluate.limits import Findings, check_by_default, warnings_beside_verdict
from tinymlaas.data.evaluate.mistakes import warn_of_chance
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models.model_limits import DEFAULT_LIMITS
from tinymlaas.module.signing.result_keys import open_local_results
from tinymlaas.sandbox.configuration import configure_sandbox
from tinymlaas.storage import keys
from tinymlaas.system.settings import from_environment

_SILENT = Silent()
SUFFIX = {Activations.INT8: "int8", Activations.INT16X8: "int16x8"}


def quantise_file(
    model: Path | UserFile,
    calibration: Samples,
    activations: Activations = Activations.INT8,
    shapes: Mapping[str, tuple[int, ...]] | None = None,
    progress: Progress = _SILENT,
    signature: str | None = None,
    features: FeatureKeys | None = None,
    classes: Sequence[str] = (),
    *,
    data: Samples | None = None,
    criteria: Criteria | None = None,
    sensor: Sensor | None = None,
    file_pattern: str | None = None,
) -> Quantised:
    """Quantise the float model in file `model`, or take the result from the store.

    With `features`, the samples may be a sensor's. They may be labelled with the names in
    `classes`, which the quantised model then keeps. The result is evaluated by the `criteria`, on
    `data` or else on the calibration samples; `check_quality_limits` says whether to use it.

    Raises:
        UsageError: a file is not there, or calibration and model do not go together.
        Rejection: the model is not accepted or has no integer form.
        Failure: a step of ours broke.
    """
    from tinymlaas.client.orders.feature_files import read_features
    from tinymlaas.workers.build.models.quantised_model import (
        QuantisationRequest,
        quantise_with_cache,
    )

    configure_sandbox()
    store = open_local_results(from_environment())
    content = read_model(model, DEFAULT_LIMITS.file_bytes)
    reading = Options(classes=tuple(classes) or None, file_pattern=file_pattern)
    # The flag says whether all samples are taken: calibration needs only some.
    samples = open_job_samples(calibration, "calibration file", False, reading)
    labelled = None if data is None else open_job_samples(data, DATA, True, reading)
    request = QuantisationRequest(
        content,
        model.name or "model",
        samples,
        samples.name,
        activations,
        shapes,
        signature,
        None if features is None else read_features(features),
        classes=tuple(classes),
        criteria=criteria or Criteria(),
        data=labelled,
        data_name=labelled.name if labelled else "",
        sensor=sensor,
    )
    outcome = quantise_with_cache(request, store, progress=progress)
    return Quantised(store.get(keys.blob(outcome.model_digest)), outcome.report)


def quantise_to_file(
    model: Path | UserFile, options: Options, target: Path, progress: Progress
) -> tuple[QuantisationReport, Sequence[str]]:
    """Quantise `model` by the checked `options`; return its report, and the limits that it breaks.

    It is written to `target` only if it breaks none.

    Raises:
        TinymlaasError: see `quantise_file`; or `target` cannot be written.
    """
    criteria = options.criteria()
    if options.heads is not None:
        criteria = criteria.model_copy(update={"heads": read_head_description(options.heads)})
    class_source = options.classes
    configure_sandbox()
    file = UserFile.of(read_model(model, DEFAULT_LIMITS.file_bytes), model.name)
    file, options = leave_out_known_data(file, options)
    prepared = file.prepared or Prepared()
    done = quantise_file(
        file,
        options.calibration,
        options["activations"],
        options["shapes"] or {},
        progress,
        options.signature,
        options.features,
        classes=() if class_source is None else classes_of(class_source, options.classes_encoding),
        data=options.data,
        criteria=criteria,
        sensor=prepared.adapt_for_calibration(Sensor.of(options)),
        file_pattern=options.file_pattern,
    )
    findings = check_quality_limits(done.report, criteria)
    report = done.report if findings.broken else write_quantised_model(done, target)
    warnings = warnings_beside_verdict(report.warnings, allows_loss=criteria.accept_loss)
    warnings += (*findings.doubts, *prepared.list_warnings())
    if not any(map(Code.QUANTISED_AT_CHANCE.matches, findings.broken)):
        warnings += tuple(warn_of_chance(report.evaluation))
    return report.model_copy(update={"warnings": warnings}), findings.broken


def check_quality_limits(report: QuantisationReport, criteria: Criteria) -> Findings:
    """Return the limits that a quantised model breaks, and any accuracy loss not accepted."""
    evaluation = report.evaluation
    return check_by_default(
        evaluation,
        evaluation,
        criteria.limits,
        accept_loss=criteria.accept_loss,
        warnings=report.warnings,
    )


def write_quantised_model(quantised: Quantised, path: Path) -> QuantisationReport:
    """Write a quantised model to `path` atomically; return its report, with that path and size.

    Raises:
        UsageError: the file cannot be written.
    """
    write_model(quantised.model, path)
    return quantised.report.model_copy(
        update={"model": path_text(path), "quantised_bytes": path.stat().st_size}
    )


def write_with_integer_io(
    model: Path, path: Path, shapes: Mapping[str, tuple[int, ...]]
) -> ModelSummary:
    """Write the quantised ONNX `model` to `path` with int8 inputs and outputs; return its summary.

    Raises:
        Rejection: the model is not there, is not accepted, or has nothing to change.
        UsageError: the file cannot be written.
    """
    from tinymlaas import sandbox
    from tinymlaas.workers.build.inspection.model_inspection import inspect_with_integer_io

    configure_sandbox()
    inspection = sandbox.call(
        inspect_with_integer_io,
        read_model(model, DEFAULT_LIMITS.file_bytes),
        model.name,
        dict(shapes),
        step=sandbox.WorkKind.INSPECT,
        what="changing the model",
    )
    write_model(inspection.model, path)
    return inspection.summary


def default_output_path(model: Path, activations: Activations) -> Path:
    """Return the default path of a quantised model, in the current directory."""
    return Path(f"{model.stem}_{SUFFIX[activations]}.tflite")
