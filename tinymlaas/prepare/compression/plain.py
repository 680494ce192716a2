"""Prepares a float model for plain int8: equalises its channels and corrects its biases.

Neither helps every model. So both are tried on a few samples, and judged on a few others.

To equalise is to rescale channels to similar sizes. A "value" is the number of a tensor, and a
"head" is a tensor at which errors are measured. `want` holds the float model's results there.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from itertools import chain

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.results.quantisation import Activations
from tinymlaas.models.arrays import Array
from tinymlaas.models.graph import FLOAT, Graph, Tensor, float_run
from tinymlaas.models.graph.float_run import Ranges
from tinymlaas.prepare.compression import running, weighted
from tinymlaas.prepare.compression.equalising import equalise
from tinymlaas.prepare.compression.network import Inputs, Network, from_graph, to_graph
from tinymlaas.prepare.quantise.float_parts import find_float_end
from tinymlaas.prepare.quantise.integer_model import Samples
from tinymlaas.prepare.quantise.scales import quantise_graph

# Bounds on the number of samples to fit with. As many other samples judge the result.
_MIN_FIT_SAMPLES = 16
_MAX_SAMPLES = 64
# The compute budget that decides the number within these bounds; see `running.sample_budget`.
_WORK = 1.5e9
# A model is left as it is if its RMS error is at most this share of each output's standard
# deviation.
_NEGLIGIBLE_ERROR = 0.02
# A change must cut the mean square error to this share (by 1 dB), averaged over the outputs.
_MAX_MEAN_ERROR_RATIO = 0.8
# No single output's error may grow by a larger factor.
_MAX_OUTPUT_ERROR_RATIO = 1.05
# The mean gain must be this many standard errors above zero.
_MIN_STANDARD_ERRORS = 2.0


def improve_for_int8(graph: Graph, ranges: Ranges, samples: Samples) -> tuple[Graph, Ranges] | None:
    """Return an equalised, bias-corrected float graph that quantises to int8 more accurately.

    Returns None if there is no clear gain. Both `ranges` and the returned ranges are the activation
    ranges on `samples`.
    """
    end = find_float_end(graph, Activations.INT8)
    if not end:
        return _improve_body(graph, ranges, samples)
    # The end stays in float, so the errors are measured at what it reads.
    tail = [operator for operator in graph.operators if operator in end]
    needed = dict.fromkeys((*(x for operator in tail for x in operator.inputs), *graph.outputs))
    body = graph.subgraph([x for x in needed if x in graph.writers and graph.writers[x] not in end])
    if (improved := _improve_body(body, ranges, samples)) is None:
        return None
    new_body, new_ranges = improved
    old_ends, new_ends = ((*part.inputs, *part.outputs) for part in (body, new_body))
    joined_graph = Graph.of(graph.inputs, [*new_body.operators, *tail], graph.outputs)
    return joined_graph.with_tensors(dict(zip(old_ends, new_ends, strict=True))), new_ranges


def _improve_body(graph: Graph, ranges: Ranges, samples: Samples) -> tuple[Graph, Ranges] | None:
    """Do what `improve_for_int8` does, for a graph without a float end."""
    # Transposed and grouped layers, and those that share weights, are left as they are.
    network = from_graph(graph, usual_only=True)
    # Logits show an error on every sample, and probabilities only near a tie.
    values = dict.fromkeys(head.value for head in network.heads)
    heads = [
        head_value
        for head_value in values
        if head_value in network.weight_dependent and network.dtypes[head_value] == FLOAT
    ]
    count = min(
        running.sample_budget(network, _WORK, _MIN_FIT_SAMPLES, _MAX_SAMPLES), len(samples) // 2
    )
    if count < _MIN_FIT_SAMPLES or not heads:
        return None
    order = np.random.default_rng(0).permutation(len(samples))[: 2 * count]
    fitting, held_out_samples = ([samples[index] for index in part] for part in np.split(order, 2))
    # Values are numbered in the order of the graph's operators, so sorting pairs each node with its
    # operator. That gives the graph's tensor for each value.
    nodes = sorted((*network.nodes, *network.tail), key=lambda node: node.output)
    output_pairs = (
        zip(a.outputs, b.outputs, strict=True) for a, b in zip(nodes, graph.operators, strict=True)
    )
    tensor_by_value = dict(chain.from_iterable(output_pairs))
    old_graph = graph.subgraph([tensor_by_value[head_value] for head_value in heads])
    try:
        float_outputs = _stack_samples(float_run.run_samples(old_graph, held_out_samples))
        errors_before = _errors(old_graph, ranges, held_out_samples, float_outputs)
        if (
            errors_before.mean(axis=1) <= [_NEGLIGIBLE_ERROR**2 * x.var() for x in float_outputs]
        ).all():
            return None
        with np.errstate(all="raise", under="ignore"):
            inputs = _stack_samples(fitting)
            improved_graph, tensors = to_graph(_correct_biases(equalise(network, inputs), inputs))
        new_graph = improved_graph.subgraph([tensors[head_value] for head_value in heads])
        # A channel that was enlarged may be cut off on new samples, or widen its tensor's range.
        errors_with_fitted_ranges = (
            _errors(
                x, _calibrate_ranges(x, fitting, float_outputs), held_out_samples, float_outputs
            )
            for x in (old_graph, new_graph)
        )
        if not _is_better(*errors_with_fitted_ranges):
            return None
        # The gain must also hold with the final ranges, which come from all samples.
        ranges = float_run.find_ranges(improved_graph, samples)
        return (
            (improved_graph, ranges)
            if _is_better(
                errors_before, _errors(new_graph, ranges, held_out_samples, float_outputs)
            )
            else None
        )
    except (UnsupportedModel, FloatingPointError):
        return None


def _stack_samples(samples: Iterable[Sequence[Array]]) -> list[Array]:
    return [np.stack(tensor_samples) for tensor_samples in zip(*samples, strict=True)]


def _correct_biases(network: Network, inputs: Inputs) -> Network:
    """Correct each layer's bias for the mean error that rounding its weights to int8 causes."""
    moments = running.channel_moments(network, inputs)
    nodes = []
    for node in network.trainable:
        largest = np.abs(weighted.weights_as_matrix(node)).max(axis=2).ravel()
        steps = weighted.broadcast_outputs(node, np.where(largest, largest, 1) / 127)
        rounding_errors = node.weight_array - np.rint(node.weight_array / steps) * steps
        mean = moments[node.inputs[0]].mean
        # Skip a layer whose rows of weights do not line up with its input's channels.
        if not node.weight_array.shape[-1] % len(mean):
            shift = weighted.sum_per_output(
                node, rounding_errors * weighted.broadcast_inputs(node, mean)
            )
            nodes.append(replace(node, bias=node.bias_array + shift))
    return network.replace_nodes(nodes)


def _calibrate_ranges(graph: Graph, fitting: Samples, want: list[Array]) -> Ranges:
    """Return the activation ranges on the samples `fitting`, with output ranges that
    cover `want`.
    """
    output_ranges = zip(graph.outputs, map(float_run.min_max, want), strict=True)
    return float_run.find_ranges(graph, fitting) | dict(output_ranges)


def _errors(graph: Graph, ranges: Ranges, samples: Samples, want: list[Array]) -> Array:
    """Return the mean square error of the graph in int8, for each output and held-out sample."""
    integers = quantise_graph(graph, ranges, Activations.INT8)
    integer_samples = (list(map(_quantise, integers.inputs, sample)) for sample in samples)
    real_outputs = map(
        _dequantise,
        integers.outputs,
        _stack_samples(float_run.run_samples(integers, integer_samples)),
    )
    squares = ((a - b) ** 2 for a, b in zip(real_outputs, want, strict=True))
    return np.array([square.reshape(len(samples), -1).mean(axis=1) for square in squares])


def _quantise(x: Tensor, real: Array) -> Array:
    if x.affine is None:
        return real
    return np.asarray(
        (np.rint(real / float(x.affine.scale)) + x.affine.zero_point).clip(-128, 127), np.int8
    )


def _dequantise(x: Tensor, integers: Array) -> Array:
    assert x.affine is not None  # noqa: S101 - for the type checker
    return (integers.astype(np.float64) - x.affine.zero_point) * float(x.affine.scale)


def _is_better(before: Array, after: Array) -> bool:
    """Return whether the errors `after` are clearly lower; both arrays are (outputs, samples)."""
    unit = np.maximum(before.mean(axis=1, keepdims=True), np.finfo(float).tiny)
    ratios = (after / unit).mean(axis=1)
    gains = ((before - after) / unit).mean(axis=0)
    significant = gains.mean() > _MIN_STANDARD_ERRORS * gains.std(ddof=1) / len(gains) ** 0.5
    return bool(
        significant
        and ratios.mean() <= _MAX_MEAN_ERROR_RATIO
        and ratios.max() <= _MAX_OUTPUT_ERROR_RATIO
    )
