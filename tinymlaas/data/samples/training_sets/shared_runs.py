"""Hashes runs of readings, so that copies are found wherever they begin and end.

A run is a sequence of successive readings, as long as it must be to be unique. A lively signal
needs a few readings and a resting sensor many; silence, the regular flicker of a last bit, a ramp
and a periodic signal give no run.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

import numpy as np

from tinymlaas.models.arrays import Array

# The information that a run must carry. It is twice a hash's 64 bits, since axes and neighbouring
# readings are correlated.
_RUN_BITS = 128
_MAX_VALUE_BITS = 8  # so that a few spikes make no run
_MIN_RUN_READINGS = 8
_MAX_RUN_READINGS = 256
# A run whose flicker repeats itself may need more readings to be unique.
_MAX_QUIET_RUN_READINGS = 1024
# A quiet pattern is so many successive bends of one axis, each small enough for `_BEND_BITS`.
_PATTERN_BENDS = 8
_BEND_BITS = 4
_MAX_REPEATS = 3  # of a run within a recording
# Beyond this many runs, a subset is kept. It is chosen by hash, so every copy keeps the same runs.
_MAX_RUNS = 1 << 21
_MIN_GRID_STEPS = 4  # equal differences between a signal's values, which show its resolution
# A signal is coarse if its smallest step is over this many times the data set's usual one.
_MIN_COARSE_FACTOR = 3
_CHUNK_READINGS = 1 << 16
_PEEKED_READINGS = 1024
# 0, 1, 2 and so on, made once for all chunks.
_POSITIONS = np.arange(_CHUNK_READINGS + _MAX_QUIET_RUN_READINGS + _MIN_RUN_READINGS)
_BASE = 0x9E3779B97F4A7C15  # odd, so it has an inverse modulo 2**64


@dataclass(frozen=True)
class Runs:
    """A recording's runs, from `starts` to `ends`. Equal runs have equal `ids`, counted from 0."""

    ids: Array
    starts: Array
    ends: Array


def hash_rows(readings: Array) -> Array:
    """Return 64 bits for each reading."""
    # Adding 0 turns -0.0 into 0.0.
    words = (readings.astype(np.float32, copy=False) + np.float32(0)).view(np.uint32)
    hashes = np.ones(len(words), np.uint64)
    # A multiply-xorshift hash, into which the bits of each axis are mixed in turn.
    for axis in words.T:
        hashes ^= axis
        hashes *= np.uint64(_BASE)
        hashes ^= hashes >> np.uint64(29)
    return hashes


def find_runs(signals: Sequence[Array]) -> list[Runs] | None:
    """Return the runs of each of the `signals` [readings, axes]; None if no run occurs twice."""
    smallest_steps = np.array([_find_smallest_steps(signal) for signal in signals])
    usual_resolution = _measure_resolution(smallest_steps)
    hasher = _RunHasher(signals)
    hashed = [
        hasher.hash_signal(signal, _adapt_resolution(usual_resolution, signal, smallest))
        for signal, smallest in zip(signals, smallest_steps, strict=True)
    ]
    if not _has_repeats([runs.ids for runs in hashed]):
        return None
    hashed = [
        hasher.finish_runs(runs, len(signal)) for runs, signal in zip(hashed, signals, strict=True)
    ]
    if not _has_repeats([runs.ids for runs in hashed]):
        return None
    ids = np.unique(np.concatenate([runs.ids for runs in hashed]), return_inverse=True)[1]
    parts = np.split(ids, np.cumsum([len(runs.ids) for runs in hashed[:-1]], dtype=int))
    return [
        Runs(ids_of_signal, x.starts, x.ends)
        for ids_of_signal, x in zip(parts, hashed, strict=True)
    ]


class _RunHasher:
    """Computes polynomial hashes from prefix sums, as in Karp and Rabin's search."""

    def __init__(self, signals: Sequence[Array]) -> None:
        # About one run in `_stride` is kept, to stay within `_MAX_RUNS`.
        self._stride = sum(map(len, signals)) // _MAX_RUNS + 1
        size = min(max(map(len, signals)), _CHUNK_READINGS + _MAX_QUIET_RUN_READINGS)
        # The powers of `_BASE` and of its inverse, modulo 2**64.
        self._powers = np.full(size, _BASE, np.uint64).cumprod()
        self._inverses = np.full(size, pow(_BASE, -1, 1 << 64), np.uint64).cumprod()

    def hash_signal(self, signal: Array, resolution: Array) -> Runs:
        """Return the runs of a `signal`, with hashes as `ids`."""
        firsts = range(0, len(signal), _CHUNK_READINGS)
        chunks = [self._hash_chunk(signal, first, resolution) for first in firsts]
        if len(chunks) == 1:
            return chunks[0]
        return Runs(
            np.concatenate([chunk.ids for chunk in chunks]),
            np.concatenate([chunk.starts for chunk in chunks]),
            np.concatenate([chunk.ends for chunk in chunks]),
        )

    def finish_runs(self, runs: Runs, length: int) -> Runs:
        """Drop the periodic `runs` of a signal of this `length`, and widen the others."""
        is_kept = ~_is_periodic(runs.ids, runs.starts)
        # The runs beside the kept ones are probably shared too.
        margin = 4 * self._stride if self._stride > 1 else 0
        starts = np.maximum(runs.starts[is_kept] - margin, 0)
        ends = np.minimum(runs.ends[is_kept] + margin, length)
        return Runs(runs.ids[is_kept], starts, ends)

    def _hash_chunk(self, signal: Array, first: int, resolution: Array) -> Runs:
        """Return the runs that start in the chunk at reading `first`, with hashes as `ids`."""
        readings = signal[first : first + _CHUNK_READINGS + _MAX_QUIET_RUN_READINGS]
        readings = readings.astype(np.float32, copy=False)
        bends = _measure_bends(readings, resolution)
        bits = _count_bits(bends)
        ends = _find_run_ends(bits)[:_CHUNK_READINGS]
        is_lively = ends <= _POSITIONS[_MAX_RUN_READINGS:][: len(ends)]
        if is_lively.any() and _discount_repeats(bits, bends):
            ends = _find_run_ends(bits)[:_CHUNK_READINGS]
        sums = np.zeros(len(readings) + 1, np.uint64)
        np.cumsum(hash_rows(readings) * self._powers[: len(readings)], out=sums[1:])
        # Arithmetic is modulo 2**64. The inverse power makes a hash independent of the run's
        # position.
        hashes = sums.take(ends, mode="clip")
        hashes -= sums[: len(ends)]
        hashes *= self._inverses[: len(ends)]
        # Keep only the runs whose hash has an upper half that is a multiple of the stride.
        # NumPy divides by one number, and selects by indices, far faster than with % and a mask.
        upper_halves = (hashes >> np.uint64(32)).astype(np.uint32)
        starts = np.flatnonzero(upper_halves // self._stride * self._stride == upper_halves)
        ends = ends[starts]
        fits = is_lively[starts]
        fits &= ends <= np.minimum(starts + _MAX_QUIET_RUN_READINGS, len(readings))
        starts = starts[fits]
        return Runs(
            hashes[starts],
            (starts + first).astype(np.int32),
            (ends[fits] + first).astype(np.int32),
        )


def _measure_bends(readings: Array, resolution: Array) -> Array:
    """Return each value's steps from the straight line through the two before it."""
    slopes = readings[1:] - readings[:-1]
    return np.asarray((slopes[1:] - slopes[:-1]) / resolution)


def _count_bits(bends: Array) -> Array:
    """Return the information in each value: about as many bits as it takes to write its bend."""
    bends = np.abs(bends)
    bends += 0.5
    np.fmin(bends, (1 << _MAX_VALUE_BITS) - 1, out=bends)
    # The exponent, as `np.frexp` gives it in five times as long.
    layout = np.finfo(bends.dtype)
    return np.asarray((bends.view(f"i{bends.itemsize}") >> layout.nmant) + layout.minexp)


def _discount_repeats(bits: Array, bends: Array) -> bool:
    """Clear the `bits` of each value that ends a quiet pattern anew; return whether any does.

    As in Lempel and Ziv's compression, what has just occurred tells nothing new. A converter's
    noise shaping turns silence into a few such patterns, which all its recordings share.
    """
    has_repeats = False
    offset = 1 << (_BEND_BITS - 1)
    for axis_bits, axis_bends in zip(bits.T, bends.T, strict=True):
        is_quiet = _join_neighbours(np.abs(axis_bends) < offset - 1, lambda a, b, _: a & b)
        starts = np.flatnonzero(is_quiet)
        if len(starts) < 2:
            continue
        digits = np.rint(np.fmin(np.fmax(axis_bends + offset, 0), 2 * offset - 1)).astype(np.uint32)
        patterns = _join_neighbours(digits, lambda a, b, count: a << count * _BEND_BITS | b)
        # With its start in the lower half, a pattern is sorted right after its last occurrence,
        # and their difference is their distance.
        keys = np.sort(
            patterns[starts].astype(np.uint64) << np.uint64(32) | starts.astype(np.uint64)
        )
        repeats = keys[1:][np.diff(keys) < _MAX_RUN_READINGS].astype(np.uint32)
        axis_bits[repeats + (_PATTERN_BENDS - 1)] = 0
        has_repeats |= bool(len(repeats))
    return has_repeats


def _join_neighbours(values: Array, join: Callable[[Array, Array, int], Array]) -> Array:
    """Combine each `_PATTERN_BENDS` successive `values`; `join` gets two halves and their size."""
    count = 1
    while count < _PATTERN_BENDS:
        values = join(values[:-count], values[count:], count)
        count *= 2
    return values


def _find_run_ends(bits: Array) -> Array:
    """Return the reading after each run: the first at which the run has enough of the `bits`."""
    totals = np.zeros(len(bits) + 1, np.int32)
    np.cumsum(bits[:, 0] if bits.shape[1] == 1 else bits.sum(axis=1), out=totals[1:])
    # This is np.searchsorted(totals, goals). A stable sort merges the two sorted lists in linear
    # time, and then a goal's place, less the goals before it, counts the smaller totals.
    goals = totals[:-1] + _RUN_BITS
    order = np.argsort(np.concatenate([goals, totals]), kind="stable")
    ends = np.flatnonzero(order < len(goals))
    ends -= _POSITIONS[: len(goals)]
    # `bits` begins at the third reading.
    ends += 2
    np.maximum(ends, _POSITIONS[_MIN_RUN_READINGS:][: len(goals)], out=ends)
    return ends


def _list_steps(signal: Array) -> Array:
    """Return the differences between each axis's sorted values."""
    values = np.sort(signal[:_CHUNK_READINGS].astype(np.float32), axis=0)
    return np.asarray(values[1:] - values[:-1])


def _find_smallest_steps(signal: Array) -> Array:
    """Return each axis's smallest difference of values; infinity if it never moves."""
    if len(signal) > 2 * _PEEKED_READINGS:
        # A converter's values are multiples of a power of two. If a few show it, none need a sort.
        steps = _find_smallest_steps(signal[:_PEEKED_READINGS])
        # `frexp` gives the fraction 0.5 exactly for a power of two.
        if (np.frexp(steps)[0] == 0.5).all():
            counts = signal[:_CHUNK_READINGS].astype(np.float32, copy=False) / steps
            if (counts == np.rint(counts)).all():
                return steps
    steps = _list_steps(signal)
    return np.asarray(np.where(steps > 0, steps, np.float32("inf")).min(axis=0, initial=np.inf))


def _measure_resolution(smallest_steps: Array) -> Array:
    """Return each axis's usual smallest step, given that of each signal."""
    moving = (axis[np.isfinite(axis)] for axis in smallest_steps.T)
    return np.array([np.quantile(axis, 0.1) if len(axis) else np.inf for axis in moving])


def _adapt_resolution(usual_resolution: Array, signal: Array, smallest: Array) -> Array:
    """Raise the `usual_resolution` for a coarse `signal`, such as 8-bit among 16-bit sounds.

    The flicker of its last bit would otherwise count as lively. The factor is a power of two, so
    that a copy gets the same one. `smallest` has the signal's smallest steps.
    """
    is_coarse = smallest > _MIN_COARSE_FACTOR * usual_resolution
    if not is_coarse.any():
        return usual_resolution
    steps = _list_steps(signal)
    on_grid = np.count_nonzero((steps > 0) & (steps < 1.5 * smallest), axis=0)
    is_coarse &= on_grid >= np.maximum(np.count_nonzero(steps, axis=0) / 2, _MIN_GRID_STEPS)
    resolution = usual_resolution.copy()
    resolution[is_coarse] *= 2 ** np.rint(
        np.log2(smallest[is_coarse] / usual_resolution[is_coarse])
    )
    return resolution


def _has_repeats(hashes: Sequence[Array]) -> bool:
    """Return whether any two are equal. Usually none are, and a sort of indices is far slower."""
    ranked = np.concatenate(hashes)
    ranked.sort()
    return bool((ranked[1:] == ranked[:-1]).any())


def _is_periodic(hashes: Array, starts: Array) -> Array:
    """Mark the runs that come again soon or often within their recording."""
    if not _has_repeats([hashes]):
        return np.zeros(len(hashes), bool)
    order = np.argsort(hashes, kind="stable")
    ranked = hashes[order]
    soon = ranked[1:][(ranked[1:] == ranked[:-1]) & (np.diff(starts[order]) < _MAX_RUN_READINGS)]
    often = ranked[_MAX_REPEATS:][ranked[_MAX_REPEATS:] == ranked[:-_MAX_REPEATS]]
    return np.isin(hashes, np.concatenate([soon, often]))
