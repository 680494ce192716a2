"""Drawn detectors get their true boxes or a question, and ties between scores hide no fault."""

from __future__ import annotations

import tempfile
from pathlib import Path

import numpy as np
import pytest

from tests.fuzz.graphs import detectors, raw_detectors
from tests.fuzz.graphs.detector_ends import CYCLE, FAMILIES, draw_detector
from tests.support.faults.faulty_module import FaultyModule
from tests.support.faults.planted_faults import make_native_job, without_sandbox
from tests.support.pairwise import choose_count
from tinymlaas.data.evaluate import score_columns
from tinymlaas.models.summary import inspect
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.workers.build.verification.output_verification import Verifier
from tinymlaas.workers.build.verification.reference_outputs import make_reference
from tinymlaas.workers.build.verification.verification_results import OutputMismatch


@pytest.mark.parametrize(
    "seeds",
    [
        [*range(0, 110, 11), CYCLE + 3],
        # The second cycle has scores in percent.
        pytest.param(range(CYCLE, choose_count(2, long=4) * CYCLE), marks=pytest.mark.slow),
    ],
    ids=["each family", "each format and type"],
)
def test_drawn_detectors_get_their_true_boxes_or_a_question(seeds):
    counts, faults = detectors.search(seeds)
    # `python -m tests.fuzz.graphs --cases 0 --only-detectors SEED` tries one again.
    assert not faults
    assert counts[detectors.RIGHT] > 3 * counts[detectors.ASKED] > 0


@pytest.mark.parametrize(
    "seeds",
    [
        (0, 4, 8, 9),
        pytest.param(
            [*range(choose_count(1, long=4) * raw_detectors.CYCLE), 60, 4896],
            marks=pytest.mark.slow,
        ),
    ],
    ids=["each kind", "each format and type"],
)
def test_raw_heads_get_their_true_boxes_from_a_description_and_none_without(seeds):
    counts, faults = detectors.search(seeds, raw=True)
    assert not faults
    assert counts[detectors.RIGHT] >= 3 * len(seeds)


def test_the_search_finds_a_rule_that_takes_any_column_for_a_score(monkeypatch):
    choose = score_columns.ScoreColumnChooser.choose

    def take_all(self):
        reading = choose(self).reading
        class_count = self._column_count - reading.skipped
        return score_columns.ScoreColumns(reading._replace(class_count=class_count))

    monkeypatch.setattr(score_columns.ScoreColumnChooser, "choose", take_all)
    assert any("boxes for 3 objects" in line for line in detectors.search(range(4))[1])


@pytest.mark.slow
@pytest.mark.parametrize("first_seed", [0, len(FAMILIES), CYCLE, CYCLE + len(FAMILIES)])
@pytest.mark.parametrize("family", ["best candidates", "best scores", "suppression"])
def test_a_float_model_that_selects_is_verified_and_a_wrong_number_is_noticed(family, first_seed):
    """Its saturated and its equal cells tie in many of the generated inputs."""
    data = draw_detector(first_seed + list(FAMILIES).index(family)).file
    with tempfile.TemporaryDirectory() as folder, without_sandbox():
        inspected = inspect(data, "model")
        files = ModelFiles(inspected.summary, inspected.model, data)
        job = make_native_job(files, {})
        reference = make_reference(files)
        module = FaultyModule(job.task, inspected.model, Path(folder), "-O0")
        outputs = [sample for sample, _ in module.run(reference.samples)]
        verifier = Verifier(
            job=job,
            files=files,
            compiler=None,
            exact=False,
            cache=Path(),
            machine="host",
            say=lambda _: None,
        )
        verifier.verify_generated_inputs(reference, outputs)
        for number, spec in enumerate(inspected.summary.outputs):
            for element in range(min(spec.shape[-1], 6)):
                wrong_outputs = [[np.copy(output) for output in sample] for sample in outputs]
                for sample in wrong_outputs:
                    sample[number].flat[element] += 1
                with pytest.raises(OutputMismatch):
                    verifier.verify_generated_inputs(reference, wrong_outputs)
