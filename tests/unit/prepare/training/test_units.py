"""Recordings in other units than a module's first ones are noticed."""

from __future__ import annotations

import re
from dataclasses import replace

import numpy as np
import pytest

from tests.unit.prepare.training.example_reports import make_data, make_report
from tinymlaas.client.inference.magnitudes import MagnitudeMeter
from tinymlaas.client.reports.training import list_training_facts
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.sensor import Readings
from tinymlaas.contract.levels import level_of
from tinymlaas.contract.module.module_record import ModuleRecord
from tinymlaas.prepare.training.units import check_units, measure_rms, restore_counts

MOTION = {"resolution": 1 / 4096}


@pytest.mark.parametrize(
    ("features", "factor", "codes"),
    [
        (MOTION, 1.5, []),
        (MOTION, 6.5, ["beyond-kept-range"]),
        (MOTION, 1 / 4, ["other-magnitude"]),
        (None, 4, ["other-magnitude"]),
    ],
)
def test_another_magnitude_gets_a_note(features, factor, codes):
    notes = check_units(make_data(factor), make_report(features), accepts_magnitude=factor > 5)
    assert [x.code for x in notes] == codes


@pytest.mark.parametrize(("features", "factor"), [(MOTION, 1 / 9.81), (None, 9.81), (None, 1000)])
def test_other_units_are_refused_unless_that_is_accepted(features, factor):
    with pytest.raises(UsageError, match=f"are {re.escape(f'{factor:.3g}')} times as large"):
        check_units(make_data(factor), make_report(features))
    (note,) = check_units(make_data(factor), make_report(features), accepts_magnitude=True)
    assert note.code == "other-magnitude"


def test_a_turned_sensor_and_a_quiet_sound_are_not_other_units():
    upright = make_report(None).model_copy(update={"rms": (0.03, 0.03, 1.0)})
    (note,) = check_units(make_data(np.array([1.4, 0.04, 0.04])), upright)
    assert note.code == "other-magnitude"
    assert check_units(replace(make_data(0.1), is_audio=True), make_report(None))


@pytest.mark.parametrize(
    ("features", "factor", "labels", "means", "warns"),
    [
        (None, 2, None, (), False),
        (None, 9.81, None, (), True),
        (MOTION, 9.81, None, (), True),
        (MOTION, 1, [0, 1], (), False),
        (None, 0.1, [0, 0], (), False),
        (None, 0.1, [0, 1], (), True),
        (None, 0.1, None, (0, 0, 1), True),
    ],
)
def test_a_run_notices_readings_unlike_the_trainings(features, factor, labels, means, warns):
    readings = Readings(axes=3, count=32, means=means)
    meter = MagnitudeMeter(ModuleRecord(training=make_report(features), readings=readings))
    windows = [recording.readings for recording in make_data(factor).recordings]
    if features:
        windows = [(window * 4096).clip(-32768, 32767).astype("i2") for window in windows]
    assert meter.watch(len)([[window] for window in windows]) == 48
    assert [note.code for note in meter.list_warnings(labels)] == ["unlike-training"] * warns


def test_readings_that_the_module_would_clip_are_refused():
    with pytest.raises(UsageError, match="beyond the module's range of ±8") as refusal:
        check_units(make_data(9.81), make_report(MOTION))
    assert level_of(refusal.value.reasons[0]) == "stops"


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
