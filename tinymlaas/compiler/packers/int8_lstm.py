"""Packs an int8 LSTM for its specialised kernels, in the order in which they read.

The cell state has the scale 2^`cell_power`. A *factor* is a multiplier and a shift, which is
negative if it is to the right. ``pairs`` stores two weights in one int16, where a weight of −128
may need a *correction* at run time.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

import numpy as np

from tinymlaas.compiler.layers import Factor, LstmLayer
from tinymlaas.compiler.layers.trained import field_at
from tinymlaas.compiler.packers import weight_pairs
from tinymlaas.compiler.packers.layouts import Int8, interleave
from tinymlaas.compiler.packers.registry import packer
from tinymlaas.models.arrays import Array

Form = Literal["pairs", "vectors", "signed", "unsigned"]
GATES = 4
LANES = 4
VECTOR_BYTES = 16
NUMBERS = (
    *(
        "general",
        "update_bits",
        "update_half",
        "cell_low",
        "cell_high",
        "tanh_factor",
        "tanh_half",
        "tanh_shift",
    ),
    *("output_multiplier", "output_right", "output_offset"),
)
"""The names of the first elements of the array ``numbers``.

Three numbers for each gate's rescaling follow: first for the input, then for the hidden state.
These two are the LSTM's "sides".
"""
GENERAL_FORM = tuple(
    f"gates.{gate}.{name}"
    for names in (("bias", "recurrent_bias"), ("input_weights", "recurrent_weights"))
    for gate in range(GATES)
    for name in names
)
"""The arrays that ``weights`` holds in turn if the layer does not suit its kernel."""
_CELL_POWERS = range(-28, 2)  # for these an update is one shift of 2 to 31 bits
_SHIFTS = range(-22, 7)  # of a gate; with these 256 times its sum is rescaled in one step


@dataclass(frozen=True, eq=False)
class GateWeights:
    """The weights, biases and scales of an LSTM's gates, for its input or for its hidden state.

    Arrays are indexed [unit, gate, …].
    """

    weights: Int8
    bias: Array
    factors: tuple[Factor, ...]

    @property
    def taps(self) -> int:
        """The number of inputs."""
        return int(self.weights.shape[2])

    def has_spare_bits(self, spare: int | Array) -> bool:
        """Return whether every gate's accumulator always leaves `spare` bits of an int32 unused."""
        sizes = np.abs(self.weights.astype(np.int64)).sum(axis=2)
        return bool(np.all((np.abs(self.bias) + 128 * sizes) << spare < 1 << 31))


def sides_of(layer: LstmLayer) -> list[GateWeights]:
    """Return an LSTM's two `GateWeights`: those for the input, and those for the hidden state."""
    from_input = [(g.input_weights, g.bias, g.input_factor) for g in layer.gates]
    fed_back = [(g.recurrent_weights, g.recurrent_bias, g.recurrent_factor) for g in layer.gates]
    columns = [tuple(zip(*gates, strict=True)) for gates in (from_input, fed_back)]
    return [GateWeights(np.stack(w, 1), np.stack(b, 1).astype(np.int64), f) for w, b, f in columns]


def has_usual_scales(layer: LstmLayer) -> bool:
    """Return whether an LSTM's scales and sums are within the specialised kernels' exact range."""
    sides = sides_of(layer)
    shifts = np.array([[shift for _, shift in side.factors] for side in sides])
    is_in_range = layer.cell_power in _CELL_POWERS and layer.output_factor[1] < 0
    if not is_in_range or not all(shift in _SHIFTS for shift in shifts.ravel().tolist()):
        return False
    # A sum must leave room for its gate's left shift, and one more bit for being doubled.
    return all(map(GateWeights.has_spare_bits, sides, 1 + np.maximum(shifts, 0)))


def find_wrapped(side: GateWeights) -> Array:
    """Return a mask of the gates' −128 weights that overflow when two are packed into an int16."""
    return weight_pairs.find_wrapped_weights(side.weights.reshape(-1, side.taps))


def lay_out(sides: list[GateWeights], form: Form, corrected: list[bool]) -> dict[str, Array]:
    """Return an LSTM's weights and biases in the layout `form`.

    - ``pairs`` is for the dual MAC. `corrected` says which of the `sides` get corrections.
    - ``vectors`` interleaves four units, without padding the rows.
    - The other layouts put a unit's four gates side by side. ``unsigned`` adds 128 to each weight.
    """
    if form == "pairs":
        parts = [
            _lay_out_pairs(*side_and_flag) for side_and_flag in zip(sides, corrected, strict=True)
        ]
        return {"weights": np.concatenate(parts, axis=None)}
    if form == "vectors":
        rows = np.hstack([_by_lanes(side.weights) for side in sides])
        biases = np.hstack([_by_lanes(side.bias[:, :, None]) for side in sides])
        return {"weights": np.pad(rows.ravel(), (0, VECTOR_BYTES)), "bias": biases.astype(np.int32)}
    weights: Array = np.concatenate([side.weights.swapaxes(1, 2) for side in sides], axis=1)
    offset = 128 if form == "unsigned" else 0
    bias = np.hstack([s.bias - offset * s.weights.sum(axis=2, dtype=np.int64) for s in sides])
    stored = weights.view(np.uint8) ^ 0x80 if offset else weights
    return {"weights": stored, "bias": bias.astype(np.int32)}


def _lay_out_pairs(side: GateWeights, corrected: bool) -> Array:
    rows = side.weights.reshape(-1, side.taps)
    blocks = interleave(GATES, weight_pairs.pack_weight_pairs(rows, side.bias.ravel()))
    if not corrected:
        return blocks
    return weight_pairs.append_corrections(blocks, GATES, find_wrapped(side))


def _by_lanes(array: Array) -> Array:
    """Reorder [unit, gate, tap] into a row [gate, unit, tap] for each block of four units."""
    padded_units = np.pad(array, ((0, -len(array) % LANES), (0, 0), (0, 0)))
    lanes = padded_units.reshape(-1, LANES, *array.shape[1:]).swapaxes(1, 2)
    return lanes.reshape(len(lanes), -1)


@packer("lstm/1")
def pack_lstm(layer: LstmLayer, *, form: Form) -> dict[str, Array]:
    """Pack an LSTM in the layout `form`, or in `GENERAL_FORM` if its values do not suit that.

    The biases precede the weights. ``pairs`` needs no corrections, because only TFLite has this
    layer and its weights are never −128.
    """
    sides = sides_of(layer)
    arrays = lay_out(sides, form, [False, False])
    content = b"".join(arrays[key].tobytes() for key in sorted(arrays))
    size = len(content) + -len(content) % 4
    suits = has_usual_scales(layer)
    if form == "pairs":
        suits &= all(side.has_spare_bits(8) and not find_wrapped(side).any() for side in sides)
    numbers = np.zeros(len(NUMBERS) + 3 * 2 * GATES, np.int32)
    if suits:
        numbers[:] = _list_numbers(layer, sides, form)
    else:
        # The flag ``general``.
        numbers[0] = 1
        content = b"".join(field_at(layer, path).tobytes() for path in GENERAL_FORM)
    return {"numbers": numbers, "weights": np.frombuffer(content.ljust(size, b"\0"), "<u4")}


def _list_numbers(layer: LstmLayer, sides: list[GateWeights], form: Form) -> list[int]:
    """Return the scalars of an int8 LSTM's kernel: the `NUMBERS`, then each gate's rescaling.

    In the layout ``pairs``, the rescaling allows for accumulators that are 256 times as large.
    """
    # The bits by which the cell state is shifted left to the scale 2^−12 of tanh's input.
    excess = 12 + layer.cell_power
    bounds = (-layer.clip, layer.clip) if layer.clip > 0 else (-32768, 32767)
    # The numbers ``tanh_factor``, ``tanh_half`` and ``tanh_shift``. Below, ~shift is −shift − 1.
    tanh = (3 << excess, 0, 0) if excess >= 0 else (3, 1 << -excess - 1, -excess)
    # In the order of `NUMBERS`. The 0 is the flag ``general``, and the output's offset is 2z + 1
    # for its zero point z.
    numbers = [0, 30 + layer.cell_power, 1 + (1 << 29 + layer.cell_power), *bounds, *tanh]
    numbers += layer.output_factor[0], ~layer.output_factor[1], 2 * layer.output_zero_point + 1
    for multiplier, shift in (factor for side in sides for factor in side.factors):
        left, right = max(shift, 0), max(-shift, 0)
        if form == "pairs":
            # `packers.scale` explains these numbers. `away` is taken off negative sums, so that
            # halves round away from zero. It is stored in the second byte of the shift.
            offset = (1 << 6 - shift) + 64 * (shift < 0)
            away = 128 * (shift < 0)
            numbers += multiplier, offset, away << 8 | 7 - shift
        else:
            numbers += multiplier, *((left, ~right) if form == "vectors" else (left + 1, right))
    return numbers
