"""Finds the quads of weights whose products AVX2 can add up in 16 bits, whatever the inputs are.

``vpmaddubsw`` multiplies unsigned bytes by signed ones, adds neighbouring products, and saturates
the sum to int16. Two quads are a *pair* if, in all channels of a block, two such sums together
cannot leave int16. One instruction then widens the sums of both.
"""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

from tinymlaas.compiler.packers.simd import QUAD_BLOCK
from tinymlaas.models.arrays import Array

_MAX_WEIGHT_SUM = 128  # of one sign; 255 times this fits int16
_GROUP_QUADS = 64  # a pair lies within so many quads, so that weights are read almost in order
_MAX_QUADS = 0xFFFF  # an index has 16 bits
# The time of a quad in a pair, and of one that is left over, on a Zen 3; products of int16 take 1.
_PAIRED_TIME = 0.8
_SINGLE_TIME = 1.25
_MAX_TIME = 0.95  # a smaller gain does not pay for the lists


def list_quad_pairs(weights: Array, channels: int) -> NDArray[np.int32] | None:
    """Return the order in which to multiply the quads of `weights`; None if bytes gain too little.

    The weights are those of `pack_quads`. For each block, the result has the number of paired
    quads, their indices pair by pair, and the indices of the other quads. These are little-endian
    uint16, two in a word.
    """
    blocks = -(-channels // QUAD_BLOCK)
    lanes = weights.reshape(blocks, -1, 2 * QUAD_BLOCK, 2)
    quads = lanes.shape[1]
    if quads > _MAX_QUADS:
        return None
    leaders = _match_quads(lanes)
    paired = (leaders < quads).sum(axis=1)
    paired_share = paired.mean() / quads
    time = paired_share * _PAIRED_TIME + (1 - paired_share) * _SINGLE_TIME
    # Products of int16 compute half a block at a time, so they leave out an empty half.
    if time * 2 * blocks > _MAX_TIME * -(-2 * channels // QUAD_BLOCK):
        return None
    order = np.column_stack([paired, np.argsort(leaders, axis=1, kind="stable")]).ravel()
    return np.pad(order, (0, order.size % 2)).astype("<u2").view("<i4").astype(np.int32)


def _match_quads(lanes: Array) -> NDArray[np.int64]:
    """Pair each quad with the first free one that suits it, in all groups of quads at once.

    `lanes` has the weights as [block, quad, lane of int16, 2]. The result has for each block and
    quad the first quad of its pair, or the number of quads if it has no partner.
    """
    blocks, quads = lanes.shape[:2]
    size = min(quads, _GROUP_QUADS)
    first, second = lanes[..., 0].astype(np.int16), lanes[..., 1].astype(np.int16)
    positive = first.clip(min=0) + second.clip(min=0)
    sums = np.concatenate([positive, positive - first - second], axis=2)
    # The quads that fill up the last group suit no partner.
    sums = np.pad(sums, ((0, 0), (0, -quads % size), (0, 0)), constant_values=_MAX_WEIGHT_SUM + 1)
    sums = sums.reshape(-1, size, sums.shape[2])
    starts = np.arange(len(sums)) % (len(sums) // blocks) * size
    leaders = np.full((len(sums), size), quads, np.int64)
    for quad in range(size - 1):
        groups = np.flatnonzero(leaders[:, quad] == quads)
        room = _MAX_WEIGHT_SUM - sums[groups, quad : quad + 1]
        suits = (sums[groups, quad + 1 :] <= room).all(axis=2)
        suits &= leaders[groups, quad + 1 :] == quads
        has_partner = suits.any(axis=1)
        groups = groups[has_partner]
        partners = quad + 1 + suits[has_partner].argmax(axis=1)
        leaders[groups, quad] = leaders[groups, partners] = starts[groups] + quad
    return leaders.reshape(blocks, -1)[:, :quads]
