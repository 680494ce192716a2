"""Tries the scales that a vector unit rescales fastest, and keeps them if they lose no more.

They are those of `power_scales`. The *baseline* has the usual, finest scales for its weights.
"""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.contract.codes import Code
from tinymlaas.contract.device import VectorUnit
from tinymlaas.contract.levels import find_stops
from tinymlaas.contract.models.evaluation import Evaluation
from tinymlaas.contract.results.quantisation import Activations
from tinymlaas.data.evaluate import limits
from tinymlaas.models.graph import Graph
from tinymlaas.models.graph.float_run import Ranges
from tinymlaas.prepare.quantise.evaluator import Evaluator
from tinymlaas.prepare.quantise.repair import EvaluatedModel, Judges, quantise_and_repair
from tinymlaas.prepare.quantise.scales import choose_scales_for
from tinymlaas.prepare.quantise.source_model import FloatModel


def try_fast_scales(
    model: FloatModel,
    graph: Graph,
    ranges: Ranges,
    judges: Judges,
    baseline: EvaluatedModel,
    unit: VectorUnit,
) -> EvaluatedModel:
    """Return `graph` in int8 with fast scales if that is good enough, and else `baseline`.

    Each layer keeps the type that it has in `baseline`.
    """
    precisions = [layer.dtype for layer in baseline.layers or ()]
    with choose_scales_for(unit):
        fast = quantise_and_repair(model, graph, ranges, Activations.INT8, judges, precisions)
    if fast.model == baseline.model:
        return baseline
    if not is_good_enough(fast, baseline, judges.calibration):
        return replace(baseline, remarks=(*baseline.remarks, Code.FAST_SCALES_LOSE()))
    return replace(fast, layers=baseline.layers, remarks=(*baseline.remarks, Code.FAST_SCALES()))


def is_good_enough(fast: EvaluatedModel, baseline: EvaluatedModel, calibration: Evaluator) -> bool:
    """Return whether the model `fast` may take the place of `baseline`.

    It must meet the user's limits that `baseline` meets. Within the default limits, only a
    measurably greater loss against the truth counts against it, and beyond them any measurably
    greater loss. Unless the user accepts a loss, it must also bring no new doubt or stop.
    """
    criteria = baseline.evaluator.criteria
    for limit in criteria.limits:
        broken, baseline_broken = (
            limits.check_user_limits(candidate.evaluation, [limit]).broken
            for candidate in (fast, baseline)
        )
        if len(broken) > len(baseline_broken):
            return False
    if not fast.is_healthy and not criteria.accept_loss:
        is_worse = (fast.damaged and not baseline.damaged) or baseline.is_healthy
        if is_worse or _stops(fast) > _stops(baseline):
            return False
    # Each is reported on the samples that show its loss, which may differ.
    if fast.evaluator is not baseline.evaluator:
        return fast.is_healthy
    # The samples of `--data` are reported even if only the others show the damage.
    if fast.damaged and fast.evaluator is not calibration:
        evaluation, baseline_evaluation = (
            calibration(candidate.outputs[calibration.taken]) for candidate in (fast, baseline)
        )
        if _loses_more(evaluation, baseline_evaluation, only_truth=False):
            return False
    return not _loses_more(fast.evaluation, baseline.evaluation, only_truth=fast.is_healthy)


def _stops(model: EvaluatedModel) -> bool:
    return model.damaged or bool(model.suspicion and find_stops([model.suspicion]))


def _loses_more(evaluation: Evaluation, other: Evaluation, *, only_truth: bool) -> bool:
    """Return whether a loss of `evaluation` lies above the interval of that of `other`.

    One of many classes or values may do so by chance, so for those its whole interval must.
    """
    other_losses = {
        (metric.output, metric.name, metric.part): metric.loss for metric in other.all_metrics
    }
    for metric in evaluation.all_metrics:
        other_loss = other_losses.get((metric.output, metric.name, metric.part))
        if metric.loss and other_loss and (metric.original is not None or not only_truth):
            loss = metric.loss.value if metric.part is None else metric.loss.low
            if loss > other_loss.high:
                return True
    return False
