"""Float layers that multiply by weights: convolutions, dense layers, LSTM and GRU.

A tile of results stays in registers while the weights pass in the order in which they are stored.
Every sum runs over rows, columns and channels, and gets its bias last, as in TFLite's reference
kernels: a dynamic-range layer behind it rounds by the last bit.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from math import inf, prod

import numpy as np

from tinymlaas.compiler.c_code import Constant, KernelCode, Snippet
from tinymlaas.compiler.c_templates import body, shared
from tinymlaas.compiler.float_layers import (
    ConvF32Layer,
    DepthwiseF32Layer,
    RecurrentF32Layer,
)
from tinymlaas.compiler.graph import Array
from tinymlaas.contract.device import CapabilityClass, Core, Fpu

_LIBRARY = ("nn_f32.h",)
# Of an indirect product: shallower pixels are faster to copy, and its pointers lie on the stack.
_LEAST_DEPTH, _MOST_POINTERS = 8, 9


@dataclass(frozen=True)
class Machine:
    """What decides about tiles. `vfp`: Arm's FPU, which loads many registers at once."""

    soft_float: bool
    vfp: bool
    dsp: bool
    tiled: bool
    flash: str  # what qualifies a pointer to weights

    @staticmethod
    def of(target: CapabilityClass, objective: str) -> Machine:
        """Return the machine of `target`; for the objective ``flash`` nothing is unrolled."""
        fpu, tiled = target.fpu is not Fpu.NONE, objective != "flash"
        host = target.core.hosted
        return Machine(
            not (fpu or host),
            fpu and tiled and not host,
            target.dsp,
            tiled,
            "NN_FLASH " * (target.core is Core.AVR),
        )


@dataclass(frozen=True)
class _Product:
    """A function of ``product_f32.c.j2``, which layers share: its tile, and how a sum ends.

    `unroll` taps are one turn of its loop; `odd` taps are left after the last turn. An `indirect`
    product reads its windows where they lie, through a pointer to each of their pixels.
    """

    pixels: int
    channels: int
    unroll: int
    odd: int
    ending: str = ""
    residual: bool = False
    scaling: str = ""
    indirect: bool = False

    @property
    def name(self) -> str:
        tile = f"{self.pixels}x{self.channels}x{self.unroll}"
        words = [f"plus{self.odd}" * bool(self.odd), self.scaling, "add" * self.residual]
        return "_".join(
            filter(None, ("indirect" * self.indirect, "product", tile, *words, self.ending, "f32"))
        )


@dataclass(frozen=True)
class _Part:
    """`blocks` tiles of a `product` side by side, from output channel `first` on."""

    product: _Product
    first: int
    blocks: int


def _parts(whole: _Product, channels: int) -> list[_Part]:
    blocks, rest = divmod(channels, whole.channels)
    parts = [_Part(whole, 0, blocks), _Part(replace(whole, channels=rest), channels - rest, 1)]
    return [part for part in parts if part.blocks and part.product.channels]


def _tile(machine: Machine, pixels: int, taps: int, *, integer: bool = False) -> _Product:
    if not machine.tiled:
        return _Product(1, 1, 1, 0)
    if integer:
        return _Product(min(pixels, 2), 2, min(taps, 8), taps % min(taps, 8))
    if machine.soft_float:
        return _Product(1, 4, 1, 0)
    unroll = min(taps, 2)
    return _Product(*((4, 4) if pixels >= 4 else (1, 8)), unroll, taps % unroll)


def in_blocks(rows: Array, width: int) -> Array:
    """Return [channel, tap] in blocks of `width` channels, each tap by tap."""
    return np.concatenate([rows[at : at + width].T.ravel() for at in range(0, len(rows), width)])


def _snippets(parts: list[_Part], machine: Machine) -> tuple[Snippet, ...]:
    products = dict.fromkeys(part.product for part in parts)
    return tuple(shared("product_f32", p.name, p=p, machine=machine) for p in products)


def _constants(
    prefix: str, machine: Machine, weights: Array, bias: Array, scales: Array | None = None
) -> tuple[Constant, ...]:
    """Return the weights and the biases; with int8 weights each bias is followed by its scale."""
    bias, far = bias if scales is None else np.stack([bias, scales], axis=1), bool(machine.flash)
    return Constant(f"{prefix}_weights", weights, far), Constant(f"{prefix}_bias", bias, far)


def conv(layer: ConvF32Layer, prefix: str, machine: Machine) -> KernelCode:
    """Return a convolution: its windows are rows already, or pointed to, or copied to scratch."""
    channels, taps, integer = len(layer.weights), layer.weights[0].size, layer.scales is not None
    window = layer.weights.shape[1:3]
    points = window == layer.stride == (1, 1)
    direct = not any(layer.padding) and (points or window == layer.input_shape[1:3])
    images, pixels = layer.output_shape[0], prod(layer.output_shape[1:3])
    if direct and not integer:
        images, pixels = 1, images * pixels
    depth = layer.input_shape[3]
    indirect = not (direct or integer) and depth >= _LEAST_DEPTH and prod(window) <= _MOST_POINTERS
    tile = replace(
        _tile(machine, pixels, depth if indirect else taps, integer=integer),
        indirect=indirect,
        ending={(-inf, inf): "", (0.0, inf): "relu"}.get(layer.bounds, "clamp"),
        residual=layer.residual,
        scaling=("scaled_twice" if layer.in_turn else "scaled") if integer else "",
    )
    whole = pixels - pixels % tile.pixels
    runs = [(0, whole, _parts(tile, channels))]
    if whole < pixels:
        runs.append((whole, pixels, _parts(replace(tile, pixels=1), channels)))
    facts = {
        "integer": integer,
        "direct": direct,
        "indirect": indirect,
        "images": images,
        "taps": taps,
    }
    weights = in_blocks(layer.weights.reshape(channels, taps), tile.channels)
    zeros = Constant(f"{prefix}_zeros", np.zeros(depth, np.float32))
    return KernelCode(
        prefix,
        body("conv_f32", name=prefix, layer=layer, runs=runs, unrolled=machine.vfp, **facts),
        (
            *_constants(prefix, machine, weights, layer.bias, layer.scales),
            *[zeros] * (indirect and any(layer.padding)),
        ),
        scratch_bytes=0 if direct or indirect else tile.pixels * taps * (2 if integer else 4),
        snippets=_snippets([part for _, _, parts in runs for part in parts], machine),
        in_place=layer.residual,
        preserved=(0,),
        library=_LIBRARY,
    )


def depthwise(layer: DepthwiseF32Layer, prefix: str, machine: Machine) -> KernelCode:
    """Return a depthwise convolution that computes neighbouring channels together."""
    channels, integer = layer.output_shape[3], layer.scales is not None
    together = machine.tiled and channels == layer.input_shape[3]
    most = 1 if not together else 4 if integer or machine.soft_float else 8
    width = next(n for n in range(most, 0, -1) if channels % n == 0)
    facts = {"integer": integer, "width": width, "vfp": machine.vfp and not integer}
    weights = in_blocks(layer.weights.reshape(-1, channels).T, width)
    source = body("depthwise_f32", name=prefix, layer=layer, flash=machine.flash, **facts)
    constants = _constants(prefix, machine, weights, layer.bias, layer.scales)
    return KernelCode(prefix, source, constants, library=_LIBRARY)


def recurrent(layer: RecurrentF32Layer, prefix: str, machine: Machine) -> KernelCode:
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
        tile = replace(_tile(machine, 1, weights.shape[1]), residual=name == "gates")
        parts[name] = _parts(tile, len(weights))
        packed = in_blocks(weights, tile.channels)
        constants += _constants(f"{prefix}_{name}", machine, packed, bias)
    return KernelCode(
        prefix,
        body("recurrent_f32", name=prefix, layer=layer, size=size, parts=parts),
        tuple(constants),
        scratch_bytes=4 * 4 * size,
        snippets=_snippets([part for each in parts.values() for part in each], machine),
        library=_LIBRARY,
    )
