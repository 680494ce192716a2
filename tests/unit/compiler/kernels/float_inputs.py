"""Float inputs that are hard for integer arithmetic."""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from tests.support.compiler.operators.running import OPTIMISED

CHECKED = (*OPTIMISED, "-fsanitize=undefined", "-fsanitize-undefined-trap-on-error")
Draw = Callable[[np.random.Generator, tuple[int, ...]], np.ndarray]


def normal(rng, shape):
    return rng.standard_normal(shape)


def spread(least: int, most: int) -> Draw:
    """Numbers whose exponents lie anywhere between these."""
    return lambda rng, shape: np.ldexp(rng.uniform(-1, 1, shape), rng.integers(least, most, shape))


def sparse(share: float, draw: Draw = normal) -> Draw:
    return lambda rng, shape: np.where(rng.random(shape) < share, draw(rng, shape), 0)


def nearly_two(_, shape):
    """All significands are as large as they can be, and nothing cancels."""
    return np.full(shape, 2 - 2.0**-23)


def with_specials(rng, shape):
    specials = rng.choice([np.inf, -np.inf, np.inf, np.nan, -np.nan, -0.0], shape)
    return np.where(rng.random(shape) < 1 / shape[-1], specials, normal(rng, shape))


INPUTS = (
    normal,
    nearly_two,
    with_specials,
    sparse(0.0),
    sparse(0.05),
    sparse(0.5, spread(-12, 12)),
    spread(-40, 40),
    spread(-149, -120),
    spread(-149, 128),
    lambda rng, shape: -np.abs(normal(rng, shape)),
)
