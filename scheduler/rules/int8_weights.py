"""Decides whether a model also races with int8 weights and float state, unasked."""

from __future__ import annotations

from tinymlaas.contract.codes import Code
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.results.quantisation import Activations, QuantisationReport
from tinymlaas.contract.tensors import DType
from tinymlaas.evaluate.limits import check_default_limits

_SUSPICIONS = (Code.LIKELY_LOSS, Code.UNPROVEN_DAMAGE, Code.DOUBTFUL_LOSS)
_WITH_MATRICES = ("FULLY_CONNECTED", "CONV_2D", "LOOP")


def should_race_int8_weights(order: CompileOrder, report: QuantisationReport) -> bool:
    """Return whether the `report` on a job's integer model calls for int8 weights beside it.

    That is so if plain int8 damages the model. Without state, a mixed model that repairs the damage
    and has int8 weights throughout leaves nothing to gain.
    """
    limits = order.race.limits
    has_chosen = report.int8_weights or report.activations is not Activations.INT8
    if has_chosen or limits.accept_loss or limits.loss is not None or report.evaluation is None:
        return False
    if check_default_limits(report.evaluation).broken:
        return True
    if order.first:  # which the integer model satisfies
        return False
    if report.evaluation.with_state:
        is_suspect = any(code.matches(each) for code in _SUSPICIONS for each in report.warnings)
        return report.mixed or is_suspect
    floats = (each for each in report.layers or () if each.dtype is DType.FLOAT32)
    return any(each.operator in _WITH_MATRICES for each in floats)


def explain_int8_weights(
    own: QuantisationReport, integers: QuantisationReport
) -> QuantisationReport:
    """Return the `own` report of the form with int8 weights, with the reason why it races.

    Without state, the warnings on the model in `integers` say how its calibration could be better.
    """
    has_state = integers.evaluation is not None and integers.evaluation.with_state
    advice = () if has_state else integers.warnings
    warnings = dict.fromkeys((*own.warnings, *advice, Code.ONLY_WEIGHTS_QUANTISED()))
    return own.model_copy(update={"warnings": tuple(warnings)})
