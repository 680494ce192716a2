"""Remembers which recordings or rows have trained a model, and finds them in later data.

A fingerprint is 24 bits of a hash of a recording's readings, which cannot be recovered from it. A
single row of a table gets none: it may be a person, and is short enough to be guessed. Only runs of
different rows are hashed, of which no two overlap, and the whole table. So rows in another order
are found only if all of them are there, and no new rows are scattered among them.
"""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import pairwise, product
from typing import Any

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.sensor import KnownRecordings, KnownRows
from tinymlaas.contract.job.training import Training
from tinymlaas.data.samples import DataSet, ReadOptions, Recording, read_for_training
from tinymlaas.models.arrays import Array
from tinymlaas.models.known_recordings import Novelty

_FINGERPRINT_BYTES = 3
# Only the beginning is hashed, so that a log is still known after it has grown.
_HASHED_READINGS = 256
# A run is looked for at every row, so it needs a longer hash than a recording.
_RUN_HASH_BYTES = 4
_TABLE_HASH_BYTES = 6
# A hash gives away a row to whoever has all the other rows that it covers.
_RUN_ROWS = 64
_MIN_TABLE_ROWS = 10  # different ones; fewer could be guessed together
_MAX_REMOVED_ROWS = 16  # a table that lacks fewer is about as long as the former one
_MAX_KNOWN_SHARE = 0.1


@dataclass(frozen=True)
class RowMatch:
    """Which rows of a table have trained a model.

    Attributes:
        is_known: Marks the rows of the table or the runs that were found, without their repeats.
        is_new: Marks the other rows, except repeats of those and what may remain of a changed run.
        may_hide_known: Whether rows may be known although they seem new. Unless the whole table was
            found, that is so if runs are missing between those that were found, or if none is found
            in a table that could hold them all.
    """

    is_known: Array
    is_new: Array
    may_hide_known: bool


def check_novelty(
    training_data: KnownRecordings, source: Any, options: ReadOptions, *, is_test: bool = True
) -> Novelty:
    """Return whether over a tenth of the samples in `source` are among the `training_data`.

    `source` is what `train` takes. Of a split data set, the test counts if `is_test`, and
    otherwise the rest.
    """
    # A fingerprint matches only if the samples are read as they were for the training.
    options = replace(
        options,
        rate=training_data.rate,
        leaves_out_classes=True,
        kept_columns=training_data.columns,
    )
    if training_data.rows is not None:
        options = replace(options, columns=options.columns or training_data.columns or None)
    if (data := _read_as_trained(training_data, source, options)) is None:
        return Novelty.UNCHECKED
    share = _measure_known_share(data, training_data, is_test=is_test)
    has_takes = len(data.recordings) > len({recording.file for recording in data.recordings})
    if share <= _MAX_KNOWN_SHARE and has_takes and training_data.rows is None:
        # A training joins the takes of each log if none fills its window.
        joined = _read_as_trained(training_data, source, replace(options, finds_takes=False))
        share = _measure_known_share(joined or data, training_data, is_test=is_test)
    return Novelty.KNOWN if share > _MAX_KNOWN_SHARE else Novelty.NEW


def _read_as_trained(
    training_data: KnownRecordings, source: Any, options: ReadOptions
) -> DataSet | None:
    """Return the data set in `source`; None if `train` cannot read the model's inputs from it."""
    training = Training(
        table=training_data.rows is not None,
        regression=training_data.regression,
        design={"axes": training_data.axes},
    )
    # A copy may have lost its headings. Flat windows have their axes only by an option, which no
    # other data set may be given.
    attempts = product((options.columns, None), (None, training_data.axes))
    for columns, axes in dict.fromkeys(attempts):
        reading = replace(options, columns=columns, axes=axes)
        try:
            data = read_for_training(source, None, reading, training)
        except UsageError:
            continue
        if training_data.axes in (None, data.recordings[0].readings.shape[1]):
            return data
    return None


def _measure_known_share(data: DataSet, training_data: KnownRecordings, *, is_test: bool) -> float:
    is_counted = np.array([recording.is_for_testing == is_test for recording in data.recordings])
    is_counted |= not is_counted.any()
    if training_data.rows is not None:
        is_known = match_rows(data, training_data.rows).is_known
        count = len(np.unique(_digest_rows(data.recordings)[is_counted]))
    else:
        is_known, is_new = match_recordings(data.recordings, training_data.fingerprints)
        count = int((is_counted & (is_known | is_new)).sum())
    return float(is_known[is_counted].sum() / max(count, 1))


def encode_fingerprints(data: DataSet) -> str:
    """Return the fingerprints of the recordings outside the test split; nothing for a table."""
    if data.is_table:
        return ""
    fingerprints = {
        _fingerprint(recording) for recording in data.recordings if not recording.is_for_testing
    }
    lowest = sorted(fingerprints)[: KnownRecordings.MAX_FINGERPRINTS]
    return base64.b64encode(b"".join(lowest)).decode()


def match_recordings(recordings: Sequence[Recording], encoded: str) -> tuple[Array, Array]:
    """Return which `recordings` are among the `encoded` fingerprints, and which are surely not.

    A long list may hold only the lowest fingerprints, and says nothing about higher ones.
    """
    stored = set(_decode(encoded, _FINGERPRINT_BYTES))
    highest = max(stored) if len(stored) >= KnownRecordings.MAX_SENT_FINGERPRINTS else None
    fingerprints = [*map(_fingerprint, recordings)]
    is_known = np.array([fingerprint in stored for fingerprint in fingerprints])
    is_covered = np.array(
        [highest is None or fingerprint < highest for fingerprint in fingerprints]
    )
    return is_known, is_covered & ~is_known


def _fingerprint(recording: Recording) -> bytes:
    readings = recording.readings
    # Many sounds begin with the same silence, so hashing starts at the first change.
    start = int((readings != readings[0]).any(axis=1).argmax())
    beginning = np.ascontiguousarray(readings[start : start + _HASHED_READINGS], "<f4")
    return hashlib.sha256(beginning.tobytes()).digest()[:_FINGERPRINT_BYTES]


def encode_rows(data: DataSet) -> KnownRows | None:
    """Return the hashes of a table's rows outside the test split; None if too few differ."""
    if not data.is_table:
        return None
    all_digests = _digest_rows([row for row in data.recordings if not row.is_for_testing])
    # In a run that repeats a common row, the few others could be guessed.
    digests = all_digests[_find_first_occurrences(all_digests)]
    if len(digests) < _MIN_TABLE_ROWS:
        return None
    length = max(
        KnownRows.MIN_RUN_ROWS,
        min(_RUN_ROWS, len(digests)),
        -(-len(digests) // KnownRows.MAX_RUNS),
    )
    run_count, tail_rows = divmod(len(digests), length)
    hashes = b"".join(map(_hash_run, digests[: run_count * length].reshape(run_count, length)))
    return KnownRows(
        run_rows=length,
        hashes=base64.b64encode(hashes).decode(),
        tail_rows=tail_rows,
        table_rows=len(all_digests),
        # Repeats count: two samples of a few switches' states have the same different rows.
        table_hash=base64.b64encode(_hash_sum(all_digests.sum())).decode(),
    )


def match_rows(data: DataSet, training_data: KnownRows) -> RowMatch:
    """Find the whole table of the `training_data` in `data`, and its runs wherever they begin."""
    digests = _digest_rows(data.recordings)
    is_test = np.array([row.is_for_testing for row in data.recordings])
    # The training has either skipped the rows of a test split, or ignored the split.
    orders = [np.flatnonzero(~is_test)]
    orders += [np.flatnonzero(is_test), np.arange(len(is_test))] if is_test.any() else []
    runs = _match_runs(digests, orders, training_data)
    is_in_table = np.zeros(len(digests), bool)
    for order in orders:
        table = order[_find_table(digests[order], training_data)]
        is_in_table[table[_find_first_occurrences(digests[table])]] = True
    if not is_in_table.any():
        return runs
    return RowMatch(
        is_known=is_in_table | runs.is_known,
        is_new=~np.isin(digests, digests[is_in_table]),
        may_hide_known=False,
    )


def _find_table(digests: Array, training_data: KnownRows) -> Array:
    """Return the ascending positions of the training's rows, if all are there; otherwise none.

    They may be in any order, with new rows before and after them, or in one place among them. So
    they are a window that may wrap around the table's end. Its sum is a difference of prefix sums.
    """
    length = training_data.table_rows
    table_hash = base64.b64decode(training_data.table_hash)
    if 0 < length <= len(digests):
        prefix_sums = np.concatenate([np.zeros(1, np.uint64), digests, digests]).cumsum()
        window_sums = (prefix_sums[length:] - prefix_sums[:-length])[: len(digests)]
        for start, window_sum in enumerate(window_sums):
            if _hash_sum(window_sum) == table_hash:
                return np.sort(np.arange(start, start + length) % len(digests))
    return np.zeros(0, int)


def _match_runs(digests: Array, orders: Sequence[Array], training_data: KnownRows) -> RowMatch:
    """Look for the runs in each of the `orders`, which are positions in the rows' `digests`."""
    length = training_data.run_rows
    hashes = _decode(training_data.hashes, _RUN_HASH_BYTES)
    stored = set(hashes)
    places = []
    for order in (rows[_find_first_occurrences(digests[rows])] for rows in orders):
        ordered_digests = digests[order]
        for start in range(len(order) - length + 1):
            if (run_hash := _hash_run(ordered_digests[start : start + length])) in stored:
                places.append((run_hash, order, start))
    missing = stored - {run_hash for run_hash, _, _ in places}
    # A run that was found may lie beside old rows: the remains of a missing run, or the tail.
    rows_before = {later: length for earlier, later in pairwise(hashes) if earlier in missing}
    rows_after = {earlier: length for earlier, later in pairwise(hashes) if later in missing}
    rows_after |= dict.fromkeys(hashes[-1:], training_data.tail_rows)
    is_known = np.zeros(len(digests), bool)
    may_be_old = np.zeros(len(digests), bool)
    for run_hash, order, start in places:
        is_known[order[start : start + length]] = True
        first = max(start - rows_before.get(run_hash, 0), 0)
        may_be_old[order[first : start + length + rows_after.get(run_hash, 0)]] = True
    numbers = [number for number, run_hash in enumerate(hashes) if run_hash not in missing]
    has_holes = bool((np.diff(numbers) > 1).any())
    former_rows = len(hashes) * length + training_data.tail_rows
    may_have_grown = not numbers and len(digests) > former_rows - _MAX_REMOVED_ROWS
    return RowMatch(
        is_known=is_known,
        is_new=~np.isin(digests, digests[may_be_old]),
        may_hide_known=has_holes or may_have_grown,
    )


def _find_first_occurrences(digests: Array) -> Array:
    """Return the ascending positions of the `digests` that repeat no earlier one."""
    return np.sort(np.unique(digests, return_index=True)[1])


def _digest_rows(rows: Sequence[Recording]) -> Array:
    """Return 64 bits for each row, so that a run costs the same to hash however wide it is."""
    contents = (np.ascontiguousarray(row.readings, "<f4").tobytes() for row in rows)
    return np.frombuffer(b"".join(hashlib.sha256(row).digest()[:8] for row in contents), "<u8")


def _hash_run(row_digests: Array) -> bytes:
    return hashlib.sha256(row_digests.tobytes()).digest()[:_RUN_HASH_BYTES]


def _hash_sum(digest_sum: np.uint64) -> bytes:
    """Hash a sum of rows' digests, modulo 2**64. From the sum itself, rows could be subtracted."""
    return hashlib.sha256(int(digest_sum).to_bytes(8, "little")).digest()[:_TABLE_HASH_BYTES]


def _decode(encoded: str, size: int) -> list[bytes]:
    content = base64.b64decode(encoded)
    return [content[start : start + size] for start in range(0, len(content), size)]
