"""Runs a quantised model, and measures how far each of its outputs is from the float one."""

from __future__ import annotations

from collections.abc import Sequence
from math import log10

import numpy as np

from tinymlaas.contract.results.quantisation import OutputError
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.models.arrays import Array
from tinymlaas.models.numerics import value_range
from tinymlaas.models.quantising import quantised, to_real_values
from tinymlaas.models.reference import Reference

Outputs = list[list[Array]]
"""A list for each sample, with an array for each output."""


def run_quantised(
    reference: Reference,
    samples: Sequence[Sequence[Array]],
    inputs: Sequence[TensorSpec],
    outputs: Sequence[TensorSpec],
) -> Outputs:
    """Return the real-valued outputs of a quantised model on real-valued samples."""
    results = []
    for sample in samples:
        given = [quantised(v, spec) for v, spec in zip(sample, inputs, strict=True)]
        answer = reference.run(given)
        results.append([to_real_values(v, spec) for v, spec in zip(answer, outputs, strict=True)])
    return results


def output_errors(
    expected: Outputs, got: Outputs, outputs: Sequence[TensorSpec]
) -> tuple[OutputError, ...]:
    """Return the error statistics of each output over all samples."""
    return tuple(
        _measure(spec.name, _stack_output_rows(expected, index), _stack_output_rows(got, index))
        for index, spec in enumerate(outputs)
    )


def _stack_output_rows(outputs: Outputs, index: int) -> Array:
    return np.stack([np.ravel(sample[index]) for sample in outputs]).astype(np.float64)


def _measure(name: str, expected: Array, got: Array) -> OutputError:
    error = np.abs(got - expected)
    spread = value_range([expected])
    noise, signal = float(np.mean(error**2)), float(np.mean(expected**2))
    return OutputError(
        name=name,
        range=spread,
        max_error=float(error.max()) / spread,
        mean_error=float(error.mean()) / spread,
        rms_error=noise**0.5 / spread,
        sqnr_db=10 * log10(signal / noise) if noise and signal else None,
    )
