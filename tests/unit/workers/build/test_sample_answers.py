"""Candidates of one model share the reference's answers on samples, and nothing else does."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from tests.support.scheduler.facts import summary
from tinymlaas.module.golden_vectors import Vectors
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.workers.build.sample_answers import SampleAnswers
from tinymlaas.workers.build.verification import reference_outputs
from tinymlaas.workers.build.verification.reference_outputs import Reference, ReferenceInfo


def test_the_reference_runs_once_for_each_model_and_set_of_samples(monkeypatch):
    def run_reference(files, samples):
        inputs = np.stack([tensor for (tensor,) in samples])
        return Reference(ReferenceInfo(name="r"), Vectors((inputs,), (2 * inputs,)))

    monkeypatch.setattr(reference_outputs, "reference_for_user_samples", run_reference)
    answers = SampleAnswers()
    model = ModelFiles(summary(), b"static")
    samples = [[np.ones(3, np.float32)], [np.zeros(3, np.float32)]]
    first = answers.get_or_compute(model, samples)
    assert answers.get_or_compute(replace(model), [[each.copy()] for (each,) in samples]) is first
    assert answers.get_or_compute(model, samples[::-1]).vectors.outputs[0][:, 0].tolist() == [0, 2]
    changes = ({"static": b"x"}, {"source": b"x"}, {"signature": "x"}, {"summary": summary(11)})
    for change in changes:
        assert answers.get_or_compute(replace(model, **change), samples) is not first
