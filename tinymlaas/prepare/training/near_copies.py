"""Finds takes that were made from another by a gain, an offset, a shift and a little noise.

A family is a set of takes that near copies link.

Correlation cannot tell copies from real repeats: heartbeats and practised gestures reach 0.99. But
each real take has noise of its own, which no other take predicts. So a take is a copy if another
one predicts each of its readings at least as well as the readings around it do.

A sharp waveform that repeats exactly, as in simulated data, passes that test too. A copy is only
*certain* if the two takes also agree where there is nothing but noise.

Only likely pairs are compared: those with a similar window around one of their largest readings.
Such a window is a landmark. Landmarks are projected to unit vectors, and each one's nearest
neighbour votes for a pair of takes and the shift between them.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from tinymlaas.models.arrays import Array

_MIN_READINGS = 16
# If this share of the takes is in proven families, the data set counts as augmented.
_MIN_AUGMENTED_SHARE = 0.25
# Landmarks
_WINDOW_POINTS = 32
_WINDOWS_PER_TAKE = 3  # that fit side by side; the points of longer takes lie further apart
_SECTIONS = 4  # of a take; each has landmarks, since a copy may lack the others
_LANDMARK_BUDGET = 1 << 16  # for a data set, within the next two limits for a section
_MIN_SECTION_LANDMARKS = 2
_MAX_SECTION_LANDMARKS = 16
_DIMENSIONS = 32  # of the random projection of a window
# The search for neighbours
_TREES = 6
_MAX_LEAF_SIZE = 64
_LEAVES_PER_BATCH = 512
_MIN_WINDOW_SIMILARITY = 0.8  # the cosine between two landmarks
_PARTNERS_PER_TAKE = 3
# The comparison of two takes
_MIN_OVERLAP = 0.6  # of the shorter take
_MAX_COMPARED_READINGS = 2048
# The limit on one minus the correlation. It shrinks in proportion below `_MANY_VALUES` values,
# because short real takes, such as strides of a second, match closely too.
_MAX_DISTANCE = 0.03
_MANY_VALUES = 400
_MIN_AXIS_CORRELATION = 0.7
_MAX_REACH = 12  # the readings on each side that predict one
_READINGS_PER_REACH = 16  # the overlap that is needed for each of those readings
_TRIMMED_SHARE = 0.25  # the largest errors, which are ignored
_MIN_COMPARED_VALUES = 20
_MIN_NOISE = 1e-6  # of the spread; a ramp or a pure tone has only rounding errors
# Two takes of one curve with noise of their own differ by √2 times that noise. A short predictor
# overstates the noise, so the bound is lower; and with few values, chance needs a margin.
_MAX_NOISE_RATIO = 1.2
_CHANCE_MARGIN = 5
_MAX_RATIO_WITHOUT_MARGIN = 1.1
# A clean take and a noisy one that differ by just that noise need no margin: one sensor would not
# have recorded both.
_CLEAN_NOISE_SHARE = 0.35
_MIN_VALUES_FOR_CLEAN = 60
# Certain copies agree in this share of their spectra's bins. Independent noise agrees in half.
_MIN_AGREEMENT = 0.8
_SHORT_FRAME = 16


@dataclass(frozen=True)
class _Landmarks:
    """Windows around the largest readings of all takes.

    Attributes:
        vectors: Each window without offset and gain, as a unit vector.
        takes: The take that each is from.
        positions: The reading at which each begins.
    """

    vectors: Array
    takes: Array
    positions: Array


def find_copy_families(signals: Sequence[Array], *, only_certain: bool = False) -> list[int]:
    """Return each signal's family: the index of the first one that near copies link it to.

    That is its own if there is none. Signals have the shape [readings, axes]. Those that
    overlap exactly, as sliding windows do, are not counted; see `shared_runs`.
    """
    parents = list(range(len(signals)))  # a disjoint-set forest

    def find_root(take: int) -> int:
        while parents[take] != take:
            parents[take] = parents[parents[take]]
            take = parents[take]
        return take

    if sum(len(signal) >= _MIN_READINGS for signal in signals) < 2:
        return parents
    linked = set[int]()

    def link_if_copies(take: int, partner: int, shift: int, *, needs_proof: bool) -> None:
        roots = find_root(take), find_root(partner)
        if roots[0] != roots[1] and _is_near_copy(
            signals[take],
            signals[partner],
            shift,
            needs_proof=needs_proof,
            only_certain=only_certain,
        ):
            parents[max(roots)] = min(roots)
            linked.update((take, partner))

    pairs = _list_likely_pairs(_find_landmarks(signals))
    for take, partner, shift in pairs:
        link_if_copies(take, partner, shift, needs_proof=True)
    # In a data set that is shown to be augmented, a take that is left over probably has copies too.
    if len(linked) >= _MIN_AUGMENTED_SHARE * len(signals):
        for take, partner, shift in pairs:
            if take not in linked:
                link_if_copies(take, partner, shift, needs_proof=False)
    return [find_root(take) for take in range(len(signals))]


def _find_landmarks(signals: Sequence[Array]) -> _Landmarks:
    """Cut windows around the largest readings of each signal, and project them to unit vectors."""
    takes = [take for take, signal in enumerate(signals) if len(signal) >= _MIN_READINGS]
    usual_length = int(np.median([len(signals[take]) for take in takes]))
    points = min(_WINDOW_POINTS, usual_length // 2)
    offsets = np.arange(points) * max(usual_length // (_WINDOWS_PER_TAKE * points), 1)
    per_section = _LANDMARK_BUDGET // (_SECTIONS * len(takes))
    per_section = min(max(per_section, _MIN_SECTION_LANDMARKS), _MAX_SECTION_LANDMARKS)
    width = points * signals[0].shape[1]
    # Orthonormal columns keep angles exactly for a narrow window, and roughly for a wide one.
    projection = np.linalg.qr(np.random.default_rng(0).normal(size=(width, _DIMENSIONS)))[0]
    vectors = []
    positions = []
    for take in takes:
        signal = signals[take]
        starts = _choose_window_starts(signal, int(offsets[-1]) + 1, per_section)
        windows = signal[np.minimum(starts[:, None] + offsets, len(signal) - 1)].astype(np.float64)
        windows -= windows.mean(axis=1, keepdims=True)
        projected = windows.reshape(len(starts), width) @ projection
        lengths = np.linalg.norm(projected, axis=1, keepdims=True)
        vectors.append((projected / np.maximum(lengths, 1e-30)).astype(np.float32))
        positions.append(starts)
    owners = np.repeat(takes, [len(starts) for starts in positions])
    return _Landmarks(np.concatenate(vectors), owners, np.concatenate(positions))


def _choose_window_starts(signal: Array, span: int, per_section: int) -> Array:
    """Return where the windows begin that have a section's largest readings in their middle."""
    section_length = (len(signal) - span + 1) // _SECTIONS
    if section_length <= per_section:
        return np.arange(max(len(signal) - span + 1, 1))
    middles = signal[span // 2 :][: _SECTIONS * section_length]
    sizes = np.abs(middles - signal.mean(axis=0)).sum(axis=1).reshape(_SECTIONS, section_length)
    largest = np.argpartition(-sizes, per_section, axis=1)[:, :per_section]
    return np.ravel(largest + section_length * np.arange(_SECTIONS)[:, None])


def _list_likely_pairs(landmarks: _Landmarks) -> list[list[int]]:
    """List a take, a partner and their shift, for the partners that most landmarks point to."""
    neighbours, similarities = _find_neighbours(landmarks)
    matched = np.flatnonzero(similarities >= _MIN_WINDOW_SIMILARITY)
    partners = neighbours[matched]
    shifts = landmarks.positions[partners] - landmarks.positions[matched]
    votes = np.stack([landmarks.takes[matched], landmarks.takes[partners], shifts], axis=1)
    pairs, pair_of_vote = np.unique(votes, axis=0, return_inverse=True)
    # A vote weighs more the closer its windows are.
    weights = 1 / np.maximum(1 - similarities[matched], 1e-6)
    scores = np.bincount(pair_of_vote.ravel(), weights)
    pairs = pairs[np.lexsort((-scores, pairs[:, 0]))]
    # The pairs are sorted by take and then by falling score, so this is the rank within a take.
    ranks = np.arange(len(pairs)) - np.searchsorted(pairs[:, 0], pairs[:, 0])
    return list(pairs[ranks < _PARTNERS_PER_TAKE].tolist())


def _find_neighbours(landmarks: _Landmarks) -> tuple[Array, Array]:
    """Return each landmark's nearest in another take, approximately, and their cosine."""
    count = len(landmarks.vectors)
    neighbours = np.zeros(count, int)
    similarities = np.full(count, -1, np.float32)
    random = np.random.default_rng(0)
    for _ in range(_TREES):
        leaves = _grow_tree(landmarks.vectors, random)
        for first in range(0, len(leaves), _LEAVES_PER_BATCH):
            members = leaves[first : first + _LEAVES_PER_BATCH]
            vectors = landmarks.vectors[members]
            takes = landmarks.takes[members]
            cosines = vectors @ vectors.swapaxes(1, 2)
            cosines[takes[:, :, None] == takes[:, None]] = -1
            nearest = np.take_along_axis(members, cosines.argmax(axis=2), axis=1)
            best_cosines = cosines.max(axis=2)
            is_better = best_cosines > similarities[members]
            neighbours[members[is_better]] = nearest[is_better]
            similarities[members[is_better]] = best_cosines[is_better]
    return neighbours, similarities


# A random projection tree (Dasgupta and Freund, 2008): each level halves all its nodes at their
# median along one random direction.
def _grow_tree(vectors: Array, random: np.random.Generator) -> Array:
    """Return the indices of the `vectors` in each leaf; a few repeat, to fill the leaves."""
    depth = ((len(vectors) - 1) // _MAX_LEAF_SIZE).bit_length()
    leaf_size = -(-len(vectors) // (1 << depth))
    nodes = np.resize(random.permutation(len(vectors)), (1, leaf_size << depth))
    directions = random.standard_normal((depth, vectors.shape[1]), np.float32)
    for heights in directions @ vectors.T:
        half = nodes.shape[1] // 2
        order = np.argpartition(heights[nodes], half, axis=1)
        nodes = np.take_along_axis(nodes, order, axis=1).reshape(-1, half)
    return nodes


def _is_near_copy(
    first: Array, second: Array, shift: int, *, needs_proof: bool, only_certain: bool
) -> bool:
    """Return whether one signal is a near copy of the other; `second` is later by `shift`.

    With `needs_proof`, short signals must be so close that chance cannot explain it.
    """
    start = max(-shift, 0)
    end = min(len(first), len(second) - shift)
    if end - start < max(_MIN_OVERLAP * min(len(first), len(second)), _MIN_READINGS):
        return False
    # `rows` are the readings that are compared. Each needs `context_radius` more on both sides.
    context_radius = min(max((end - start) // _READINGS_PER_REACH, 2), _MAX_REACH)
    rows = np.arange(
        start + context_radius, end - context_radius, (end - start) // _MAX_COMPARED_READINGS + 1
    )
    pair = np.array([first[rows].T, second[rows + shift].T], np.float64)  # [2, axes, rows]
    if np.array_equal(pair[0], pair[1]):
        return False
    # Remove gain and offset. Signals that then correlate too little are no copies.
    means = pair.mean(axis=2, keepdims=True)
    spreads = np.maximum(pair.std(axis=2, keepdims=True), 1e-30)
    pair = (pair - means) / spreads
    correlations = (pair[0] * pair[1]).mean(axis=1)
    correlation = np.average(correlations, weights=spreads.prod(axis=0).ravel())
    length_share = min(pair[0].size / _MANY_VALUES, 1) if needs_proof else 1
    if 1 - correlation >= _MAX_DISTANCE * length_share:
        return False

    # Each reading's neighbours predict it, which measures the noise: [2, axes, rows, neighbours].
    context_rows = rows[:, None] + np.r_[-1 : -context_radius - 1 : -1, 1 : context_radius + 1]
    contexts = np.array([first[context_rows], second[context_rows + shift]], np.float64).transpose(
        0, 3, 1, 2
    )
    contexts = (contexts - means[..., None]) / spreads[..., None]
    is_shared = correlations >= _MIN_AXIS_CORRELATION  # added noise may drown a quiet axis
    return _differ_within_noise(
        pair[:, is_shared],
        contexts[:, is_shared],
        needs_proof=needs_proof,
        only_certain=only_certain,
    )


def _differ_within_noise(
    pair: Array, contexts: Array, *, needs_proof: bool, only_certain: bool
) -> bool:
    """Return whether two standardised signals are closer than independent recordings can be.

    `pair` is [2, axes, rows]. `contexts` has each row's neighbours, the previous reading first.
    """
    is_moving = (np.abs(pair - contexts[..., 0]) > 1e-9).any(axis=0)  # silence shows nothing
    if (count := np.count_nonzero(is_moving)) < _MIN_COMPARED_VALUES:
        return False
    noises = _estimate_noise(pair, contexts)
    if only_certain:  # a rare peak moves the mean away from all other readings, which is no noise
        noises -= np.median(noises, axis=-1, keepdims=True)
    low_noise, high_noise = sorted(_measure_size(noise[is_moving]) for noise in noises)
    if high_noise < _MIN_NOISE:
        return False
    # The margin shrinks with the root of the count, as the error of an estimate of noise does.
    max_ratio = _MAX_NOISE_RATIO * np.exp(-_CHANCE_MARGIN / np.sqrt(count))
    is_one_clean = low_noise < _CLEAN_NOISE_SHARE * high_noise and count >= _MIN_VALUES_FOR_CLEAN
    if only_certain and not is_one_clean and _measure_agreement(pair) < _MIN_AGREEMENT:
        return False
    if is_one_clean or not needs_proof:
        max_ratio = max(max_ratio, _MAX_RATIO_WITHOUT_MARGIN)
    return bool(_measure_size((pair[0] - pair[1])[is_moving]) < max_ratio * high_noise)


def _measure_agreement(pair: Array) -> float:
    """Return the share of the bins in which the spectra of two signals have similar phases.

    Short frames show the noise between events, and one long frame the noise between harmonics. The
    lower share counts. `pair` is [2, axes, rows].
    """
    rows = pair.shape[2]
    shares = []
    for length in (min(_SHORT_FRAME, rows), rows):
        frames = pair[..., : rows // length * length].reshape(2, -1, length)
        frames = frames - frames.mean(axis=2, keepdims=True)
        first, second = np.fft.rfft(frames * np.hanning(length))
        shares.append(np.mean((first * second.conj()).real >= 0))
    return float(min(shares))


# Least-squares interpolation: a linear prediction of each value from both of its sides.
def _estimate_noise(values: Array, contexts: Array) -> Array:
    """Return the errors in predicting `values` [..., rows] from `contexts` [..., rows, order]."""
    rows, order = contexts.shape[-2:]
    contexts = contexts - contexts.mean(axis=-2, keepdims=True)
    transposed = contexts.swapaxes(-1, -2)
    covariances = transposed @ contexts + 1e-12 * rows * np.eye(order)
    coefficients = np.linalg.solve(covariances, transposed @ values[..., None])
    errors = values - (contexts @ coefficients)[..., 0]
    return np.asarray(errors * np.sqrt(rows / (rows - order - 1)))  # the fit has taken some noise


def _measure_size(errors: Array) -> float:
    """Return the mean size of `errors` without the largest, since sharp events do repeat."""
    sizes = np.sort(np.abs(errors))
    return float(sizes[: int(len(sizes) * (1 - _TRIMMED_SHARE))].mean())
