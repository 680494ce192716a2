"""Repairs a model that int8 damages, by finding the operators that must stay in float or int16.

*Damage* is a loss beyond the default thresholds of `evaluate.tasks`. *Noise* is an output's error
as a share of its standard deviation. *Work* is counted in multiply-accumulates (MACs).

The search starts from the float model, which is right by definition, and turns blocks of operators
into integers, the most expensive block first. A block that does harm stays as it was and is split
in two. So k harmful operators among n take about 2k log n runs, operators that are harmful only
together are found too, and the model is healthy whenever the search has to stop.

- A block does harm if any measured loss then exceeds half of its threshold for damage, or four
  fifths for mAP without truth. One class may lose up to the whole threshold if chance can explain
  that.
- A block with under 2% of the work also does harm if it raises an error by a quarter, to over 2.5%
  of the value's standard deviation.
- Float layers with weights are then tried in int16, with int8 weights. A recurrent layer has one
  type as a whole.
- A search takes at most 64 runs over the calibration samples, of which a large model gets as few as
  100. Layers that were not reached stay in float.
- It runs on the calibration samples alone, and its result is evaluated on `--data` too. If a loss
  is still too large, a second search allows a fifth of the harm.
- A result is dropped if it is damaged, if it keeps more than half of a doubtful loss, or if no
  layer computes in integers.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator, Sequence
from dataclasses import dataclass, replace
from math import prod

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.evaluation import Evaluation, Metric, MetricName
from tinymlaas.contract.results.quantisation import Activations, LayerPrecision
from tinymlaas.contract.tensors import DType
from tinymlaas.data.evaluate import text
from tinymlaas.data.evaluate.limits import relative_damage
from tinymlaas.models.graph import FLOAT, Graph, Operator, Tensor
from tinymlaas.models.graph.float_run import Ranges
from tinymlaas.models.graph.loops import LOOP
from tinymlaas.models.graph.operators import WEIGHTED, traits
from tinymlaas.models.graph.spectra import find_spectrum_operators
from tinymlaas.models.stratified_rows import stratified_rows
from tinymlaas.prepare.quantise.evaluator import Evaluator
from tinymlaas.prepare.quantise.float_parts import find_float_parts
from tinymlaas.prepare.quantise.mixed_graph import Types, build_graph
from tinymlaas.prepare.quantise.scales import reroll_with_ranges
from tinymlaas.prepare.quantise.trial_runs import TrialRunner, has_weights

INT8_RUNS = 48
INT16_RUNS = 16
"""The most runs over the samples that finding the operators of each type may take."""
# One run over the samples should cost about this much, but has at least `_MIN_SAMPLES` samples.
_MACS_PER_RUN = 1e9
_MIN_SAMPLES = 100
# A block does harm if a loss exceeds this share of its threshold for damage.
_MAX_DAMAGE_SHARE = 0.5
# The same for mAP without truth. Harmless rounding already misses the original's boxes at IoUs of
# 0.9 and up.
_MAX_BOX_DAMAGE_SHARE = 0.8
# A block with less than this share of the model's work is cheap. It may multiply the noise by at
# most `_MAX_CHEAP_NOISE_GROWTH`, unless the noise stays within `_NEGLIGIBLE_NOISE`.
_CHEAP_WORK_SHARE = 0.02
_MAX_CHEAP_NOISE_GROWTH = 1.25
_NEGLIGIBLE_NOISE = 0.025

Block = Sequence[Operator]


@dataclass(frozen=True)
class MixedPrecisionGraph:
    """A mixed-precision graph, with the number type chosen for each of its `layers` and
    the reason.
    """

    graph: Graph
    layers: tuple[LayerPrecision, ...]


def search_mixed_precision(
    graph: Graph,
    ranges: Ranges,
    evaluator: Evaluator,
    activations: Activations,
    margin: float = 1.0,
) -> MixedPrecisionGraph | None:
    """Quantise `graph` with mixed precision, keeping sensitive operators in int16 or float.

    Returns None if every operator can be quantised, or none that computes. The result is
    deterministic. With a `margin` above 1, the layers may only do so many times less harm.
    """
    graph, ranges = reroll_with_ranges(graph, ranges)
    narrow = _narrowest_type(activations)
    evaluator = _subsample_if_slow(evaluator, sum(map(_macs, graph.operators)))
    search = _Search(graph, ranges, evaluator, activations, margin)
    search.lower_precision([graph.operators], narrow, INT8_RUNS)
    if narrow is DType.INT8:
        # int16 pays for its conversions where there are weights, which stay int8.
        search.lower_precision(
            list(_int16_blocks(graph, search.types)), DType.INT16, INT16_RUNS, _has_weights
        )
    layers = [operator for operator in graph.operators if _has_float_tensor(operator)]
    # The types of the layers that do more than move data.
    computing = {search.types[layer] for layer in layers if not traits(layer.name).moves}
    if computing <= {DType.FLOAT32} or all(search.types[layer] is narrow for layer in layers):
        return None
    return _build_and_describe(
        graph, ranges, search.types, narrow, search.explain_skipped, search.float_parts
    )


def quantise_around_float_parts(
    graph: Graph, ranges: Ranges, activations: Activations
) -> MixedPrecisionGraph | None:
    """Quantise all of `graph` but the parts that stay in float; return None if it has none."""
    if not find_float_parts(graph, activations):
        return None
    graph, ranges = reroll_with_ranges(graph, ranges)
    narrow = _narrowest_type(activations)
    reasons = find_float_parts(graph, activations)
    types = dict.fromkeys(graph.operators, narrow) | dict.fromkeys(reasons, DType.FLOAT32)
    return _build_and_describe(
        graph, ranges, types, narrow, lambda operator, _: reasons[operator], reasons
    )


def _narrowest_type(activations: Activations) -> DType:
    return DType.INT8 if activations is Activations.INT8 else DType.INT16


def _build_and_describe(
    graph: Graph,
    ranges: Ranges,
    types: Types,
    narrow: DType,
    explain: Callable[[Operator, DType], str],
    float_parts: Container[Operator],
) -> MixedPrecisionGraph:
    """Build the graph with these `types`; `explain` says why a layer is not of type `narrow`."""
    precisions = (
        LayerPrecision(
            operator=operator.name,
            origin=str(operator.origin),
            dtype=types[operator],
            reason="" if types[operator] is narrow else explain(operator, narrow),
            always_float=operator in float_parts,
        )
        for operator in filter(_has_float_tensor, graph.operators)
    )
    return MixedPrecisionGraph(build_graph(graph, ranges, types), tuple(precisions))


def apply_precisions(graph: Graph, ranges: Ranges, precisions: Sequence[DType]) -> Graph | None:
    """Quantise `graph` with the types that a search found for the `layers` of another like it.

    Returns None if it has another number of layers.
    """
    graph, ranges = reroll_with_ranges(graph, ranges)
    layers = [operator for operator in graph.operators if _has_float_tensor(operator)]
    if len(layers) != len(precisions):
        return None
    types = dict.fromkeys(graph.operators, min(precisions, key=lambda dtype: dtype.itemsize))
    types |= dict.fromkeys(find_spectrum_operators(graph), DType.FLOAT32)
    return build_graph(graph, ranges, types | dict(zip(layers, precisions, strict=True)))


def find_float_results(graph: Graph, ranges: Ranges, evaluator: Evaluator) -> set[Tensor]:
    """Return the first result of each operator that must stay in float if all others are int8."""
    graph, ranges = reroll_with_ranges(graph, ranges)
    evaluator = _subsample_if_slow(evaluator, sum(map(_macs, graph.operators)))
    search = _Search(graph, ranges, evaluator, Activations.INT8)
    search.lower_precision([graph.operators], DType.INT8, INT8_RUNS)
    return {
        operator.outputs[0] for operator, dtype in search.types.items() if dtype is DType.FLOAT32
    }


class _Search:
    """Searches greedily for the operators that can be quantised without losing too
    much accuracy.
    """

    def __init__(
        self,
        graph: Graph,
        ranges: Ranges,
        evaluator: Evaluator,
        activations: Activations,
        margin: float = 1.0,
    ) -> None:
        self._max_damage = _MAX_DAMAGE_SHARE / margin
        self._graph = graph
        self._ranges = ranges
        self._evaluator = evaluator
        self._runner = TrialRunner(evaluator)
        self._work = {operator: _macs(operator) for operator in graph.operators}
        # For an operator that failed alone in a type, the description of the loss.
        self._harms: dict[tuple[Operator, DType], str] = {}
        # The largest noise of the model as it is quantised so far.
        self._noise = 0.0
        self.float_parts = find_float_parts(graph, activations)
        self.types = dict.fromkeys(graph.operators, DType.FLOAT32)

    def lower_precision(
        self,
        blocks: list[Block],
        dtype: DType,
        runs: int,
        worthwhile: Callable[[Block], bool] = bool,
    ) -> None:
        """Quantise as much of the operator `blocks` to `dtype` as accuracy allows, in `runs`
        evaluations.
        """
        blocks = [
            [operator for operator in block if operator not in self.float_parts] for block in blocks
        ]
        for _ in range(runs):
            blocks = sorted(filter(worthwhile, blocks), key=self._block_macs)
            if not blocks:
                return
            block = blocks.pop()
            if (harm := self._try_quantise_block(block, dtype)) is None:
                continue
            if len(block) == 1:
                self._harms[block[0], dtype] = harm
            else:
                blocks += [block[: len(block) // 2], block[len(block) // 2 :]]

    def explain_skipped(self, operator: Operator, dtype: DType) -> str:
        """Explain to the user why `operator` was not quantised to `dtype`."""
        if operator in self.float_parts:
            return self.float_parts[operator]
        untried = (
            f"it is in a block of layers that {dtype} harms, and the search ended before testing "
            "it alone"
        )
        harm = self._harms.get((operator, dtype))
        return untried if harm is None else f"in {dtype}, {harm}"

    def _block_macs(self, block: Block) -> int:
        return sum(self._work[operator] for operator in block)

    def _try_quantise_block(self, block: Block, dtype: DType) -> str | None:
        """Quantise the operators in `block` to `dtype` if accuracy holds; otherwise describe the
        loss.
        """
        types = self.types | dict.fromkeys(block, dtype)
        try:
            graph = build_graph(self._graph, self._ranges, types)
            evaluation = _evaluate(graph, self._runner, self._evaluator)
        except UnsupportedModel:
            return "the model cannot be run"
        worst = max(evaluation.all_metrics, key=_weigh_damage, default=None)
        if worst is not None and _weigh_damage(worst) > self._max_damage:
            return text.format_change(worst, evaluation)
        noisiest = max(evaluation.metrics, key=_noise_of, default=None)
        if noisiest is not None:
            # Quantising a cheap block saves almost no time, so it must not use up the allowed loss.
            cheap = self._block_macs(block) < _CHEAP_WORK_SHARE * self._block_macs(
                self._graph.operators
            )
            if cheap and _noise_of(noisiest) > max(
                _MAX_CHEAP_NOISE_GROWTH * self._noise, _NEGLIGIBLE_NOISE
            ):
                return text.format_change(noisiest, evaluation)
            self._noise = _noise_of(noisiest)
        self.types = types
        return None


def _noise_of(metric: Metric) -> float:
    return 0.0 if metric.noise is None else metric.noise.value


def _weigh_damage(metric: Metric) -> float:
    """Return a metric's `relative_damage`, or less where harmless rounding causes much of it."""
    share = relative_damage(metric)
    if metric.noise is not None or metric.loss is None:
        return share
    if metric.name is MetricName.MAP and metric.original is None:
        return share * _MAX_DAMAGE_SHARE / _MAX_BOX_DAMAGE_SHARE
    # One of many small classes always loses a sample or two by chance.
    by_chance = metric.part is not None and metric.loss.low <= 0
    return share * _MAX_DAMAGE_SHARE if by_chance else share


def _evaluate(graph: Graph, runner: TrialRunner, evaluator: Evaluator) -> Evaluation:
    return evaluator(runner.run(graph))


def _subsample_if_slow(evaluator: Evaluator, work: int) -> Evaluator:
    """Return `evaluator` with a subset of its samples, from all classes, if the model is slow to
    run.
    """
    context = evaluator.context
    max_samples = max(int(_MACS_PER_RUN / max(work, 1)), _MIN_SAMPLES)
    if (playback := evaluator.playback) is None:
        rows = stratified_rows(len(evaluator.samples), max_samples, context.labels)
    else:
        playback, rows = playback.shorten(_MACS_PER_RUN)
    return replace(
        evaluator,
        playback=playback,
        samples=[evaluator.samples[row] for row in rows],
        original=[np.asarray(output[rows]) for output in evaluator.original],
        context=context.select_samples(rows),
    )


def _macs(operator: Operator) -> int:
    """Return about how many MACs, or steps of that cost, an operator takes."""
    size = sum(prod(x.shape) for x in operator.outputs)
    if operator.name == LOOP:
        return int(operator.option("turns")) * sum(map(_macs, operator.subgraphs[0].operators))
    if operator.name in WEIGHTED:
        weights = operator.inputs[1].shape
        return size * prod(weights) // max(weights[WEIGHTED[operator.name].axis], 1)
    if operator.name == "BATCH_MATMUL":
        return size * operator.inputs[0].shape[-2 if operator.option("adj_x") else -1]
    return max(size, *(prod(x.shape) for x in operator.inputs))


def _has_float_tensor(operator: Operator) -> bool:
    return any(x.dtype == FLOAT for x in (*operator.inputs, *operator.outputs))


def _has_weights(block: Block) -> bool:
    return any(map(has_weights, block))


def _int16_blocks(graph: Graph, types: Types) -> Iterator[Block]:
    """Yield the runs of float operators that all compilers and references take in int16."""
    block: list[Operator] = []
    for operator in graph.operators:
        properties = traits(operator.name)
        is_widely_supported = properties.fuses or properties.moves
        if (
            types[operator] is DType.FLOAT32
            and is_widely_supported
            and DType.INT16 in properties.types
        ):
            block.append(operator)
        else:
            yield block
            block = []
    yield block
