"""Runs the graphs that a search for mixed precision tries, all on the same samples.

A graph's *body* ends with its last layer that has weights, and its *tail* is the rest. Most trials
of a detector differ only in the tail, which decodes the boxes. The body's results are then reused.
"""

from __future__ import annotations

from tinymlaas.contract.digest import sha256
from tinymlaas.contract.tensors import DType, Quantization, TensorSpec
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import ABSENT, Graph, Operator, Tensor, float_run
from tinymlaas.models.graph.operators import WEIGHTED
from tinymlaas.models.graph.to_tflite import write
from tinymlaas.models.quantising import quantised, to_real_values
from tinymlaas.prepare.quantise.deviation import Outputs, Play, with_real_values
from tinymlaas.prepare.quantise.evaluator import Evaluator

_MIN_TAIL_OPERATORS = 4  # a shorter tail has too few trials of its own
_MAX_KEPT_BYTES = 128 << 20  # of the body's results for all samples


class TrialRunner:
    """Runs graphs of any number types in LiteRT, whose kernels are much faster than TFLM's."""

    def __init__(self, evaluator: Evaluator) -> None:
        """Prepare to run graphs on the samples of `evaluator`."""
        self._evaluator = evaluator
        self._body_digest = ""
        self._body_results: list[list[Array]] = []

    def run(self, graph: Graph) -> Outputs:
        """Return the real-valued outputs of `graph`.

        Raises:
            UnsupportedModel: LiteRT cannot run it.
        """
        samples = self._evaluator.samples
        parts = _split_off_tail(graph, len(samples)) if self._evaluator.playback is None else None
        if parts is None:
            return run_on_real_values(graph, self._evaluator.play)
        body, tail = parts
        inputs = [_describe_tensor(x) for x in graph.inputs]
        outputs = [_describe_tensor(x) for x in graph.outputs]
        if (digest := sha256(write(body))) != self._body_digest:
            typed_samples = (list(map(quantised, sample, inputs)) for sample in samples)
            self._body_results = list(float_run.run_samples(body, typed_samples))
            self._body_digest = digest
        answers = float_run.run_samples(tail, self._body_results)
        return [list(map(to_real_values, answer, outputs)) for answer in answers]


def run_on_real_values(graph: Graph, play: Play) -> Outputs:
    """Have `play` run a whole graph of any number types in LiteRT, on and to real numbers."""
    inputs, outputs = (list(map(_describe_tensor, ends)) for ends in (graph.inputs, graph.outputs))
    with float_run.open_graph(graph) as run:
        return play(with_real_values(run, inputs, outputs))


def has_weights(operator: Operator) -> bool:
    """Return whether `operator` multiplies its input by constant weights."""
    return operator.name in WEIGHTED and operator.inputs[1].data is not None


def _split_off_tail(graph: Graph, sample_count: int) -> tuple[Graph, Graph] | None:
    """Return the body and the tail of `graph`; None if it cannot be run in these two parts."""
    weighted = [index for index, operator in enumerate(graph.operators) if has_weights(operator)]
    body_length = max(weighted, default=-1) + 1
    body, tail = graph.operators[:body_length], graph.operators[body_length:]
    if not body or len(tail) < _MIN_TAIL_OPERATORS:
        return None
    if any(x.variable or x.opaque for x in graph.tensors()):  # they hold state
        return None
    from_body = {x for operator in body for x in operator.outputs}
    from_tail = {x for operator in tail for x in operator.outputs}
    operands = dict.fromkeys(x for operator in tail for x in operator.inputs if x is not ABSENT)
    handed_over = [x for x in operands if x.data is None and x not in from_tail]
    if not from_body.issuperset(handed_over) or not from_tail.issuperset(graph.outputs):
        return None
    if sample_count * sum(x.nbytes for x in handed_over) > _MAX_KEPT_BYTES:
        return None
    return Graph.of(graph.inputs, body, handed_over), Graph.of(handed_over, tail, graph.outputs)


def _describe_tensor(x: Tensor) -> TensorSpec:
    quantization = x.affine and Quantization(
        scale=float(x.affine.scale), zero_point=x.affine.zero_point
    )
    return TensorSpec(name="x", shape=x.shape, dtype=DType(x.dtype.name), quantization=quantization)
