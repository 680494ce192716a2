"""Chooses the layers that stay in float, because int8 alone would already lose too much.

The usual case is a model's own scaler: raw features of very different sizes cannot share one int8
scale. The other layers are then compressed as in any model. A network's "stem" is its nodes before
the first weights. A node is identified by the number of its output tensor.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from functools import partial

import numpy as np

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.models.evaluation import Criteria
from tinymlaas.contract.module.compression import USUAL_LOSS, Loss
from tinymlaas.data.evaluate.evaluation import stack_outputs
from tinymlaas.data.evaluate.meanings import Context
from tinymlaas.models.graph import float_run
from tinymlaas.models.graph.operators import traits
from tinymlaas.prepare.compression import judging, running
from tinymlaas.prepare.compression.network import Inputs, Network, to_graph
from tinymlaas.prepare.compression.request import CompressionRequest
from tinymlaas.prepare.compression.source import list_samples
from tinymlaas.prepare.compression.task import CompressionTask
from tinymlaas.prepare.compression.writing import ModelWriter, Ranges
from tinymlaas.prepare.quantise import mixed_precision
from tinymlaas.prepare.quantise.deviation import run_each
from tinymlaas.prepare.quantise.evaluator import Evaluator
from tinymlaas.prepare.quantise.trial_runs import run_on_real_values

# The budget for the samples on which the layers are chosen; see `running.sample_budget`.
_WORK = 1e9
_MIN_SAMPLES = 32
_MAX_SAMPLES = 512
# Plain int8 may use up this share of the allowed loss. Compressing needs the rest.
_MAX_INT8_LOSS_SHARE = 0.5
# So many samples may change their class by chance, because they are near a tie.
_NEAR_TIE_SAMPLES = 3
_MAX_LISTED_LAYERS = 4


def choose_float_layers(
    network: Network,
    request: CompressionRequest,
    task: CompressionTask,
    writer: ModelWriter,
    ranges: Ranges,
) -> frozenset[int]:
    """Return the nodes of `network` that must stay in float; none if int8 does well enough.

    They are chosen on the fitting samples, by how far int8 moves the network's own answers. A model
    that was quantised already keeps its types, and so does one with state.
    """
    criteria = request.criteria
    max_loss = request.goal.max_loss
    # An output without a meaning is state.
    if not task.is_float or len(task.meanings) != len(network.outputs):
        return frozenset()
    if max_loss is None and criteria.accept_loss:
        return frozenset()
    count = running.sample_budget(network, _WORK, _MIN_SAMPLES, _MAX_SAMPLES)
    inputs = running.take_rows(task.fitting, slice(count))
    samples = list_samples(inputs, range(len(inputs[0])))
    graph, tensors = to_graph(network)
    test_set = _to_test_set(task, inputs, stack_outputs([*float_run.run_samples(graph, samples)]))

    def measure(floats: frozenset[int]) -> Loss:
        mixed = writer.build_graph(replace(network, floats=floats), ranges)
        outputs = run_on_real_values(mixed, partial(run_each, samples))
        return judging.measure_loss(test_set, outputs)

    try:
        float_stem, loss = frozenset[int](), measure(frozenset())
    except UnsupportedModel:  # LiteRT cannot run it; measuring the variants says more
        return frozenset()
    # First try the nodes before the first weights in float, and keep that if it halves the loss.
    tolerated_loss = _MAX_INT8_LOSS_SHARE * (USUAL_LOSS if max_loss is None else max_loss)
    if loss.value > max(tolerated_loss, _NEAR_TIE_SAMPLES / len(samples)) and (
        stem := _find_stem(network)
    ):
        with_stem = measure(stem)
        if with_stem.value < loss.value / 2:
            float_stem = stem
            loss = with_stem
    # Without a limit, this applies the default thresholds to each class and output.
    damaged = judging.check_losses(loss, None).broken
    if not damaged or judging.is_acceptable(loss, max_loss, Criteria()):
        return float_stem
    # That was not enough, so search all layers.
    evaluator = Evaluator(
        samples, slice(None), test_set.expected, test_set.context, test_set.meanings, Criteria()
    )
    spans = {tensors[value]: span for value, span in ranges.items()}
    results = mixed_precision.find_float_results(graph, spans, evaluator)
    float_nodes = frozenset(value for value, x in enumerate(tensors) if x in results)
    # With all weights in float nothing would be left to round.
    return (
        float_stem if all(node.output in float_nodes for node in network.trainable) else float_nodes
    )


def _to_test_set(task: CompressionTask, inputs: Inputs, expected: Inputs) -> judging.HeldOutSet:
    """Return unlabelled `inputs`, to be judged as the task's held-out samples are."""
    held_out_context = task.checking.context
    signal = None if held_out_context.signal is None else inputs[0]
    context = Context(
        held_out_context.outputs,
        held_out_context.stated,
        classes=held_out_context.classes,
        signal=signal,
    )
    indices = np.arange(len(inputs[0]))
    return replace(task.checking, indices=indices, expected=list(expected), context=context)


def _find_stem(network: Network) -> frozenset[int]:
    """Return the nodes before the first weights, if any of them computes."""
    stem = [node for node in network.nodes if node.output not in network.weight_dependent]
    computes = any(not traits(node.name).moves for node in stem)
    return frozenset(node.output for node in stem if computes)


def describe_float_layers(network: Network) -> Iterator[str]:
    """Yield a note that names the layers in float, if there are any."""
    nodes = (*network.nodes, *network.tail)
    float_nodes = [n for n in nodes if n.output in network.floats and not traits(n.name).moves]
    if names := list(dict.fromkeys(str(node.origin) or node.name for node in float_nodes)):
        remainder_text = (
            f"; and {len(names) - _MAX_LISTED_LAYERS:,} more" if names[_MAX_LISTED_LAYERS:] else ""
        )
        yield Code.COMPRESSED_AROUND_FLOATS(
            layers="; ".join(names[:_MAX_LISTED_LAYERS]) + remainder_text
        )
