"""Fingerprints find a model's recordings, and runs of its rows, but never a single row."""

from __future__ import annotations

import base64
import hashlib
from dataclasses import replace

import numpy as np
import pytest

from tests.unit.prepare.training.recordings import make_request, make_windows
from tinymlaas.contract.front_ends.sensor import KnownRecordings
from tinymlaas.data.samples import DataSet, Recording
from tinymlaas.prepare.training.fingerprints import (
    encode_fingerprints,
    encode_rows,
    match_recordings,
    match_rows,
)

ROWS = np.random.default_rng(0).normal(size=(1600, 4)).astype("f4")


def make_table(*parts: np.ndarray) -> DataSet:
    rows = [Recording("table.csv", row[None], is_window=True) for row in np.concatenate(parts)]
    return DataSet(rows, (), (), None, is_table=True)


def test_a_log_that_has_grown_is_known():
    data = make_request(make_windows(40, steps=300)).data
    log = data.recordings[0]
    grown = replace(log, readings=np.concatenate([log.readings, log.readings]))
    other = replace(log, readings=log.readings[::-1])
    is_known, is_new = match_recordings([grown, other], encode_fingerprints(data))
    assert (is_known.tolist(), is_new.tolist()) == ([True, False], [False, True])


def test_the_lowest_fingerprints_call_no_known_recording_new():
    data = make_request(make_windows(3000, steps=4)).data
    lowest = KnownRecordings(fingerprints=encode_fingerprints(data)).shorten().fingerprints
    is_known, is_new = match_recordings(data.recordings, lowest)
    assert (is_known.sum(), is_new.sum()) == (1024, 0)
    is_known, is_new = match_recordings(make_windows(300, seed=1, steps=4), lowest)
    assert not is_known.any()
    assert 70 < is_new.sum() < 140  # about a third


def test_no_hash_stands_for_a_single_row():
    assert encode_fingerprints(make_table(ROWS)) == ""
    assert encode_rows(make_table(ROWS[:9])) is None
    assert encode_rows(make_table(ROWS[:1].repeat(64, axis=0))) is None
    known = encode_rows(make_table(ROWS))
    assert (known.run_rows, len(base64.b64decode(known.hashes))) == (64, 4 * 25)
    assert not match_rows(make_table(ROWS[:63], ROWS[65:128]), known).is_known.any()


def test_a_large_table_gets_longer_runs():
    rows = np.random.default_rng(1).normal(size=(49_200, 2))
    known = encode_rows(make_table(rows))
    assert known.run_rows == 65
    assert match_rows(make_table(rows[-2000:]), known).is_known.mean() > 0.9


@pytest.mark.parametrize("seed", range(20))
def test_rows_that_were_added_in_one_place_are_told_from_the_old_ones(seed):
    random = np.random.default_rng(seed)
    old, added = ROWS[: random.integers(400, 1200)], ROWS[1200:]
    start, place = sorted(random.integers(0, len(old) - 160, 2))
    if seed % 2:
        start, place = 0, len(old)
    match = match_rows(
        make_table(old[start:place], added, old[place:]), encode_rows(make_table(old))
    )
    is_added = np.isin(np.arange(len(match.is_new)), place - start + np.arange(400))
    assert not (match.is_known & is_added).any()
    if place - start > 128:  # a shorter piece may hold no whole run
        assert not (match.is_new & ~is_added).any()
    assert match.is_new[is_added].sum() >= (400 if seed % 2 else 272)


def test_rows_that_were_added_all_over_leave_holes():
    known = encode_rows(make_table(ROWS[:1200]))
    places = np.random.default_rng(0).integers(0, 1200, 15)
    scattered = np.insert(ROWS[:1200], places, ROWS[-15:], 0)
    assert match_rows(make_table(scattered), known).may_hide_known
    assert not match_rows(make_table(ROWS[200:]), known).may_hide_known


def hash_rows(rows: np.ndarray) -> bytes:
    digests = (hashlib.sha256(row.astype("<f4").tobytes()).digest()[:8] for row in rows)
    return hashlib.sha256(b"".join(digests)).digest()[:4]


def test_each_hash_covers_64_different_rows_that_no_other_covers():
    common = np.zeros((15, 4), "f4")
    table = make_table(common, ROWS[:1], common, ROWS[1:128], ROWS[:5])
    known = encode_rows(table)
    runs = (np.concatenate([common[:1], ROWS[:63]]), ROWS[63:127])
    assert (base64.b64decode(known.hashes), known.tail_rows) == (b"".join(map(hash_rows, runs)), 1)
    assert encode_rows(make_table(ROWS[:9].repeat(9, axis=0))) is None
    grown = make_table(common, ROWS[:1], common, ROWS[1:128], ROWS[:5], ROWS[200:210])
    assert match_rows(grown, known).is_new.tolist() == [False] * 163 + [True] * 10


def test_a_table_without_a_known_run_may_hide_known_rows_only_if_it_could_have_grown():
    known = encode_rows(make_table(ROWS[:300][np.arange(300) % 10 > 0]))
    assert match_rows(make_table(ROWS[:300]), known).may_hide_known
    assert not match_rows(make_table(ROWS[300:400]), known).may_hide_known
