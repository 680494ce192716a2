"""Runs a quantised model, and measures how far each of its outputs is from the float one."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import log10

import numpy as np

from tinymlaas.contract.results.quantisation import OutputError
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.models.arrays import Array, Run
from tinymlaas.models.numerics import value_range
from tinymlaas.models.quantising import quantised, to_real_values
from tinymlaas.models.reference import Reference

Outputs = list[list[Array]]
"""A list for each sample, with an array for each output."""
Play = Callable[[Run], Outputs]
"""Takes a model's `Run` function, feeds it some samples or a recording, and returns its outputs."""


def with_real_values(run: Run, inputs: Sequence[TensorSpec], outputs: Sequence[TensorSpec]) -> Run:
    """Wrap the `run` of a quantised model, so that it takes and returns real numbers."""

    def run_real(sample: Sequence[Array]) -> list[Array]:
        answer = run([quantised(x, spec) for x, spec in zip(sample, inputs, strict=True)])
        return [to_real_values(y, spec) for y, spec in zip(answer, outputs, strict=True)]

    return run_real


def run_each(samples: Sequence[Sequence[Array]], run: Run) -> Outputs:
    """Return the outputs of a model for `samples` that do not depend on each other."""
    return [list(run(sample)) for sample in samples]


def run_quantised(
    reference: Reference,
    samples: Sequence[Sequence[Array]],
    inputs: Sequence[TensorSpec],
    outputs: Sequence[TensorSpec],
) -> Outputs:
    """Return the real-valued outputs of a quantised model on real-valued samples."""
    return run_each(samples, with_real_values(reference.run, inputs, outputs))


def output_errors(
    expected: Outputs, actual: Outputs, outputs: Sequence[TensorSpec]
) -> tuple[OutputError, ...]:
    """Return the error statistics of each output over all samples."""
    return tuple(
        _measure(spec.name, _stack_output_rows(expected, index), _stack_output_rows(actual, index))
        for index, spec in enumerate(outputs)
    )


def total_error(expected: Outputs, actual: Outputs) -> float:
    """Return the sum of all outputs' RMS errors, each as a share of its range."""
    return sum(
        _measure(
            "", _stack_output_rows(expected, index), _stack_output_rows(actual, index)
        ).rms_error
        for index in range(len(expected[0]))
    )


def _stack_output_rows(outputs: Outputs, index: int) -> Array:
    return np.stack([np.ravel(sample[index]) for sample in outputs]).astype(np.float64)


def _measure(name: str, expected: Array, actual: Array) -> OutputError:
    """Return one output's errors as shares of its range, and its signal-to-noise ratio in dB."""
    error = np.abs(actual - expected)
    spread = value_range([expected])
    noise = float(np.mean(error**2))
    signal = float(np.mean(expected**2))
    return OutputError(
        name=name,
        range=spread,
        max_error=float(error.max()) / spread,
        mean_error=float(error.mean()) / spread,
        rms_error=noise**0.5 / spread,
        sqnr_db=10 * log10(signal / noise) if noise and signal else None,
    )
