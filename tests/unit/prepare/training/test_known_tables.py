"""A training's table is known in any order and after it has grown, and a new table is not."""

from __future__ import annotations

import base64
import hashlib
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from tinymlaas.contract.front_ends.sensor import KnownRecordings, KnownRows
from tinymlaas.contract.job.training import Training
from tinymlaas.data.samples import DataSet, ReadOptions, Recording, read_for_training
from tinymlaas.models.known_recordings import Novelty, read_known_recordings
from tinymlaas.prepare.training.fingerprints import check_novelty, encode_rows, match_rows
from tinymlaas.prepare.training.packing import pack_data_set, unpack_data_set


def make_table(*parts: np.ndarray) -> DataSet:
    rows = np.concatenate(parts).astype("f4")
    recordings = [Recording("table.csv", row[None], is_window=True) for row in rows]
    return DataSet(recordings, (), (), None, is_table=True)


def draw_patients(random: np.random.Generator, count: int) -> pd.DataFrame:
    """Return rows of coarse values, some of which repeat, as in a clinic's table."""
    columns = {
        "age": random.integers(20, 80, count),
        "smokes": random.integers(0, 2, count),
        "pressure": 5 * random.integers(20, 32, count),
        "label": random.choice(["ill", "well", "unsure"], count),
    }
    return pd.DataFrame(columns)


@pytest.mark.parametrize("count", [12, 40, 64, 100, 320])
def test_a_tables_file_is_known_in_each_form(tmp_path: Path, count: int) -> None:
    random = np.random.default_rng(count)
    old, new = draw_patients(random, count), draw_patients(random, count)
    path = tmp_path / "patients.csv"
    old.to_csv(path, index=False)
    data = read_for_training(path, None, ReadOptions(), Training(table=True))
    rows = encode_rows(unpack_data_set(pack_data_set(data)))
    known = KnownRecordings(rows=rows, columns=data.axes, axes=3)

    def check(*parts: pd.DataFrame) -> Novelty:
        pd.concat(parts).to_csv(path, index=False)
        return check_novelty(known, path, ReadOptions())

    shuffled, middle = old.sample(frac=1, random_state=0), count // 2
    forms = {
        "again": [old],
        "shuffled": [shuffled],
        "appended": [old, new],
        "inserted": [old[:middle], new, old[middle:]],
        "shuffled and grown": [new[:5], shuffled, new[5:]],
        **{f"by {column}": [old.sort_values(column)] for column in old},
    }
    assert [name for name, parts in forms.items() if check(*parts) is not Novelty.KNOWN] == []
    assert check(new) is Novelty.NEW


def test_no_table_of_new_rows_is_taken_for_known() -> None:
    """With four switches, nearly every table has the same 16 different rows."""
    random = np.random.default_rng(0)
    for levels in (2, 5, 40, 10_000):
        known = encode_rows(make_table(random.integers(0, levels, (100, 4))))
        for _ in range(250):
            table = make_table(random.integers(0, levels, (random.choice([40, 100, 130]), 4)))
            assert not match_rows(table, known).is_known.any()


def test_the_new_rows_beside_a_shuffled_table_are_told_exactly() -> None:
    random = np.random.default_rng(0)
    old, new = random.normal(size=(150, 3)), random.normal(size=(30, 3))
    shuffled = random.permutation(old)
    match = match_rows(make_table(shuffled[:70], new, shuffled[70:]), encode_rows(make_table(old)))
    assert np.flatnonzero(match.is_new).tolist() == list(range(70, 100))
    assert np.array_equal(match.is_known, ~match.is_new)
    assert not match.may_hide_known


@pytest.mark.parametrize(("count", "run_rows", "runs"), [(40, 40, 1), (127, 64, 1), (640, 64, 10)])
def test_a_run_has_64_rows_where_the_table_has_them(count: int, run_rows: int, runs: int) -> None:
    known = encode_rows(make_table(np.random.default_rng(0).normal(size=(count, 2))))
    assert (known.run_rows, len(base64.b64decode(known.hashes))) == (run_rows, 4 * runs)
    assert len(base64.b64decode(known.table_hash)) == 6


def test_the_runs_of_16_rows_that_0_9_0_has_stored_are_found() -> None:
    rows = np.random.default_rng(0).normal(size=(50, 3)).astype("<f4")
    digests = [hashlib.sha256(row.tobytes()).digest()[:8] for row in rows]
    runs = (b"".join(digests[start : start + 16]) for start in (0, 16, 32))
    hashes = base64.b64encode(b"".join(hashlib.sha256(run).digest()[:4] for run in runs))
    mark = b'trained by tinymlaas on: {"rows":{"run_rows":16,"hashes":"%b","tail_rows":2}}\n'
    known = read_known_recordings(mark % hashes).rows
    assert isinstance(known, KnownRows)
    match = match_rows(make_table(rows[10:], rows[:5] + 1), known)
    assert np.flatnonzero(match.is_known).tolist() == list(range(6, 38))
    assert np.flatnonzero(match.is_new).tolist() == list(range(40, 45))
