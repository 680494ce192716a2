"""Simulates the event detector of a module's C header on recorded scores, with any settings.

A hit is a detection. A hop is one step of the stream, for which the model gives one row of scores.
The arithmetic has the same types and order as the C code, so that a score exactly at the threshold
is treated alike. Tests compare the two.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
import numpy.typing as npt

from tinymlaas.data.evaluate.meanings import Array

Hops = npt.NDArray[np.int64]
_SCORES_PER_BATCH = 1 << 18  # bounds the memory of the moving sums


@dataclass(frozen=True)
class StreamScores:
    """A stream's scores as its module stores them, in `values` of shape [hops, classes].

    Attributes:
        values: The real score is (value - `zero_point`) * `scale`.
        starts: The first hop of each file, where module and detector were reset.
        filling: The hops after a reset in which the window is not yet full.
        leads: The hops of silence that were played before each file. The detector is started
            during them, just early enough to be ready at the file's first hop.
    """

    values: Array
    starts: Hops
    filling: int = 0
    leads: Hops | int = 0
    scale: float = 1.0
    zero_point: int = 0

    def file_of(self, hops: Hops) -> Hops:
        """Return the index of the recording that each of the stream's `hops` belongs to."""
        return np.searchsorted(self.starts, hops, "right") - 1


class SmoothedScores:
    """A detector's best class at each hop of a stream, by a moving average of `smooth` scores."""

    def __init__(self, scores: StreamScores, smooth: int, ignored: Sequence[int] = ()) -> None:
        """Average the scores over time, leaving out the classes whose indices are in `ignored`."""
        self.scores = scores
        self.smooth = smooth
        # The calls after a reset until both the model's window and the moving average are full.
        waiting = scores.filling + smooth - 1
        count, classes = scores.values.shape
        # The detector skips a hop with NaN or +infinity, so it counts calls, and not hops.
        is_answer = np.asarray((scores.values < np.inf).all(axis=1))
        self._values = scores.values if is_answer.all() else scores.values[is_answer]
        # `_calls` counts the detector's calls before each hop, and `_begun` those before it is
        # started for each file.
        self._calls = np.concatenate([[0], np.cumsum(is_answer)])
        first_hops = scores.starts + np.maximum(scores.leads - waiting, 0)
        self._begun = self._calls[np.minimum(first_hops, count)]
        # For each hop: its file, whether the detector can report there, the best class, and the
        # moving sum of that class's scores.
        self._files = scores.file_of(np.arange(count))
        self._ready = is_answer & (self._calls[:-1] >= self._begun[self._files] + waiting)
        self.best = np.zeros(count, np.int64)
        self._sums = np.full(count, -np.inf)
        ready = np.flatnonzero(self._ready)
        step = max(_SCORES_PER_BATCH // classes, 1)
        for first in range(0, len(ready), step):
            hops = ready[first : first + step]
            sums = self._moving_sums(hops)
            sums[:, list(ignored)] = -np.inf
            self.best[hops], self._sums[hops] = sums.argmax(axis=1), sums.max(axis=1)

    def _moving_sums(self, hops: Hops) -> Array:
        """Return the sums of all classes. Floats are added in the order of the C's ring buffer."""
        values = self._values
        smooth = self.smooth
        sums = np.zeros((len(hops), values.shape[1]), "f4" if values.dtype.kind == "f" else "i8")
        latest = self._calls[hops]
        calls = latest - self._begun[self._files[hops]]
        with np.errstate(all="ignore"):
            for slot in range(smooth):
                # This slot of the ring was last written (calls - slot) % smooth calls ago.
                sums += values[latest - (calls - slot) % smooth]
        return np.where(np.isnan(sums), -np.inf, sums.astype(np.float64))

    def _dequantise(self, sums: Array) -> Array:
        return (sums / self.smooth - self.scores.zero_point) * self.scores.scale

    def best_means(self, hops: Hops) -> Array:
        """Return the best mean score at `hops`, in real numbers; -inf where there can be no hit."""
        return self._dequantise(self._sums[hops])

    def peak_score(self, first: int, last: int, number: int) -> float | None:
        """Return the highest mean score of a class in the hops `first` to `last`, if it has one."""
        hops = first + np.flatnonzero(self._ready[first : last + 1])
        highest = float(self._dequantise(self._moving_sums(hops)[:, number].max(initial=-np.inf)))
        return highest if np.isfinite(highest) else None

    def find_hits(self, threshold: float, pause: int) -> Hops:
        """Return the hops after which the detector reports a hit; `best` has its class.

        `threshold` is a real mean score. For `pause` calls after a hit, no other is reported.
        """
        scale = np.float32(self.scores.scale)
        zero = np.float32(self.scores.zero_point)
        with np.errstate(all="ignore"):
            min_sum = (np.float32(threshold) / scale + zero) * np.float32(self.smooth)
        candidate_hops = np.flatnonzero(self._sums >= max(float(min_sum), np.finfo(np.float64).min))
        if not pause or not len(candidate_hops):
            return candidate_hops
        return candidate_hops[
            _suppress_hits_in_pauses(
                self._calls[candidate_hops], self._files[candidate_hops], pause
            )
        ]


def _suppress_hits_in_pauses(hops: Hops, files: Hops, pause: int) -> Hops:
    """Return the indices of the `hops` that remain detections if a `pause` follows each one.

    A search tries thousands of settings, so this has no loop over the hops. The first of each burst
    is a hit for certain, and each hit leads to the next. Those links are followed by doubling.
    """
    count = len(hops)
    pause = min(pause, int(hops[-1]))
    # A burst is a series of hops in one file, each within the pause of the one before it.
    begins_burst = np.concatenate([[True], (np.diff(hops) > pause) | (np.diff(files) > 0)])
    bursts = np.append(np.cumsum(begins_burst), 0)
    # Link each hop to the first one after its pause. The index `count` ends a burst's links.
    following = np.searchsorted(hops, hops + pause, "right")
    following = np.append(np.where(bursts[following] == bursts[:-1], following, count), count)
    hits = np.flatnonzero(begins_burst)
    while len(further := (after := following[hits])[after < count]):
        hits = np.concatenate([hits, further])
        # Each link now skips twice as many hits.
        following = following[following]
    return np.sort(hits)
