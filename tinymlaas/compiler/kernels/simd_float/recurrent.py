"""Writes the vector kernels of float LSTM and GRU layers.

The inputs of all steps are multiplied by their weights first, in one product. Each gate is filled
up to whole vectors with units whose weights are zero.
"""

from __future__ import annotations

import numpy as np

from tinymlaas.compiler.kernels.common.code import Constant, KernelCode
from tinymlaas.compiler.kernels.common.context import (
    INT8_WEIGHTS,
    LEFT_OUT_BY_UPDATABLE,
    KernelContext,
)
from tinymlaas.compiler.kernels.common.pack import round_up
from tinymlaas.compiler.kernels.common.templates import render_body
from tinymlaas.compiler.kernels.common.vectors import simd_set_of
from tinymlaas.compiler.kernels.simd_float.functions import (
    Function,
    gains_from_wide,
    make_kernel,
    render_function,
)
from tinymlaas.compiler.kernels.simd_float.product import Product, choose_tile
from tinymlaas.compiler.layers.float32 import TINY, RecurrentF32Layer
from tinymlaas.compiler.packers.simd import pack_lanes
from tinymlaas.models.arrays import Array


def kernel(layer: RecurrentF32Layer, function: str, context: KernelContext) -> KernelCode | None:
    """Return the kernel; None for peepholes, clipped gates, and weights that are not plain."""
    if layer.peepholes is not None or layer.gate_clip > 0:
        return context.decline("it has peepholes, or clips its gates")
    if any(layer.int16_inputs):
        return context.decline(INT8_WEIGHTS)
    if context.updatable:
        return context.decline(LEFT_OUT_BY_UPDATABLE)
    if layer.takes_products:
        return None
    vectors = simd_set_of(context)
    gate_rows, units = layer.weights[1].shape
    gates = gate_rows // units
    width = round_up(units, vectors.lanes)
    constants: list[Constant] = []
    functions: dict[str, Function] = {}

    def add_product(role: str, matrix: int, own_gates: slice, rows: int) -> None:
        weights, bias = (
            _fill_gates(array[matrix], gates, width)[own_gates]
            for array in (layer.weights, layer.biases)
        )
        columns, depth = len(weights) * width, weights.shape[2]
        tile = choose_tile(vectors, rows, columns)
        product = Product(tile, ((rows, depth),), ((depth, 1),), columns, gates * width, True)
        functions[role] = product.with_wide_tile(vectors).render(vectors)
        for key, array in (("weights", weights), ("bias", bias)):
            packed = pack_lanes(array.reshape(columns, -1), tile.columns, 1)
            constants.append(Constant(f"{function}_{role}_{key}", packed))

    # Without `reset_after`, a GRU's last gate multiplies the state times the reset gate.
    resets_first = layer.kind == "gru" and not layer.reset_after
    add_product("input", 0, slice(None), layer.steps * layer.batch)
    add_product("state", 1, slice(gates - resets_first), layer.batch)
    if resets_first:
        add_product("reset_state", 1, slice(2, None), layer.batch)
    for role in ("reset", "cell") if resets_first else ("cell",):
        functions[role] = render_function(
            "simd_float/recurrent_cell.c.j2",
            layer.kind,
            vectors,
            wide=gains_from_wide(vectors, units),
            layer=layer,
            role=role,
            tiny=TINY if context.switches.flushes_states else 0,
            width=width,
        )
    body = render_body(
        "simd_float/recurrent.c.j2",
        name=function,
        layer=layer,
        width=width,
        functions={role: snippet.fastest for role, snippet in functions.items()},
    )
    floats = (layer.steps + 1) * layer.batch * gates * width + layer.batch * units
    return make_kernel(
        function, body, vectors, functions.values(), constants, scratch_floats=floats
    )


def _fill_gates(array: Array, gates: int, width: int) -> Array:
    """Return weights or biases as [gate, unit, input], with `width` units in each gate."""
    by_gate = array.reshape(gates, len(array) // gates, -1)
    return np.pad(by_gate, ((0, 0), (0, width - by_gate.shape[1]), (0, 0)))
