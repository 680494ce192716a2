"""Prepares a float model for quantisation, and writes and runs the integer TFLite model.

`prepare_and_calibrate` simplifies the float graph, checks it, and measures its tensors' ranges.
The rounding itself is in `scales`.

Between those steps, `compression.plain` may improve the graph. With 32 samples or more, a model
that is off by over 2% of its outputs' standard deviation (before a softmax) is also tried with
equalised channels and corrected biases. That variant is kept if it is clearly better on held-out
samples.

An *origin* is the name that an operator of the quantised file had in the float model. Reports list
origins under keys such as ``CONV_2D 3``: the operator's type and its index.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel, one_line
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.contract.results.quantisation import Activations
from tinymlaas.models.arrays import Array
from tinymlaas.models.float_origin import MARK
from tinymlaas.models.graph import (
    Graph,
    float_run,
    substitutes,
    to_tflite,
)
from tinymlaas.models.graph.centring import centre_normalisations
from tinymlaas.models.graph.fusion import fold_across_transpose, fuse_operators
from tinymlaas.models.graph.loops import unroll_loops
from tinymlaas.models.graph.simplify import copy_aliased_outputs, fold_constants
from tinymlaas.models.graph.to_while import loops_to_whiles
from tinymlaas.models.reference import Reference, open_exact_reference, open_reference
from tinymlaas.prepare.quantise import deviation
from tinymlaas.prepare.quantise.float_parts import find_float_parts, reject_float_only_operators
from tinymlaas.prepare.quantise.source_model import FloatModel, pick_probe, reject_different_outputs

Samples = Sequence[Sequence[Array]]
# The origins are part of a report that is sent in messages, so their number and length are limited.
_MAX_ORIGINS = 160
_MAX_ORIGIN_CHARS = 60
_INT32 = 2
"""The code of int32 in the ``TensorType`` of TFLite's schema."""


def write_quantised_tflite(model: FloatModel, quantised: Graph) -> bytes:
    """Return the TFLite file of a `quantised` graph of `model`, with its inputs and outputs."""
    names = [spec.name for spec in (*model.boundary.inputs, *model.boundary.outputs)]
    # The description field records that we quantised the model, and carries metadata of the float
    # model, such as its class names.
    description = MARK + model.boundary.marks
    return to_tflite.write(quantised, names, description)


def name_onnx_nodes(model: bytes) -> dict[str, str]:
    """Return the origins of an ONNX file into which nodes without names were inserted.

    Such a node gets the name of the next node that has one.
    """
    from tinymlaas.models.onnx.graph import parse_onnx

    origins = {}
    name = ""
    for index, node in reversed(list(enumerate(parse_onnx(model).graph.node[:_MAX_ORIGINS]))):
        if name := node.name or name:
            origins[f"{node.op_type} {index}"] = one_line(name)[-_MAX_ORIGIN_CHARS:]
    return origins


def name_origins(graph: Graph, quantised: Graph) -> dict[str, str]:
    """Return the `QuantisationReport.origins` of the `quantised` form of the float `graph`."""
    # TFLite names no operators, and joins the names of fused results with semicolons.
    names = {
        operator.origin: operator.origin.name
        or (operator.origin.result or operator.outputs[0].name).partition(";")[0]
        for operator in graph.operators
        if operator.origin.label and operator.outputs
    }
    file_operators = loops_to_whiles(quantised).operators[:_MAX_ORIGINS]
    return {
        f"{operator.name} {index}": one_line(name)[-_MAX_ORIGIN_CHARS:]
        for index, operator in enumerate(file_operators)
        if (name := names.get(operator.origin))
    }


def prepare_and_calibrate(
    model: FloatModel,
    samples: Samples,
    activations: Activations,
    *,
    floats: bool = False,
    updatable: bool = True,
) -> tuple[Graph, float_run.Ranges]:
    """Rewrite a float model in operators that can be quantised, and calibrate its tensors' ranges.

    With `floats`, the operators of `substitutes.IN_FLOATS` stay whole and will be computed in
    floats. Otherwise they become ordinary operators, which compression can train through, and the
    parts that `find_float_parts` names are refused. For `updatable`, see `simplify`.

    Raises:
        UnsupportedModel: operators have no integer form, with a reason for each kind; or in
            TFLite's float operators the model computes other numbers.
    """
    if empty := [spec.name for spec in model.boundary.outputs if not spec.size]:
        raise UnsupportedModel(
            f"output {empty[0]!r} has no elements to quantise. Export the model without it"
        )
    graph = unroll_loops(simplify(model.graph(), activations, updatable=updatable))
    if not floats:
        graph = substitutes.substitute_operators(graph, substitutes.IN_FLOATS)
    if not graph.operators:
        raise UnsupportedModel(
            "the model has nothing to quantise: its outputs are its inputs. Compile it as it is"
        )
    float_parts = find_float_parts(graph, activations) if floats else {}
    reject_float_only_operators([x for x in graph.operators if x not in float_parts], activations)
    copy_aliased_outputs(graph)
    _narrow_argmax_outputs(graph)
    # One sample shows later whether the rewritten graph still computes what the model does.
    probe_sample = pick_probe(samples)
    runnable = graph
    (outputs,) = float_run.run_samples(graph, [probe_sample])
    # `simplify` writes a square root as x × RSQRT(x), which in floats is NaN at 0. That happens in
    # the spectrum of a silent audio frame. The ranges are then measured with real square roots.
    if floats and not all(np.isfinite(output).all() for output in outputs):
        runnable = substitutes.restore_square_roots(graph)
        (outputs,) = float_run.run_samples(runnable, [probe_sample])
    ranges = float_run.find_ranges(runnable, samples)
    _reject_negative_rsqrt(graph, ranges)
    spreads = [high - low for low, high in (ranges.get(x, (0, 0)) for x in graph.outputs)]
    reject_different_outputs(outputs, model.run(probe_sample), model.reference, spreads)
    return graph, ranges


def share_state_ranges(
    graph: Graph, ranges: float_run.Ranges, pairs: Sequence[tuple[int, int]]
) -> float_run.Ranges:
    """Give the input and the output of each state one range, so that no call rounds it twice."""
    # `pairs` are the positions of each state's input and output.
    shared = dict(ranges)
    for state_input, computed in pairs:
        state_pair = (graph.inputs[state_input], graph.outputs[computed])
        if all(x in ranges for x in state_pair):
            lows, highs = zip(*(ranges[x] for x in state_pair), strict=True)
            shared |= dict.fromkeys(state_pair, (min(lows), max(highs)))
    return shared


def simplify(graph: Graph, activations: Activations, *, updatable: bool = True) -> Graph:
    """Fold constants, fuse operators, and replace those that have no integer kernel.

    An `updatable` module gets new weights without new code, so a retrained model must give the same
    operators as in earlier releases of tinymlaas. Such a graph skips `fold_across_transpose`.
    """
    for operator in graph.operators:
        bodies = (simplify(body, activations, updatable=updatable) for body in operator.subgraphs)
        operator.subgraphs = tuple(bodies)
    graph = fold_constants(graph)
    if not updatable:
        graph = centre_normalisations(graph)
    graph = substitutes.substitute_operators(graph, substitutes.BEFORE_FUSION)
    if not updatable:
        graph = graph.apply_rule(fold_across_transpose)
    graph = substitutes.substitute_operators(fuse_operators(graph), substitutes.AFTER_FUSION)
    if activations is Activations.INT16X8:
        graph = substitutes.substitute_operators(graph, substitutes.FOR_INT16)
    return graph


def _reject_negative_rsqrt(graph: Graph, ranges: float_run.Ranges) -> None:
    for operator in graph.operators:
        if operator.name == "RSQRT" and ranges[operator.inputs[0]][0] < 0:
            raise UnsupportedModel(
                f"{operator.origin}, cannot be quantised: dividing by negative numbers, or taking "
                "their root, has no integer form. Compile the model as float"
            )


def _narrow_argmax_outputs(graph: Graph) -> None:
    """Change ARG_MAX and ARG_MIN model outputs to int32, the only type that TFLM's
    kernel writes.
    """
    readers = graph.count_readers()
    for x in graph.outputs:
        path = [x]
        while reshape := graph.find_producer(path[-1], "RESHAPE"):
            path.append(reshape.inputs[0])
        arg_operator = graph.find_producer(path[-1], "ARG_MAX", "ARG_MIN")
        if arg_operator and all(readers[member] == 1 for member in path):
            arg_operator.options = {"output_type": _INT32}
            for tensor in path:
                tensor.dtype = np.dtype(np.int32)


def run_integer_model(
    data: bytes, summary: ModelSummary, play: deviation.Play
) -> tuple[deviation.Outputs, str]:
    """Run a quantised model; return its dequantised outputs and the interpreter's name.

    `play` holds the samples: it is given a function that runs the model once, and calls it on each.

    Raises:
        UnsupportedModel: neither the exact reference nor LiteRT runs it.
    """
    with suppress(UnsupportedModel):
        return _play_in(open_exact_reference(data), summary, play)
    return _play_in(open_reference(data, ModelFormat.TFLITE), summary, play)


def _play_in(
    reference: Reference, summary: ModelSummary, play: deviation.Play
) -> tuple[deviation.Outputs, str]:
    run = deviation.with_real_values(reference.run, summary.inputs, summary.outputs)
    return play(run), reference.name
