"""Derives a training's goal from an order, and a new order from the trained model."""

from __future__ import annotations

from tinymlaas.contract.codes import Code
from tinymlaas.contract.device import DeviceProfile, MemoryKind
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.sensor import USUAL_LABELS
from tinymlaas.contract.job.order import CompileOrder, Payload, upload_key
from tinymlaas.contract.job.training import TrainedModel, Training, TrainingGoal
from tinymlaas.contract.levels import find_stops
from tinymlaas.contract.models.evaluation import EVERY_OUTPUT
from tinymlaas.contract.module.module_record import ModuleRecord
from tinymlaas.contract.module.training_report import MAX_FALSE_ALARMS, TrainingReport
from tinymlaas.contract.prepared import Prepared
from tinymlaas.contract.requests.race import Limits

# A model that scores this well, but is not shown to have learnt, was tested on too few samples.
_PROMISING_SCORE = 0.85


def make_training_goal(
    training: Training, limits: Limits, board: DeviceProfile, capacity: int | None = None
) -> TrainingGoal:
    """Return what a worker needs to know to train for `board` within `limits` and `capacity`.

    Raises:
        UsageError: there is a limit on the time, and the board has no clock.
    """
    target = board.capability_class()
    if limits.seconds is not None and not board.clock_hz:
        raise UsageError(f"--max-time needs the clock of {board.name}: give --clock")
    cycles_in_time = limits.seconds and limits.seconds * (board.clock_hz or 0)

    # The goal is the tightest bound, of which a model may use only the share `headroom`.
    def find_least(*bounds: float | None) -> int | None:
        least = min((bound for bound in bounds if bound is not None), default=None)
        return None if least is None else int(training.headroom * least)

    return TrainingGoal(
        asked=training,
        target=target,
        timing=board.timing,
        flash_bytes=find_least(limits.flash_bytes, target.capacity(MemoryKind.FLASH)),
        ram_bytes=find_least(limits.ram_bytes, target.capacity(MemoryKind.RAM)),
        cycles=find_least(
            cycles_in_time, limits.instructions
        ),  # an instruction takes a cycle or more
        cycles_per_second=find_least(board.clock_hz) if training.stream else None,
        capacity=capacity,
    )


def to_compile_order(order: CompileOrder, trained: TrainedModel) -> CompileOrder:
    """Return the order that compiles the model which was `trained` for `order`."""

    def refer_to(digest: str, name: str) -> Payload:
        return Payload(digest=digest, reference=upload_key(order.tenant, digest), filename=name)

    origin = {"converted_from": trained.recordings or order.model.digest}
    changes: dict[str, object] = {
        "training": None,
        "model": refer_to(trained.model, trained.filename),
        "data": refer_to(trained.samples, "test-windows.npz"),
        "features": trained.features,
        "classes": trained.report.classes or None,
        "meanings": {EVERY_OUTPUT: trained.meaning},
        "prepared": (order.prepared or Prepared()).model_copy(update=origin),
    }
    if trained.report.regression not in (None, USUAL_LABELS):
        changes["label_column"] = trained.report.regression  # so that `run` finds the true values
    if (stream := trained.report.stream) is not None:
        changes["stream"] = stream.hop
        changes["time_axis"] = 1
        changes["rate"] = trained.report.rate
        changes["detector"] = stream.detector
    return order.model_copy(update=changes)


def list_recorded_shortfalls(record: ModuleRecord) -> tuple[str, ...]:
    """Return the reasons for which the training of a module was rejected, if it was."""
    if record.training is None:
        return ()
    return list_shortfalls(record.training, record.limits.accuracy if record.limits else None)


def list_shortfalls(report: TrainingReport, least: float | None) -> tuple[str, ...]:
    """Return why a trained model is rejected: it learnt too little, alarms or is worse.

    `least` is the minimum accuracy, from 0 to 1. For a stream, it applies to the events found.
    """
    if report.untested:
        return () if least is None else (Code.NO_ACCURACY_TO_MEET(),)
    reasons = list[str]()
    # The AUC of a detector ignores the threshold that devices use, so it does not excuse alarms.
    if report.false_alarms is not None and report.false_alarms.value >= MAX_FALSE_ALARMS:
        reasons.append(Code.MOSTLY_FALSE_ALARMS(share=report.false_alarms.value))
    elif not report.learnt:
        # The score of a classifier, of an anomaly detector, or of a regression.
        score = report.balanced_accuracy or report.auc or report.r2
        seems_good = score is not None and score.value >= _PROMISING_SCORE
        if report.stream:  # by its F1 score: 2 × found / (events + found + false alarms)
            counts = report.stream.classes
            total = sum(
                class_counts.events + class_counts.found + class_counts.false_alarms
                for class_counts in counts
            )
            seems_good = (
                2 * sum(class_counts.found for class_counts in counts) >= _PROMISING_SCORE * total
            )
        reasons.append(Code.TOO_FEW_TO_TEST() if seems_good else Code.LEARNT_NOTHING())
    accuracy = report.stream.found if report.stream else report.accuracy
    if least is not None and accuracy is not None and accuracy.value < least:
        reasons.append(Code.BELOW_MIN_ACCURACY(accuracy=accuracy.value, least=least))
    if report.comparison is not None:
        reasons += find_stops([report.comparison.to_message()])
    return tuple(reasons)
