"""Of a large module's inputs, a simulated Linux core gets loud ones, and no flat one."""

from __future__ import annotations

import numpy as np

from tinymlaas.module.verify.reference.random_inputs import raise_contrast
from tinymlaas.workers.build.verification.core_and_host import choose_loud_inputs

NOISE = np.random.default_rng(0).standard_normal((1, 3, 20, 20), np.float32)
GOLDEN = [[NOISE], [-NOISE], [NOISE / 2], [0 * NOISE], [0 * NOISE + 1e6]]


def test_the_core_gets_the_loudest_input_and_the_loudest_that_is_partly_zero() -> None:
    half_zero = np.maximum(NOISE, 0)
    samples = [*GOLDEN, [half_zero], [16 * half_zero], [NOISE + 4096]]
    assert choose_loud_inputs(samples) == [7, 6]
    assert choose_loud_inputs([*samples, raise_contrast([NOISE])]) == [8, 6]


def test_a_typical_input_comes_before_a_flat_one() -> None:
    assert choose_loud_inputs([*GOLDEN, [16 * NOISE]]) == [5, 2]
