"""Decides whether a job automatically adds a candidate with int8 weights and float activations."""

from __future__ import annotations

from tinymlaas.contract.codes import Code
from tinymlaas.contract.job.order import CompileOrder
from tinymlaas.contract.levels import find_stops
from tinymlaas.contract.results.quantisation import Activations, QuantisationReport
from tinymlaas.contract.tensors import DType
from tinymlaas.data.evaluate.limits import check_default_limits

_MATRIX_OPERATORS = ("FULLY_CONNECTED", "CONV_2D", "LOOP")  # the operators with matrices of weights


def should_race_int8_weights(order: CompileOrder, report: QuantisationReport) -> bool:
    """Return whether to also build a variant in which only the weights are int8.

    `report` describes the fully quantised model. The variant is worth building if plain int8
    damages the model. It is not needed for a stateless model if mixed precision has repaired the
    damage and all weights are still int8.
    """
    limits = order.race.limits
    has_other_precision = report.int8_weights or report.activations is not Activations.INT8
    if (
        has_other_precision
        or limits.accept_loss
        or limits.loss is not None
        or report.evaluation is None
    ):
        return False
    if check_default_limits(report.evaluation).broken or find_stops(report.warnings):
        return True
    if order.first:  # the integer model is usable, and the job wants no more
        return False
    # The model is usable. `mixed` says that it needed higher precision in some layers for that.
    if report.evaluation.with_state:
        return report.mixed or any(map(Code.POSSIBLE_LOSS.matches, report.warnings))
    float_layers = (layer for layer in report.layers or () if layer.dtype is DType.FLOAT32)
    return any(layer.operator in _MATRIX_OPERATORS for layer in float_layers)


def explain_int8_weights(
    report: QuantisationReport, integers: QuantisationReport
) -> QuantisationReport:
    """Return the `report` of a model with only int8 weights, plus a note on why it was made.

    `integers` is the fully int8 model's report. For a model without state, its warnings are copied,
    because they say how the calibration could be better. They are marked, so that nobody takes them
    for this module's.
    """
    has_state = integers.evaluation is not None and integers.evaluation.with_state
    int8_warnings = () if has_state else integers.warnings
    advice = [
        Code.ABOUT_PLAIN_INT8(warning=warning)
        for warning in int8_warnings
        if warning not in report.warnings
    ]
    warnings = (*report.warnings, Code.ONLY_WEIGHTS_QUANTISED(), *advice)
    return report.model_copy(update={"warnings": warnings})
