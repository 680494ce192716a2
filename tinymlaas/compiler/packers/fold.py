"""Folds an int8 layer's input zero point into its bias at compile time.

TFLite's accumulator is Σ w × (x − zx) + b. Here it is Σ w × x + b', with b' = b − zx × Σ w. So the
value of a padded input is zx.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

import numpy as np
from numpy.typing import NDArray

from tinymlaas.compiler.layers import Requantisation
from tinymlaas.compiler.layers.constant_evaluation import requantise

Int32 = NDArray[np.int32]
_HALF = 1 << 30  # a multiplier of one half


@dataclass(frozen=True, eq=False)
class FoldedLayer:
    """An int8 layer's weights and requantisation, with the input's zero point in the bias.

    Attributes:
        weights: The weights, as [channel, tap].
        bias: Each channel's bias, less the input's zero point times the sum of its weights.
        multipliers: Each channel's multiplier.
        right: Each channel's shift to the right, in bits (TFLite's shift negated).
        narrow: Whether every channel has 0 < right < 32, and twice its accumulator fits 32 bits.
            Then the accumulator can be doubled before the high multiply instead of after it.
        input_zero: The input's zero point.
        output_zero: The output's zero point.
        low: The smallest quantised result.
        high: The largest quantised result.
    """

    weights: NDArray[np.int8]
    bias: Int32
    multipliers: Int32
    right: Int32
    narrow: bool
    input_zero: int
    output_zero: int
    low: int
    high: int

    @property
    def saturates(self) -> bool:
        """True if the activation bounds are those of int8 itself."""
        return (self.low, self.high) == (-128, 127)

    @property
    def signed(self) -> bool:
        """True if the activation lets results below the zero point pass."""
        return self.low < self.output_zero

    @property
    def spread(self) -> NDArray[np.int64]:
        """How far each channel's accumulator can lie from its bias."""
        magnitudes = np.abs(self.weights, dtype=np.int16)
        return np.asarray(128 * magnitudes.sum(axis=1, dtype=np.int64))

    @property
    def is_monotonic(self) -> NDArray[np.bool_]:
        """For each channel, whether no accumulator wraps, not even when it is shifted left."""
        max_abs_sum = np.abs(self.bias.astype(np.int64)) + self.spread
        return max_abs_sum < (1 << 31) >> (-self.right.astype(np.int64)).clip(0)

    @property
    def has_large_scale(self) -> bool:
        """True if a channel's scale is 0.5 or more, so that its sum is not shifted to the right."""
        return bool((self.right < 1).any())

    @property
    def uniform(self) -> bool:
        """True if all channels have the same multiplier and shift."""
        return len(set(self.multipliers)) == len(set(self.right)) == 1

    @property
    def packable(self) -> bool:
        """True if `packed_params` can hold the biases (24 bits)."""
        return self.narrow and bool(np.all(np.abs(self.bias.astype(np.int64)) < 1 << 23))

    @property
    def zero(self) -> int:
        """The output zero point as scalar kernels take it: 2z + 1 in a narrow layer;
        see `requant`.
        """
        return 2 * self.output_zero + 1 if self.narrow else self.output_zero

    def requantise(self, sums: NDArray[np.int64]) -> NDArray[np.int64]:
        """Return the int8 results of accumulators `sums`, whose last dimension is the channel."""
        quant = Requantisation(
            input_zero_point=0,
            output_zero_point=self.output_zero,
            multipliers=self.multipliers,
            shifts=-self.right,
            activation_min=self.low,
            activation_max=self.high,
        )
        return requantise(sums, quant)

    def for_unsigned_input(self) -> FoldedLayer:
        """Return the layer with its bias adjusted for unsigned inputs, stored as x + 128."""
        bias = self.bias - 128 * self.weights.sum(axis=1, dtype=np.int64)
        return replace(self, bias=bias.astype(np.int32))

    def packed_params(self) -> Int32:
        """Return two words for each channel: bias × 256 + right shift − 1, and the multiplier."""
        return np.stack([self.bias * 256 + self.right - 1, self.multipliers], axis=1)

    def params(self) -> Int32:
        """Return the bias, multiplier and shift of each output channel, as a [channel, 3] array.

        The shift is the right shift minus one in a narrow layer, and TFLite's shift otherwise.
        """
        shift = (self.right - 1 if self.narrow else -self.right).astype(np.int32)
        return np.stack([self.bias, self.multipliers, shift], axis=1)


def fold_bias(weights: NDArray[np.int8], bias: Int32, quant: Requantisation) -> FoldedLayer:
    """Fold the input zero point into the bias of an int8 layer with `weights` [channel, tap]."""
    exact = bias - quant.input_zero_point * weights.sum(axis=1, dtype=np.int64)
    folded = exact.astype(np.int32).astype(np.int64)  # wraps, as on the device
    is_constant = ~weights.any(axis=1) | (quant.multipliers == 0)
    constant_result = requantise(folded, quant)
    # A channel that does not depend on its input gets numbers with which the layer can be narrow.
    live_weights = weights.astype(np.int8)
    live_weights[is_constant] = 0
    # The multiplier and the shift below each halve the bias, hence the factor of four.
    folded = np.where(is_constant, (constant_result - quant.output_zero_point) * 4, folded)
    multipliers = np.where(is_constant, _HALF, quant.multipliers)
    shifts = np.where(is_constant, -1, quant.shifts)
    max_abs_sum = np.abs(folded) + 128 * np.abs(live_weights, dtype=np.int16).sum(
        axis=1, dtype=np.int64
    )
    narrow = bool(np.all(max_abs_sum < _HALF) and np.all(shifts < 0) and np.all(shifts > -32))
    return FoldedLayer(
        weights=live_weights,
        bias=folded.astype(np.int32),
        multipliers=multipliers.astype(np.int32),
        right=(-shifts).astype(np.int32),
        narrow=narrow,
        input_zero=quant.input_zero_point,
        output_zero=quant.output_zero_point,
        low=quant.activation_min,
        high=quant.activation_max,
    )
