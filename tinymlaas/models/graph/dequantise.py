"""Converts the quantised tensors of a graph to float32."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from tinymlaas.contract.errors import UnsupportedModel, UsageError
from tinymlaas.models.graph import ABSENT, FLOAT, Affine, Graph, Operator, Origin, Tensor
from tinymlaas.models.graph.loops import LOOP
from tinymlaas.models.graph.while_loops import whiles_to_loops


def to_float(graph: Graph, *, activations: bool = False) -> tuple[Graph, int]:
    """Return a copy of `graph` with float weights, and the number of constants dequantised.

    This turns a hybrid (dynamic-range quantised) model into an ordinary float model. A hybrid model
    has int8 weights in float operators, whose kernels quantise their inputs in every inference.

    With `activations`, quantised activations become floats too, and the returned count is 0. All
    tensors then keep their `affine`, with uint8 zero points shifted to their int8 equivalents.

    A WHILE with a fixed number of iterations becomes a LOOP. Omitted optional inputs, and operators
    that no output depends on, are removed.

    Raises:
        UnsupportedModel: the graph has state, branches, a loop that cannot become a LOOP, or an
            unsupported element type.
        UsageError: the graph has quantised activations, and `activations` is not set.
    """
    # Maps each tensor of `graph` to its copy in the result.
    reals: dict[Tensor, Tensor] = {}

    def real(tensors: list[Tensor], location: Origin | str) -> list[Tensor]:
        present = [x for x in tensors if x is not ABSENT]
        for x in present:
            if (x.element_type is None and x.dtype.kind != "c") or x.variable:
                raise _cannot_quantise_error(location)
            if x not in reals:
                reals[x] = _dequantise_tensor(x, activations=activations)
        return [reals[x] for x in present]

    def converted(part: Graph) -> Graph:
        result = Graph(real(part.inputs, "an input"))
        for operator in part.operators:
            if (operator.subgraphs and operator.name != LOOP) or not operator.outputs:
                raise _cannot_quantise_error(operator.origin)
            options = dict(operator.options)
            options.pop("asymmetric_quantize_inputs", None)  # only hybrid kernels use it
            inputs = real(operator.inputs, operator.origin)
            outputs = real(operator.outputs, operator.origin)
            bodies = tuple(map(converted, operator.subgraphs))
            result.append(
                Operator(operator.name, inputs, outputs, options, operator.origin, bodies)
            )
        return result.subgraph(real(part.outputs, "an output"))

    result = converted(whiles_to_loops(graph))
    return result, 0 if activations else sum(x.affine is not None for x in reals)


def list_dynamic_range_operators(graph: Graph) -> list[Operator]:
    """Return the operators of which only the weights are quantised."""
    return [
        operator
        for operator in graph.operators
        if any(x.affine for x in operator.inputs[1:])
        and not any(x.affine for x in (*operator.inputs[:1], *operator.outputs))
    ]


def _dequantise_tensor(x: Tensor, *, activations: bool) -> Tensor:
    """Return a copy of `x`, as float32 if it is quantised. An empty tensor becomes a constant."""
    data = np.zeros(x.shape, x.dtype) if x.data is None and 0 in x.shape else x.data
    if x.affine is None:
        return replace(x, data=data)
    if data is None and not activations:
        raise UsageError(
            f"the tensor {x.name!a} is already quantised; give the float model it was made from"
        )
    signed = x.affine.zero_points - (128 if x.dtype == np.uint8 else 0)
    affine = Affine(x.affine.scales, signed, x.affine.axis) if activations else None
    return replace(
        x, dtype=FLOAT, data=None if data is None else x.affine.dequantise(data), affine=affine
    )


def _cannot_quantise_error(location: Origin | str) -> UnsupportedModel:
    return UnsupportedModel(
        f"{location}, cannot be quantised: branches, state, text and loops of no fixed length have "
        "no integer form. Quantise the ONNX or Keras model that it was made from"
    )
