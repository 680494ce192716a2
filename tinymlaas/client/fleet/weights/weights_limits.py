"""Checks new weights against their module's limits, with the same rules as a compile job."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace

from tinymlaas.client.orders.compile_order import limits_of
from tinymlaas.contract.codes import Code
from tinymlaas.contract.compiler_names import NATIVE
from tinymlaas.contract.errors import Rejection, UsageError
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.models.evaluation import Evaluation, MetricLimit, MetricName
from tinymlaas.contract.module.module_record import ModuleLimits, ModuleRecord
from tinymlaas.contract.requests.options import OPTIONS, Options, flag, to_arguments
from tinymlaas.contract.requests.race import Limits
from tinymlaas.contract.results.quantisation import QuantisationReport
from tinymlaas.contract.results.report import (
    CandidateReport,
    CandidateStatus,
    error_against_original,
)
from tinymlaas.data.evaluate.limits import Findings, is_measured
from tinymlaas.data.evaluate.text import describe_alarms, describe_main_figures, name_list
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.module.archive import Archive
from tinymlaas.module.record import read_record
from tinymlaas.module.verify.replay.accuracy import measure_archive_accuracy
from tinymlaas.module.verify.replay.evaluating import get_accuracy_metric
from tinymlaas.scheduler.rules.quality import AGAINST_ORIGINAL, QualityChecks
from tinymlaas.scheduler.rules.race_rules import broken_limits, tag_quantised
from tinymlaas.system.settings import from_environment

_NO_SAMPLES = "no labelled samples measure it; give some that no training has seen as --data"
_NO_COMPARISON = "it compares them with their float model; give that, with --calibration"
_NO_FIGURE = "nothing here measures it"
_NUMBER_OPTIONS = ("min_accuracy", "max_error", "max_ram", "max_instructions", "max_time")


@dataclass(frozen=True)
class WeightsFigures:
    """The measurements of new weights. A field is None if it was not measured.

    Attributes:
        evaluation: How the module with these weights does on the user's samples.
        quantisation: The quantiser's report, if the new model had to be quantised.
        error: The module's largest error against its model, as a share of the output's range.
        instructions: The number of instructions in one inference.
    """

    evaluation: Evaluation | None
    quantisation: QuantisationReport | None = None
    error: float | None = None
    instructions: int | None = None

    @property
    def labelled(self) -> Evaluation | None:
        """The evaluation against the user's labels, if any samples had some."""
        evaluations = (self.evaluation, self.quantisation.evaluation if self.quantisation else None)
        return next(
            (evaluation for evaluation in evaluations if evaluation and evaluation.labelled), None
        )

    @property
    def accuracy(self) -> float | None:
        """The share of the labelled samples that are classified correctly."""
        metric = get_accuracy_metric(self.labelled) if self.labelled else None
        return metric.module.value if metric else None


def merge_limits(record: ModuleRecord, options: Options) -> ModuleLimits:
    """Return a module's recorded limits, less those that `options` drop, and with their own.

    Raises:
        UsageError: a limit to drop is none of the module's.
    """
    recorded = _drop_limits(record.limits or ModuleLimits(), _list_dropped(options))
    user_limits = limits_of(options)
    metrics = {
        limit.subject: limit for limit in (*(recorded.metrics or ()), *(user_limits.metrics or ()))
    }
    changes = {name: value for name, value in user_limits if value is not None}
    # Weights are never compressed, so a limit on that loss does not apply.
    return recorded.model_copy(
        update=changes | {"metrics": (*metrics.values(),) or None, "loss": None}
    )


def find_max_seconds(options: Options) -> float | None:
    """Return the time that replaces a module's ``--max-time``: infinite if that is dropped."""
    is_dropped = _name_limit("max_time") in _list_dropped(options)
    return limits_of(options).seconds or (math.inf if is_dropped else None)


def require_checked_time(notes: Sequence[str], limits: Limits) -> None:
    """Raise Rejection if the `notes` on new weights say that their ``--max-time`` is unchecked."""
    if limits.seconds is not None and any(map(Code.TIME_LIMIT_UNCHECKED.matches, notes)):
        written = " ".join(to_arguments({"max_time": limits.seconds}))
        reason = "nothing here counts their instructions"
        raise Rejection(Code.LIMIT_UNCHECKED(limit=written, why=reason, name="max-time"))


def _list_dropped(options: Options) -> list[str]:
    names = options.drop_limits or ()
    return [names] if isinstance(names, str) else [*map(str, names)]


def _name_limit(option: str) -> str:
    """Return the name by which ``--drop-limit`` knows the limit that `option` sets."""
    return flag(option).removeprefix("--")


def _drop_limits(limits: ModuleLimits, names: Sequence[str]) -> ModuleLimits:
    """Return `limits` without the ones with these `names`, such as ``recall:fault``."""
    fields = {_name_limit(option): str(OPTIONS[option].limit) for option in _NUMBER_OPTIONS}
    fields = {name: field for name, field in fields.items() if getattr(limits, field) is not None}
    metrics = limits.metrics or ()
    known_names = [*fields, *(limit.subject for limit in metrics)]
    if unknown_names := [name for name in names if name not in known_names]:
        raise UsageError(
            f"--drop-limit: the module has no limit {name_list(unknown_names)} to drop; it has "
            f"{name_list(known_names) or 'none'}. Name only limits that it has"
        )
    remaining_metrics = tuple(limit for limit in metrics if limit.subject not in names)
    dropped_fields = {field: None for name, field in fields.items() if name in names}
    return limits.model_copy(update={"metrics": remaining_metrics, **dropped_fields})


def evaluate_weights(
    module: Archive,
    samples: UserFile,
    limits: ModuleLimits,
    *,
    is_test_data: bool,
    sensor: Sensor | None = None,
) -> Evaluation | None:
    """Evaluate a `module` with new weights on `samples`; None if nothing can be measured.

    `sensor` overrides how the module's record says to read them.

    Raises:
        UsageError: a limit needs this test data, which does not suit the module; or see
            `needs_decision`.
    """
    try:
        return measure_archive_accuracy(
            module,
            samples,
            from_environment().toolchain_cache,
            sequence=limits.sequence,
            runners=None,
            meanings=read_record(module).meanings,
            limits=limits.metrics or (),
            sensor=sensor,
        ).evaluation
    except UsageError as error:
        if is_test_data and (limits.accuracy or limits.metrics or needs_decision(error)):
            raise
        return None  # verifying the module on these samples reports what is wrong


def needs_decision(error: UsageError) -> bool:
    """Return whether test data was refused until the user corrects it, or gives an option."""
    codes = (Code.UNKNOWN_CLASSES, Code.CLASS_WITHOUT_FILES, Code.MANY_CHANNELS)
    return any(code.matches(reason) for code in codes for reason in error.reasons)


def judge_weights(
    module: Archive,
    figures: WeightsFigures,
    limits: Limits,
    options: Options,
    *,
    is_ready_image: bool = False,
) -> tuple[str, ...]:
    """Check a module's new weights against `limits`, and return notes with the measured figures.

    Weights that are a ready image met the module's limits when that was made, so only the limits
    in `options` must be measured again. Time limits are checked separately, in `weights_cost`.

    Raises:
        Rejection: they break one of the `limits`, or nothing measures one.
    """
    record = read_record(module)
    required = limits_of(options) if is_ready_image else limits
    findings = [
        *_check_numbers(module, figures, limits, required),
        *(_check_metric(limit, figures, record, required) for limit in limits.metrics or ()),
    ]
    notes = _describe_figures(figures)
    if broken := [reason for finding in findings for reason in finding.broken]:
        raise Rejection(*broken, *(notes if limits.accuracy is None else ()))
    if record.limits is None:
        notes.append(Code.LIMITS_NOT_RECORDED())
    notes += (Code.LIMIT_DROPPED(name=name) for name in _list_dropped(options))
    return (*notes, *(doubt for finding in findings for doubt in finding.doubts))


def _check_numbers(
    module: Archive, figures: WeightsFigures, limits: Limits, required: Limits
) -> list[Findings]:
    """Check new weights against the limits on accuracy, error, RAM and instructions.

    A limit without a measurement is an error if it is among the `required` ones.
    """
    # The rules of a compile job take a candidate's report, so the figures are put into one.
    report = CandidateReport(
        compiler=NATIVE,
        kernels="",
        status=CandidateStatus.VERIFIED,
        ram_bytes=module.manifest.footprint.ram_bytes,
        instructions=figures.instructions,
        max_rel_error=figures.error,
        accuracy=figures.accuracy,
    )
    report = tag_quantised(report, figures.quantisation)
    measured = {
        "min_accuracy": report.accuracy,
        "max_error": error_against_original(report),
        "max_ram": report.ram_bytes,
        "max_instructions": report.instructions,
    }
    findings = []
    for option, figure in measured.items():
        field = str(OPTIONS[option].limit)
        if (bound := getattr(limits, field)) is None:
            continue
        written = " ".join(to_arguments({option: bound}))
        if figure is None:
            reason = _NO_SAMPLES if option == "min_accuracy" else _NO_FIGURE
            is_required = getattr(required, field) is not None
            findings.append(
                _unchecked(written, _name_limit(option), reason, is_required=is_required)
            )
        else:
            findings.append(_broken(written, broken_limits(report, Limits(**{field: bound}))))
    return findings


def _check_metric(
    limit: MetricLimit, figures: WeightsFigures, record: ModuleRecord, required: Limits
) -> Findings:
    """Check new weights against one ``--limit`` on a metric, such as a class's recall.

    A limit without a measurement is an error if it is among the `required` ones.
    """
    written = f"--limit {limit.subject}={limit.bound:g}"
    quantised = figures.quantisation
    checks = QualityChecks(
        Limits(metrics=(limit,), accept_loss=True),
        quantised=quantised is not None,
        compared=quantised.evaluation if quantised else None,
    )
    findings = checks.check_evaluation(figures.evaluation, record.anomaly_threshold)
    if findings.unmeasured and _is_never_answered(limit, figures.labelled):
        return _broken(written, ["no sample gets that class"])
    # Without labels the float model's answers have stood in, and they may be wrong themselves.
    needs_labels = limit.name not in (*AGAINST_ORIGINAL, MetricName.FALSE_ALARMS)
    if findings.unmeasured or (needs_labels and figures.labelled is None and not findings.broken):
        is_required = limit in (required.metrics or ())
        reason = _NO_COMPARISON if limit.name in AGAINST_ORIGINAL else _NO_SAMPLES
        return _unchecked(written, limit.subject, reason, is_required=is_required)
    return replace(_broken(written, findings.broken), doubts=findings.doubts)


def _is_never_answered(limit: MetricLimit, labelled: Evaluation | None) -> bool:
    """Return whether `limit` is on the precision of a class that occurs but is never predicted."""
    if limit.name is not MetricName.PRECISION or labelled is None:
        return False
    return is_measured(limit.model_copy(update={"name": MetricName.RECALL}), labelled)


def _broken(limit: str, reasons: Sequence[str]) -> Findings:
    return Findings(tuple(Code.WEIGHTS_BREAK_LIMIT(limit=limit, why=reason) for reason in reasons))


def _unchecked(limit: str, name: str, reason: str, *, is_required: bool) -> Findings:
    if is_required:
        return Findings(broken=(Code.LIMIT_UNCHECKED(limit=limit, why=reason, name=name),))
    return Findings(doubts=(Code.LIMIT_NOT_CHECKED_AGAIN(limit=limit, why=reason),))


def _describe_figures(figures: WeightsFigures) -> list[str]:
    texts = []
    if (labelled := figures.labelled) and figures.accuracy is not None:
        texts.append(f"accuracy {figures.accuracy:.2%} on {labelled.samples:,} labelled samples")
    elif labelled:
        texts.append(describe_main_figures(labelled))
    if alarms := describe_alarms(figures.evaluation):
        texts.append(f"alarms for {alarms}")
    return [Code.WEIGHTS_MEASURED(figures=text) for text in texts if text]
