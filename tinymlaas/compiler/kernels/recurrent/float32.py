"""LSTM and GRU of floats."""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.compiler.kernels.common.code import Constant, KernelCode
from tinymlaas.compiler.kernels.common.pack import in_blocks
from tinymlaas.compiler.kernels.common.templates import body
from tinymlaas.compiler.kernels.product.float32 import (
    LIBRARY,
    Machine,
    constants_of,
    parts_of,
    snippets_of,
    tile_of,
)
from tinymlaas.compiler.layers.float32 import RecurrentF32Layer


def recurrent_f32(layer: RecurrentF32Layer, prefix: str, machine: Machine) -> KernelCode:
    """Return an LSTM or GRU as a loop over time. Scratch holds the sums of the gates."""
    size = layer.weights[1].shape[1]
    gates = 4 * size if layer.kind == "lstm" else 2 * size
    matrices = {
        "input": (layer.weights[0], layer.biases[0]),
        "gates": (layer.weights[1][:gates], layer.biases[1][:gates]),
    }
    if layer.kind == "gru":
        matrices["hidden"] = (layer.weights[1][gates:], layer.biases[1][gates:])
    constants, parts = list[Constant](), {}
    for name, (weights, bias) in matrices.items():
        tile = replace(tile_of(machine, 1, weights.shape[1]), residual=name == "gates")
        parts[name] = parts_of(tile, len(weights))
        packed = in_blocks(weights, tile.channels)
        constants += constants_of(f"{prefix}_{name}", machine, packed, bias)
    return KernelCode(
        prefix,
        body("recurrent/recurrent_f32", name=prefix, layer=layer, size=size, parts=parts),
        tuple(constants),
        scratch_bytes=4 * 4 * size,
        snippets=snippets_of([part for each in parts.values() for part in each], machine),
        library=(*LIBRARY, "nn_functions_f32.h"),
    )
