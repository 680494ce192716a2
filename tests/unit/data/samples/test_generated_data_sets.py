"""A short run of `tests.fuzz.data_sets`, and proof that it notices a reader's faults."""

from __future__ import annotations

import pytest

from tests.fuzz.data_sets.checks import EXPLAINED, READ, check_case
from tests.fuzz.data_sets.mishaps import draw_case

READERS = "tinymlaas.data.samples"


# 181 is the first with FLAC files. In 333, only one of two sensors has dates beside its clock.
# In 133 a sensor has the stamps of packets, and in 493 its clock has an offset.
@pytest.mark.parametrize("seed", [*range(24), 133, 181, 333, 493])
def test_a_generated_set_is_read_rightly_or_refused_with_the_cause(seed, tmp_path):
    outcome, details = check_case(draw_case(seed), tmp_path)
    assert outcome in (READ, EXPLAINED), details


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "fault", "outcome"),
    [
        ("training_sets.role_rules.Column.holds", lambda *_: False, "wrong inputs"),
        ("training_sets.given_recordings.remove_copies", lambda x: x, "readings occur twice"),
        ("formats.file_formats.divide_by_columns", lambda table, *_: table, "takes are joined"),
        ("tables.captures.DamagedLines.is_slight", lambda *_: False, "refused"),
        ("tables.log_repairs.find_packets", lambda *_: None, "wrong rate"),
        ("tables.log_repairs._look_like_bursts", lambda *_: False, "wrong rate"),
        ("tables.takes.find_joined_takes", lambda _: (), "takes are joined"),
        ("training_sets.data_set_files.apply_label_lists", lambda *_, **__: None, "wrong takes"),
        ("folders.index_files._parse_row_number", lambda _: 3, "its index is refused"),
        ("training_sets.given_recordings._is_signal", lambda _: True, "does not stop"),
        ("folders.omissions._may_be_class", lambda *_: False, "does not stop"),
        (
            "training_sets.recording_reader.RecordingReader.yields_to_paths",
            lambda *_: False,
            "wrong takes",
        ),
    ],
)
def test_the_generator_finds_a_planted_fault(name, fault, outcome, tmp_path, monkeypatch):
    monkeypatch.setattr(f"{READERS}.{name}", fault)
    assert outcome in (check_case(draw_case(x), tmp_path / str(x))[0] for x in range(100))
