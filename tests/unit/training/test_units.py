"""Recordings in other units than a module's first ones are noticed."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.unit.training.example_reports import make_data, make_report
from tinymlaas.contract.errors import UsageError
from tinymlaas.reports.training import list_training_facts
from tinymlaas.training.units import check_units, measure_rms, restore_counts

MOTION = {"resolution": 1 / 4096}


@pytest.mark.parametrize(
    ("features", "factor", "codes"),
    [
        (MOTION, 1.5, []),
        (MOTION, 6.5, ["beyond-kept-range"]),
        (MOTION, 1 / 9.81, ["other-magnitude"]),
        (None, 9.81, ["other-magnitude"]),
    ],
)
def test_other_units_get_a_note(features, factor, codes):
    assert [x.code for x in check_units(make_data(factor), make_report(features))] == codes


def test_readings_that_the_module_would_clip_are_refused():
    with pytest.raises(UsageError, match="beyond the module's range of ±8"):
        check_units(make_data(9.81), make_report(MOTION))


def test_a_module_that_took_sound_as_counts_is_trained_on_counts_again():
    sound = replace(make_data(2**-15), is_audio=True)
    first = make_report(None, resolution=1)
    assert measure_rms(restore_counts(sound, first)) == first.rms
    assert restore_counts(sound, make_report(None, resolution=2**-15)) is sound


def test_the_summary_has_the_inputs_unit_and_what_was_held_out():
    facts = dict(list_training_facts(make_report(MOTION, held_out="files")))
    assert "steps of 1/4096" in facts["input"]
    assert "2 files" in facts["tested on"]
    assert "unproven" in dict(list_training_facts(make_report(None, held_out="parts")))
