"""Turns a newly trained model into an image of weights for an updatable module, on this machine.

The model is prepared by the steps of a compile job, with the options in the module's record.
The "first" job is the one that compiled the module.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from tinymlaas.client.delivery.module_files import check_directory
from tinymlaas.client.fleet import images
from tinymlaas.client.fleet.weights.weights_limits import (
    WeightsFigures,
    evaluate_weights,
    find_max_seconds,
    judge_weights,
    merge_limits,
    needs_decision,
    require_checked_time,
)
from tinymlaas.client.inference.former_module import (
    CandidateImage,
    NotCompared,
    compare_images,
    match_outputs,
)
from tinymlaas.client.inference.modules import CheckedModule, list_training_shortfalls
from tinymlaas.client.orders.compile_order import make_order
from tinymlaas.client.orders.known_samples import has_trained_on
from tinymlaas.client.orders.model_files import (
    Source,
    UserModelFile,
    collect_samples_for,
    load_job_model,
)
from tinymlaas.client.orders.sample_files import DATA, open_job_samples
from tinymlaas.compiler.updatable.encoder import OtherArchitecture
from tinymlaas.contract.codes import Code
from tinymlaas.contract.compiler_names import NATIVE, PORTABLE
from tinymlaas.contract.errors import Rejection, UsageError
from tinymlaas.contract.front_ends.feature_keys import Features
from tinymlaas.contract.front_ends.scale_front_end import ScaleFeatures
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.job.jobs import CandidateJob, Inspection, ModuleSettings
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.levels import raise_stops
from tinymlaas.contract.models.classes import check_classes
from tinymlaas.contract.module.module_record import ModuleRecord
from tinymlaas.contract.prepared import Prepared
from tinymlaas.contract.progress import Progress, Silent
from tinymlaas.contract.requests.activations import Activations
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.requests.race import Limits, Race
from tinymlaas.contract.requests.wire_options import QUANTISER_OPTIONS
from tinymlaas.contract.results.image_report import ImageReport
from tinymlaas.contract.results.quantisation import (
    FloatFormat,
    QuantisationOutcome,
    QuantisationReport,
)
from tinymlaas.contract.tensors import DType
from tinymlaas.contract.text import respell
from tinymlaas.data.evaluate.text import name_list
from tinymlaas.data.samples import find_headings
from tinymlaas.models import class_names
from tinymlaas.models.column_names import check_same_order
from tinymlaas.module.archive import Archive
from tinymlaas.module.image import Image
from tinymlaas.module.record import read_record
from tinymlaas.module.signing.result_keys import open_local_results
from tinymlaas.module.signing.signer_process import UserSigner
from tinymlaas.module.source_digest import service_digest
from tinymlaas.module.updatable import linked_weights, require_updatable
from tinymlaas.module.verify.replay.archive_run import get_io_tensors
from tinymlaas.module.verify.replay.other_weights import with_image
from tinymlaas.sandbox.configuration import configure_sandbox, require_job_runner
from tinymlaas.scheduler.rules.candidate_jobs import make_job
from tinymlaas.scheduler.rules.candidates import Candidate
from tinymlaas.scheduler.work_items import make_compare_task, make_inspect_task, make_quantise_task
from tinymlaas.system.settings import from_environment
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.updates.new_weights import NewWeights, make_new_weights
from tinymlaas.workers.build.verification.reference_outputs import fetch_model_files
from tinymlaas.workers.compilers.registry import CompilerRegistry, get_pool_compiler
from tinymlaas.workers.tasks import handlers

_TENANT = "default"
_ANY_BOARD = "host"
_NO_OPTIONS = Options()
IGNORED_OPTIONS = {
    "quantised_only": "the module's record says whether its model is quantised",
    "accept_loss": "it is one of the module's limits, which `merge_limits` restores",
    "max_loss": "an updatable module is never compressed",
    "student": "it needs max_loss",
}
"""The options that affect a job's model, but that `_as_first_job` does not restore, and why."""


@dataclass(frozen=True)
class _Prepared:
    inspection: Inspection
    notes: tuple[str, ...] = ()
    quantisation: QuantisationReport | None = None


def write_weights_image(
    model: Source,
    module: CheckedModule,
    target: Path,
    options: Options = _NO_OPTIONS,
    *,
    version: int | None = None,
    meaning: str | None = None,
    sign_with: str | None = None,
    progress: Progress | None = None,
    is_tested: bool = False,
    accept_worse: bool = False,
) -> ImageReport:
    """Write the signed image of the weights of `model`, for the code of `module`, to `target`.

    See `make_weights` for `options`, `is_tested` and errors, and `images.write_image` for the rest.
    Weights that the options' `data` show to be worse than the module's own need `accept_worse`.
    """
    check_directory(target.parent)
    stated_meaning = images.parse_stated_meaning(meaning)
    new_weights = make_weights(
        model, module.archive, options, progress=progress, is_tested=is_tested
    )
    # These remarks are about the module's own weights, which the image replaces.
    old_weights_notes = (*list_training_shortfalls(module.archive), Code.MODULE_HOLDS_DATA())
    notes = (*(x for x in module.remarks if x not in old_weights_notes), *new_weights.notes)
    if options.data is not None:
        comparison = _compare_with_own(new_weights, module.archive, options, accept_worse)
        raise_stops([comparison])
        notes += (comparison,)
    report = images.sign_and_write(
        new_weights.image, new_weights.ran, target, version, stated_meaning, sign_with, notes
    )
    return report.model_copy(update={"accuracy": new_weights.accuracy})


def _compare_with_own(new: NewWeights, code: Archive, options: Options, accept_worse: bool) -> str:
    """Return a note on how `new` weights do on the options' `data`, beside those of `code`."""
    former = linked_weights(code)
    classes = read_record(new.module).classes
    candidate = CandidateImage(new.image, get_io_tensors(new.module), code)
    try:
        new_indices = match_outputs(new.image, former, classes, read_record(code).classes)
        verdict, basis = compare_images(
            candidate, former, options.checked(), classes, new_indices, accepts_worse=accept_worse
        )
    except (NotCompared, UsageError) as problem:
        if isinstance(problem, UsageError) and needs_decision(problem):
            raise
        return Code.NOT_COMPARED(why=str(problem))
    basis += f", against the weights that are linked into {former.name}"
    has_head_start = bool(verdict.worse) and has_trained_on(read_record(code), options)
    return verdict.to_comparison(
        basis, accepts_worse=accept_worse, has_head_start=has_head_start
    ).to_message()


def make_weights(
    model: Source,
    module: Archive,
    options: Options = _NO_OPTIONS,
    *,
    example: object = None,
    progress: Progress | None = None,
    is_tested: bool = False,
) -> NewWeights:
    """Return the unsigned image of the weights of `model`, verified with the code of `module`.

    `model` is of any kind that `compile` takes. Only some `options` are used: the samples and how
    to read them, `classes`, `detector`, the normalisation in `features`, and the `WEIGHTS_LIMITS`.
    A limit that is given replaces the module's, and `drop_limits` lifts some. `is_tested` skips the
    limit on accuracy, because the training has checked it already.

    Raises:
        Rejection: the module is not updatable, samples are missing, or the model does not suit
            the module's code; the reason names the first layer that differs. Or the weights break
            a limit, or no samples measure one.
        Failure: the code computes wrong numbers with these weights, or a tool failed.
    """
    require_job_runner()
    require_updatable(module)
    record = read_record(module)
    normalisation_notes = () if options.features else _warn_of_kept_normalisation(module)
    is_named = bool(options.classes)
    stated_options = options.checked()
    limits = merge_limits(record, stated_options)
    if is_tested:
        limits = limits.model_copy(update={"accuracy": None})
    # Make the order that the first job would have had for the new model.
    options, sample_notes = collect_samples_for(
        model, _as_first_job(module, record, stated_options), example
    )
    check_same_order(find_headings(options), record.headings, "the table", "the module")
    loaded = load_job_model(model, options, example)
    order, files = make_order(_TENANT, loaded, options)
    sources = order.prepared or Prepared()
    if sources.data_was_known:  # it would be compared on them too
        raise UsageError(Code.TEST_ON_KNOWN_RECORDINGS(file=DATA))
    # As options, the limits would demand labels. The quantiser must know the classes they name.
    race = Race(limits=Limits(metrics=limits.metrics, accept_loss=limits.accept_loss))
    order = order.model_copy(update={"race": race, "sequence": limits.sequence})
    tools = replace(_open_workbench(progress or Silent()), given={x.digest: x for x in files})
    is_quantised = isinstance(loaded, UserModelFile) and loaded.is_quantised
    # Quantise and inspect the model. Its own class names count unless the user has given some.
    prepared = _prepare(order, record, tools, is_quantised=is_quantised)
    job = _make_job(module, record, order, prepared.inspection)
    model_classes = class_names.read_embedded(fetch_model_files(job, tools.store).static)
    model_classes = class_names.find_own_names(model_classes) or model_classes
    if not is_named and _has_new_names(model_classes, record) and model_classes != order.classes:
        order = order.model_copy(update={"classes": model_classes})
        job = _make_job(module, record, order, prepared.inspection)
    # `files` has the model, then any calibration samples, then any test data. Here the test data
    # comes first, and a file that is given as both counts once.
    samples = list({file.digest: file for file in reversed(files[1:])}.values())
    normal_samples = files[1] if record.anomaly_threshold else None
    new_weights = make_new_weights(
        module, job, tools, samples, normal_samples, find_max_seconds(stated_options)
    )
    if not is_tested:  # a training's own job has held its model to that time
        require_checked_time(new_weights.notes, limits)
    # Measure the weights, and hold them to the limits. The None is the evaluation, made below.
    figures = WeightsFigures(
        None, prepared.quantisation, new_weights.error, new_weights.ran.instructions
    )
    # The quantiser and the threshold have their own figures on the calibration samples.
    has_figures = prepared.quantisation or normal_samples
    if order.data or (order.calibration and not (has_figures or sources.calibration_is_known)):
        evaluation = evaluate_weights(
            new_weights.module,
            files[-1],
            limits,
            is_test_data=bool(order.data),
            sensor=Sensor.of(stated_options),
        )
        figures = replace(figures, evaluation=evaluation)
    notes = (
        *(loaded.notes if isinstance(loaded, UserModelFile) else ()),
        *sample_notes,
        *sources.list_warnings(),
        *normalisation_notes,
        *_warn_of_kept_anchors(record),
        *_describe_classes(
            read_record(new_weights.module), record, is_named=is_named or bool(model_classes)
        ),
        *prepared.notes,
        *filter(Code.SUMS_OVERFLOW.matches, prepared.inspection.notes),
        *filter(Code.DYNAMIC_SUMS_OVERFLOW.matches, prepared.inspection.notes),
        *new_weights.notes,
        *images.warn_of_short_hop(module),
        *judge_weights(new_weights.module, figures, limits, stated_options),
    )
    image = images.describe_image(new_weights.image, new_weights.module, record.task)
    return replace(
        new_weights, image=image, notes=tuple(dict.fromkeys(notes)), accuracy=figures.accuracy
    )


def check_ready_weights(
    weight_image: Image, code: Archive, options: Options
) -> tuple[Archive, tuple[str, ...]]:
    """Check an existing image of weights against its module's limits, on the samples in `data`.

    Return the module `code` with these weights, and notes. Only limits that need labels are
    checked; the others were checked when the image was made.

    Raises:
        Rejection: it breaks a limit, or the samples do not suit the module.
    """
    module = with_image(code, weight_image)
    record = read_record(module)
    stated_options = replace(options, classes=record.classes or None).checked()
    limits = merge_limits(record, stated_options)
    evaluation = None
    if stated_options.data is not None:
        configure_sandbox()
        samples = open_job_samples(stated_options.data, DATA, True, stated_options)
        sensor = Sensor.of(stated_options)
        evaluation = evaluate_weights(module, samples, limits, is_test_data=True, sensor=sensor)
    label_limits = Limits(accuracy=limits.accuracy, metrics=limits.metrics)
    notes = judge_weights(
        module, WeightsFigures(evaluation), label_limits, stated_options, is_ready_image=True
    )
    return module, (*notes, *images.warn_of_short_hop(code))


def _as_first_job(module: Archive, record: ModuleRecord, user_options: Options) -> Options:
    """Return the options that `module` was compiled with, plus the user's samples and classes.

    Raises:
        UsageError: `user_options` has a detector or features that the module lacks, or has no
            calibration samples for the module's anomaly threshold.
    """
    manifest = module.manifest
    code = require_updatable(module)
    if record.anomaly_threshold is not None and user_options.calibration is None:
        raise UsageError(
            "the module has an anomaly threshold, which must be computed again for new weights: "
            "give normal samples as --calibration"
        )
    if user_options.detector is not None and record.detector is None:
        raise UsageError("the module was compiled without --detector: leave it out")
    if user_options.features is not None and manifest.front_end is None:
        raise UsageError("the module was compiled without --features: leave it out")
    if user_options.features is not None and record.anomaly_threshold is not None:
        raise UsageError(
            "the module's header computes the anomaly score with its scaling, so new weights "
            "cannot change that. Train with the module's scaler, and leave --features out"
        )
    first_parameters = _first_step(record)
    quantiser_options: dict[str, Any] = {
        x: first_parameters[x] for x in QUANTISER_OPTIONS if x in first_parameters
    }
    has_int16_inputs = manifest.inputs[0].spec.dtype is DType.INT16 and manifest.front_end is None
    stream = manifest.stream.asked if manifest.stream else None
    sensor = record.sensor or Sensor()
    return Options(
        board=_ANY_BOARD,
        shapes=code.shapes,
        signature=code.signature
        or (str(first_parameters["signature"]) if "signature" in first_parameters else None),
        activations=str(
            first_parameters.get("activations", Activations.INT16X8 if has_int16_inputs else "int8")
        ),
        features=user_options.features
        or (manifest.front_end.features if manifest.front_end else None),
        stream=stream.hop if stream else None,
        time_axis=stream.axis if stream else None,
        state=stream.state if stream else None,
        rate=sensor.rate,
        meanings=record.meanings or None,
        heads=record.box_heads,
        calibration=user_options.calibration,
        data=user_options.data,
        groups=user_options.groups,
        classes=user_options.classes or code.classes or None,
        classes_encoding=user_options.classes_encoding,
        detector=user_options.detector
        or (record.detector.model_dump() if record.detector else None),
        columns=user_options.columns or sensor.columns,
        label_column=user_options.label_column or sensor.label,
        group_column=user_options.group_column or sensor.group,
        file_pattern=user_options.file_pattern,
        leave_out_classes=user_options.leave_out_classes,
        average_channels=user_options.average_channels or sensor.averages_channels,
        **quantiser_options,
    ).checked()


def _first_step(record: ModuleRecord) -> Mapping[str, object]:
    """Return the parameters of the task that quantised a module's model, if one did."""
    steps = record.origin.steps if record.origin else ()
    return steps[0].parameters if steps else {}


def _has_new_names(model_classes: Sequence[str], first: ModuleRecord) -> bool:
    """Return whether a retrained model's class names differ from those of its `first` module.

    Names that are all numbers never count as new.
    """
    are_numbers = all(name.lstrip("+-").isdecimal() for name in model_classes)
    return not are_numbers and tuple(model_classes) != (first.own_classes or first.classes)


def _describe_classes(new: ModuleRecord, first: ModuleRecord, *, is_named: bool) -> tuple[str, ...]:
    """Return a note if the new class names differ from the module's, or are inherited from it."""
    if first.classes and tuple(respell(x, first.classes) for x in new.classes) != first.classes:
        now = name_list(new.classes)
        former = name_list(first.classes)
        return (Code.OTHER_CLASS_NAMES(classes=now, former=former),)
    is_inherited = first.classes and not is_named
    return (Code.KEEPS_CLASS_NAMES(classes=name_list(first.classes)),) if is_inherited else ()


def _warn_of_kept_normalisation(module: Archive) -> tuple[str, ...]:
    """Return a note if the module's features keep a normalisation fitted to earlier samples."""
    features = module.manifest.front_end.features if module.manifest.front_end else None
    is_fitted = isinstance(features, ScaleFeatures) or (
        isinstance(features, Features) and (features.mean or features.std)
    )
    return (Code.KEEPS_NORMALISATION(),) if is_fitted else ()


def _warn_of_kept_anchors(record: ModuleRecord) -> tuple[str, ...]:
    """Return a note for YOLOv5, whose training may fit new anchors that raw heads do not show."""
    has_anchors = record.box_heads is not None and record.box_heads.anchors
    return (Code.KEEPS_ANCHORS(),) if has_anchors else ()


def _open_workbench(progress: Progress) -> BuildTools:
    configure_sandbox()
    settings = from_environment()
    compilers = CompilerRegistry(get_pool_compiler(NATIVE), {})
    store = open_local_results(settings)
    return BuildTools(compilers, store, UserSigner(settings), settings.toolchain_cache, progress)


def _prepare(
    order: CompileOrder, record: ModuleRecord, tools: BuildTools, *, is_quantised: bool
) -> _Prepared:
    """Inspect the new model. If it is float and the module is quantised, quantise it first.

    A model converted from Keras or TensorFlow is also compared with its original on any samples.

    Raises:
        Rejection: the model is not accepted, needs calibration samples, or is damaged by
            quantisation.
    """
    service = service_digest()

    def inspect(quantised: str | None = None) -> Inspection:
        work = make_inspect_task(order, quantised)
        return handlers.plan_inspect_task(work, service, tools).load_or_compute(tools.store)

    quantised = None
    is_calibrated = record.from_float and order.calibration is not None
    if (is_calibrated or order.wants_int8_weights) and not is_quantised:
        quantised = _quantise(order, record, tools, inspect)
    inspection = inspect(quantised.model_digest if quantised else None)
    if record.from_float and not inspection.summary.quantised:
        raise UsageError(
            "the module's model was quantised, and this one is float: give samples as --calibration"
        )
    was_converted = inspection.converted or (
        quantised and quantised.report.source is FloatFormat.KERAS
    )
    if was_converted and (check := make_compare_task(order)):
        handlers.plan_compare_task(check, service, tools).load_or_compute(tools.store)
    if quantised is None:
        return _Prepared(inspection)
    notes = _judge_quantised(quantised, order)
    if order.calibration is None and "samples" in _first_step(record):
        notes += (Code.WEIGHTS_NOT_FITTED(),)
    return _Prepared(inspection, notes, quantised.report)


def _quantise(
    order: CompileOrder, record: ModuleRecord, tools: BuildTools, inspect: Callable[[], Inspection]
) -> QuantisationOutcome | None:
    """Quantise each layer to its type in the module; None if the model is quantised already."""
    from tinymlaas.workers.build.models.quantised_model import SECONDS

    first_step = _first_step(record)
    settings = {
        "input_factors": bool(first_step.get("input_factors")),
        "keeps_operators": not first_step.get("updatable"),
    }
    work = make_quantise_task(order).model_copy(update=settings)
    try:
        planned = handlers.plan_quantise_task(work, SECONDS, tools, record.precisions)
        return planned.load_or_compute(tools.store)
    except Rejection:
        if inspect().summary.quantised:
            return None
        raise


def _judge_quantised(quantised: QuantisationOutcome, order: CompileOrder) -> tuple[str, ...]:
    """Return a quantised model's warnings; raise Rejection if it breaks the default loss limits."""
    from tinymlaas.data.evaluate.limits import check_by_default, warnings_beside_verdict

    report = quantised.report
    accepts = order.race.limits.accept_loss
    verdict = check_by_default(
        report.evaluation, None, (), accept_loss=accepts, warnings=report.warnings
    )
    warnings = warnings_beside_verdict(report.warnings, allows_loss=accepts)
    if verdict.broken:
        raise Rejection(*verdict.broken, *warnings)
    return (*warnings, *verdict.doubts)


def _make_job(
    module: Archive, record: ModuleRecord, order: CompileOrder, inspection: Inspection
) -> CandidateJob:
    """Return a job that builds the new model with the options and for the target of `module`."""
    manifest = module.manifest
    description = get_pool_compiler(NATIVE)[NATIVE].describe()
    try:
        inspection = inspection.with_features(order.features, manifest.target)
    except UsageError as error:
        raise OtherArchitecture(str(error).removeprefix("features: ")) from None
    raise_stops(inspection.check_camera(accept_loss=order.race.limits.accept_loss))
    if record.box_heads is None:  # the build compares the names with the heads
        check_classes(
            order.classes or (), inspection.summary, record.box_meanings or record.meanings
        )
    return make_job(
        Candidate(description, PORTABLE, dict(manifest.compiler.options)),
        inspection,
        name=manifest.name,
        target=manifest.target,
        shapes=dict(order.shapes),
        service=service_digest(),
        settings=ModuleSettings(
            classes=order.classes or (),
            detector=order.detector,
            sensor=order.sensor,
            logit=record.logit,
            open_split=record.open_split,
        ),
    )
