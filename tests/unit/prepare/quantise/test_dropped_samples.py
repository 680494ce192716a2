"""When a glitch is left out of the calibration, all that belongs to it goes with it."""

from __future__ import annotations

import numpy as np
import pytest

from tinymlaas.data.samples import Samples
from tinymlaas.prepare.quantise.calibration import CalibrationSet


@pytest.mark.parametrize("glitch", [1e4, -1e4])
def test_other_samples_keep_their_labels_groups_and_outputs(glitch: float) -> None:
    rows = np.arange(60)
    values = np.random.default_rng(0).normal(size=(60, 4)).astype(np.float32)
    values[7, 2] = glitch
    samples = Samples([[each] for each in values], labels=rows % 3, groups=rows % 5)
    given = CalibrationSet(samples, warnings=(), file_indices=tuple(10 * rows))
    cleaned, outputs = given.without_glitches([[row] for row in rows], ["y"])
    kept = np.delete(rows, 7)
    np.testing.assert_array_equal(np.concatenate(cleaned.samples.samples), values[kept])
    np.testing.assert_array_equal(cleaned.labels, kept % 3)
    np.testing.assert_array_equal(cleaned.samples.groups, kept % 5)
    np.testing.assert_array_equal(cleaned.file_indices, 10 * kept)
    np.testing.assert_array_equal(np.ravel(outputs), kept)
    assert "sample 70 has" in cleaned.warnings[0]
