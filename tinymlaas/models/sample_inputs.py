"""Generates the inputs that a module is verified with, from the model's digest only."""

from __future__ import annotations

import hashlib
from math import prod

import numpy as np
from numpy.typing import NDArray

from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.models.arrays import Array

INDEX_LIMIT = 4
"""int32 and int64 inputs are mostly indices or counts, and small ones are nearly always valid."""

# (distribution, scale) for each sample in turn. Unit scales show errors best, since saturated
# outputs hide them. Wider ones reach clipping, and uniform ones have the usual range of images.
_FLOAT_SAMPLES = (("normal", 1.0), ("symmetric", 1.0), ("positive", 1.0), ("normal", 4.0))


def golden_inputs(summary: ModelSummary, count: int, seed: int = 0) -> list[list[Array]]:
    """Return `count` samples, each with one array for every input, in the model's order.

    float: normal(0, 1), uniform(−1, 1), uniform(0, 1) and normal(0, 4) in turn; int8, uint8 and
    int16: uniform over the whole range; int32 and int64: 0 to 3; bool: both. The generator is
    Philox, whose stream NumPy keeps stable, with the SHA-256 of the model's digest and `seed` as
    its key.
    """
    key = hashlib.sha256(f"{summary.digest}/{seed}".encode()).digest()[:16]
    bits = np.random.Philox(key=int.from_bytes(key, "little"))
    return [
        [np.asarray(_random(bits, spec, sample), dtype=spec.dtype.value) for spec in summary.inputs]
        for sample in range(count)
    ]


def edge_inputs(summary: ModelSummary) -> list[list[Array]]:
    """Return two extreme test inputs: all zero (silence, black) and all maximum (white).

    The first has the real number 0 everywhere, which is a quantised input's zero point. The second
    has 1.0, the upper end of normalised inputs, or an integer's largest value.
    """
    return [[_uniform_edge_input(spec, full) for spec in summary.inputs] for full in (False, True)]


def _uniform_edge_input(spec: TensorSpec, full: bool) -> Array:
    """Return an input that is all at its upper end if `full`, and else all zero."""
    match spec.dtype:
        case DType.FLOAT32 | DType.FLOAT16 | DType.BOOL:
            value = int(full)
        case DType.INT32 | DType.INT64:
            value = INDEX_LIMIT - 1 if full else 0
        case _ if full:
            value = np.iinfo(spec.dtype.value).max
        case _:
            value = 0 if spec.quantization is None else spec.quantization.zero_point
    return np.full(spec.shape, value, spec.dtype.value)


def _random(bits: np.random.Philox, spec: TensorSpec, sample: int) -> Array:
    """Return random values for one input. The number `sample` chooses the floats' distribution."""
    match spec.dtype:
        case DType.FLOAT32 | DType.FLOAT16:
            return _random_floats(bits, spec.shape, sample)
        case DType.BOOL:
            return _random_integers(bits, 0, 1, spec.shape)
        case DType.INT32 | DType.INT64:
            return _random_integers(bits, 0, INDEX_LIMIT - 1, spec.shape)
        case _:
            limits = np.iinfo(spec.dtype.value)
            return _random_integers(bits, limits.min, limits.max, spec.shape)


def _random_floats(bits: np.random.Philox, shape: tuple[int, ...], sample: int) -> Array:
    distribution, scale = _FLOAT_SAMPLES[sample % len(_FLOAT_SAMPLES)]
    if distribution == "normal":
        return scale * _random_normal(bits, shape)
    uniform = _random_uniform(bits, shape)
    return scale * (2.0 * uniform - 1.0 if distribution == "symmetric" else uniform)


# From here on use only the raw bit stream and exact arithmetic. NumPy promises a stable stream for
# a bit generator, but not for its distributions.


def _random_bits(bits: np.random.Philox, shape: tuple[int, ...]) -> NDArray[np.uint64]:
    return np.asarray(bits.random_raw(prod(shape)), dtype=np.uint64).reshape(shape)


def _random_integers(bits: np.random.Philox, low: int, high: int, shape: tuple[int, ...]) -> Array:
    """Return uniform random integers from `low` to `high`, inclusive."""
    return (_random_bits(bits, shape) % np.uint64(high - low + 1)).astype(np.int64) + low


def _random_uniform(bits: np.random.Philox, shape: tuple[int, ...]) -> Array:
    """Return uniform random numbers in [0, 1): multiples of 2**-24, so exact in float32."""
    return (_random_bits(bits, shape) >> np.uint64(40)).astype(np.float64) * 2.0**-24


def _random_normal(bits: np.random.Philox, shape: tuple[int, ...]) -> Array:
    """Return nearly normal values: the sum of 12 uniforms minus 6 has variance 1 (Irwin-Hall)."""
    return np.asarray(sum(_random_uniform(bits, shape) for _ in range(12)) - 6.0)
