"""Quantises a graph, judges the result, and tries mixed precision if it may be damaged.

A model is *damaged* if a loss measurably exceeds the default limits of `evaluate.limits`. To
*repair* it is to keep its sensitive layers in int16 or float; see `mixed_precision`.

A classifier without labels is repaired if it probably loses more than 2 points of accuracy. For
that estimate, each changed answer costs as much as the original's probabilities put it below their
best class.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

from tinymlaas.contract.codes import Code
from tinymlaas.contract.levels import put_warnings_first
from tinymlaas.contract.models.evaluation import Evaluation
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.contract.results.quantisation import Activations, LayerPrecision
from tinymlaas.contract.tensors import DType
from tinymlaas.data.evaluate import limits
from tinymlaas.models.graph import Graph
from tinymlaas.models.graph.float_run import Ranges
from tinymlaas.models.summary import summarise
from tinymlaas.prepare.quantise.deviation import Outputs, Play
from tinymlaas.prepare.quantise.evaluator import Evaluator
from tinymlaas.prepare.quantise.integer_model import run_integer_model, write_quantised_tflite
from tinymlaas.prepare.quantise.mixed_precision import (
    apply_precisions,
    quantise_around_float_parts,
    search_mixed_precision,
)
from tinymlaas.prepare.quantise.scales import quantise_graph
from tinymlaas.prepare.quantise.source_model import FloatModel

# The safety margins of successive mixed-precision searches. Unlabelled calibration samples may
# understate the loss: a fifth of the allowed changed answers can use up the allowed loss of
# accuracy.
_MARGINS = (1.0, 5.0)
# Mixed precision that keeps more than this share of a doubtful loss is not worth its time.
_MAX_KEPT_LOSS_SHARE = 0.5


class Judges(NamedTuple):
    """What a quantised model is evaluated with.

    Attributes:
        play: Runs a model on all calibration samples.
        calibration: The evaluator for the calibration samples. It may use only some of them.
        data: The evaluator for the samples of ``--data``, if there are any.
    """

    play: Play
    calibration: Evaluator
    data: Evaluator | None


@dataclass(frozen=True)
class EvaluatedModel:
    """A quantised model with its evaluation.

    Attributes:
        model: The quantised model's file.
        summary: The description of that file.
        outputs: Its dequantised outputs on the calibration samples.
        reference: The name of the interpreter that computed them.
        evaluation: The comparison with the float model that is reported.
        evaluator: The evaluator that made it.
        damaged: Whether it is clearly worse than the float model.
        only_on_data: Whether only ``--data`` shows the damage. Better calibration samples would
            then probably avoid it.
        suspicion: A message on a loss that is not proved, which may stop the model. None if
            `evaluation` proves damage.
        layers: The type of each layer, if the model has mixed precision.
        graph: The quantised graph, if the file was written from one.
        remarks: Notes for the user.
    """

    model: bytes
    summary: ModelSummary
    outputs: Outputs
    reference: str
    evaluation: Evaluation
    evaluator: Evaluator
    damaged: bool
    only_on_data: bool
    suspicion: str | None
    layers: tuple[LayerPrecision, ...] | None = None
    graph: Graph | None = None
    remarks: tuple[str, ...] = ()

    @property
    def is_healthy(self) -> bool:
        """Whether nothing suggests that the model is much worse than the float one."""
        return not (self.damaged or self.suspicion)

    def improves_on(self, other: EvaluatedModel) -> bool:
        """Return whether this model is undamaged, and clearly better than the suspect `other`."""
        if self.damaged:
            return False
        damage, other_damage = (
            max(map(limits.relative_damage, candidate.evaluation.all_metrics), default=0.0)
            for candidate in (self, other)
        )
        return self.is_healthy or other.damaged or damage < _MAX_KEPT_LOSS_SHARE * other_damage


def quantise_and_repair(
    model: FloatModel,
    graph: Graph,
    ranges: Ranges,
    activations: Activations,
    judges: Judges,
    precisions: Sequence[DType] | None = None,
) -> EvaluatedModel:
    """Quantise the float `graph`, and switch to mixed precision if that reduces damage.

    If `precisions` is given, there is no search. It lists each layer's type, and an empty list
    means plain quantisation.
    """
    if precisions and (prescribed := apply_precisions(graph, ranges, precisions)):
        return _evaluate(model, prescribed, judges)
    # A model with parts that stay in float has mixed precision from the start.
    if mixed := quantise_around_float_parts(graph, ranges, activations):
        best = replace(_evaluate(model, mixed.graph, judges), layers=mixed.layers)
    else:
        best = _evaluate(model, quantise_graph(graph, ranges, activations), judges)
    previous_types = None
    is_final = precisions is not None or judges.calibration.criteria.accept_loss
    for margin in () if is_final else _MARGINS:
        if best.is_healthy:
            break
        mixed = search_mixed_precision(graph, ranges, judges.calibration, activations, margin)
        if mixed is None or (types := [layer.dtype for layer in mixed.layers]) == previous_types:
            continue
        candidate = _evaluate(model, mixed.graph, judges)
        previous_types = types
        if candidate.improves_on(best):
            best = replace(candidate, layers=mixed.layers)
        elif candidate.only_on_data and best.damaged:
            best = replace(best, only_on_data=True)
    return best


def _evaluate(source: FloatModel, graph: Graph, judges: Judges) -> EvaluatedModel:
    """Encode the quantised `graph` as TFLite, run it, and compare it with the float model."""
    model = write_quantised_tflite(source, graph)
    summary = summarise(model, ModelFormat.TFLITE)
    run = partial(run_integer_model, model, summary)
    return replace(evaluate_model(model, summary, run, judges), graph=graph)


def evaluate_model(
    model: bytes,
    summary: ModelSummary,
    run: Callable[[Play], tuple[Outputs, str]],
    judges: Judges,
) -> EvaluatedModel:
    """Run a quantised model, and evaluate whether it is much worse than the float one.

    `run` returns what `run_integer_model` does. A large loss on either the calibration or the test
    samples counts as damage. Labelled test samples overrule a suspicion from unlabelled calibration
    samples.

    The evaluation on the test samples is normally reported. The one on the calibration samples is
    reported instead if only they show the loss and they are more numerous.
    """
    play, evaluator, data_evaluator = judges
    outputs, reference = run(play)
    # `taken` selects the calibration samples that the evaluator uses.
    evaluation = evaluator(outputs[evaluator.taken])
    suspicion = describe_suspicion(evaluator, outputs[evaluator.taken], evaluation)
    damaged = bool(limits.check_default_limits(evaluation).broken)
    only_on_data = False
    if data_evaluator is not None:
        results = run(data_evaluator.play)[0]
        data_evaluation = data_evaluator(results)
        shows_damage = bool(limits.check_default_limits(data_evaluation).broken)
        if limits.rules_out_damage(data_evaluation):
            suspicion = None
            # Test samples with a ground truth overrule damage on unlabelled calibration samples.
            damaged &= not data_evaluator.context.truth or evaluation.labelled
        elif (
            data_evaluation.labelled
            and not evaluation.labelled
            and data_evaluation.samples >= evaluation.samples
        ):
            suspicion = None
        elif (
            suspicion
            and data_evaluation.samples >= evaluation.samples
            and (data_evaluation.labelled or not evaluation.labelled)
        ):
            # More test samples are the way past a stop, so they decide.
            suspicion = limits.as_warning(suspicion)
        if shows_damage or not damaged or data_evaluation.samples >= evaluation.samples:
            evaluation = data_evaluation
            evaluator = data_evaluator
        suspicions = (describe_suspicion(data_evaluator, results, data_evaluation), suspicion)
        suspicion = next(iter(put_warnings_first(filter(None, suspicions))), None)
        damaged, only_on_data = damaged or shows_damage, shows_damage and not damaged
    return EvaluatedModel(
        model=model,
        summary=summary,
        outputs=outputs,
        reference=reference,
        evaluation=evaluation,
        evaluator=evaluator,
        damaged=damaged,
        only_on_data=only_on_data,
        suspicion=None if limits.check_default_limits(evaluation).broken else suspicion,
    )


def describe_suspicion(
    evaluator: Evaluator, outputs: Outputs, evaluation: Evaluation
) -> str | None:
    """Return a message on a loss that is likely or possible, but not proved; None if none is."""
    if not evaluation.labelled and (loss := evaluator.find_likely_loss(outputs)):
        return Code.LIKELY_LOSS(
            points=100 * loss, change=f"that probably costs {100 * loss:.0f} points of accuracy"
        )
    return limits.describe_unproven_damage(evaluation)
