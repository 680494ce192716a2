"""Whole journeys: from a model or recordings, by public commands, to the answers of firmware.

scripts/reference_journeys.py lists them, and the manual's table of pairs is made from that list.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from scripts import reference_journeys as table
from scripts.reference_journeys import Delivery, Gap, Input, Journey, Numbers, Source
from tests.integration.journeys.deliveries import run_firmware
from tests.integration.journeys.projects import (
    ModelProject,
    RecordingsProject,
    Refused,
    start_project,
)
from tests.integration.journeys.sensor import WINDOW
from tests.support.cli.runner import Cli
from tests.support.optional import needs

MIN_SAME_CLASS = 0.9
# The mean difference of a probability from the original model's.
MAX_ERROR = {
    Numbers.FLOAT: 0.001,
    Numbers.INT8: 0.02,
    Numbers.MIXED: 0.02,
    Numbers.COMPRESSED: 0.05,
}


@pytest.fixture
def cli(cli: Cli, tmp_path_factory: pytest.TempPathFactory) -> Cli:
    """All journeys share a store, so those that differ only in their delivery build once."""
    folder = tmp_path_factory.getbasetemp() / "journeys"
    cli.environment["TINYMLAAS_STORE"] = str(folder / "store")
    cli.environment["TINYMLAAS_KEYS"] = str(folder / "keys")
    return cli


def name_journey(journey: Journey) -> str:
    words = [choice.name.lower() for choice in journey.choices]
    words += [flag for flag in ("long_memory", "through_tflm") if getattr(journey, flag)]
    return "-".join(words)


def check_kind_of_module(journey: Journey, result: dict[str, Any]) -> None:
    """Fail if the job has chosen other numbers or features than the journey stands for."""
    chosen = result["candidates"][result["chosen"]]
    if journey.source is Source.RECORDINGS:
        design = result["training"]["design"]
        # A trained int8 model scales its channels in float.
        assert design["int8"] == (journey.numbers is Numbers.MIXED), design
        assert bool(design["features"]) == (journey.input is Input.FEATURES), design
    elif journey.long_memory:  # its state must not be int8
        assert chosen.get("mixed") or chosen.get("int8_weights")
    elif journey.numbers is Numbers.COMPRESSED:
        assert chosen.get("compression")
    else:
        assert chosen.get("mixed", False) == (journey.numbers is Numbers.MIXED)
        assert chosen["bit_exact"] or journey.numbers is not Numbers.INT8


def make_update(project: ModelProject | RecordingsProject) -> Path | None:
    """Return the image that the journey's firmware installs, if it installs one."""
    if project.journey.delivery is Delivery.IMAGE:
        project.run("image", project.module)
        return project.module.with_suffix(".tmi")
    if project.journey.delivery is Delivery.NEW_WEIGHTS:
        project.change_movements()
        return project.make_weights()
    return None


def compare_answers(journey: Journey, scores: np.ndarray, expected: np.ndarray) -> None:
    assert scores.shape == expected.shape
    assert len(set(expected.argmax(1))) == expected.shape[1], "a constant answer must not pass"
    same = np.mean(scores.argmax(1) == expected.argmax(1))
    error = np.abs(scores - expected).mean()
    assert same >= MIN_SAME_CLASS
    assert journey.source is Source.RECORDINGS or error <= MAX_ERROR[journey.numbers]


@pytest.mark.wide("onnx-float-features-cmake", "onnx-float-plain-new_weights")
@pytest.mark.parametrize("journey", table.WORKING, ids=name_journey)
def test_firmware_answers_like_the_users_model_or_labels(journey: Journey, cli: Cli) -> None:
    if journey.source in (Source.OBJECT, Source.TFLITE, Source.C_ARRAY):
        needs("tensorflow", "quantize")
    project = start_project(journey, cli)
    result = project.make_module()
    check_kind_of_module(journey, result)
    assert "give real samples" not in str(result.get("notes")), "the job was given some"
    image = make_update(project)

    recording = project.sensor.record(takes=9, seed=5)
    scores = run_firmware(project, recording, image)
    first_full_window = WINDOW // project.hop - 1
    compare_answers(journey, scores[first_full_window:], project.expect_scores(recording))

    if journey.delivery is Delivery.NEW_WEIGHTS:  # the module's --min-accuracy holds for them
        image.unlink()
        with pytest.raises(Refused, match=r"accuracy.* 90(\.0+)?%"):
            project.make_weights(ruined=True)
        assert not image.exists()


@pytest.mark.wide("recordings-int8-features-cmake")
@pytest.mark.parametrize("gap", table.REFUSED, ids=lambda gap: name_journey(gap.journey))
def test_first_command_refuses_a_pair_and_says_what_to_do(gap: Gap, cli: Cli) -> None:
    project = start_project(gap.journey, cli)
    with pytest.raises(Refused, match=re.escape(gap.reason)):
        project.make_module()
    assert not project.module.exists()


def test_table_is_not_written_if_a_pair_has_no_journey(monkeypatch: pytest.MonkeyPatch) -> None:
    assert "| recordings | yes |" in table.section()
    monkeypatch.setattr(table, "WORKING", table.WORKING[1:])
    with pytest.raises(LookupError, match="no journey has both live object and"):
        table.section()
