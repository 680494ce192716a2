"""Compares a module's outputs and inner tensors with the reference's.

The reference runs in *stretches*: each continues from a quantised tensor of the module, so that
rounding errors do not accumulate. A tensor's *position* is its index among the module's outputs
followed by its inner tensors. A rounding is *hidden* if the module does not expose its result. A
value is at a *tie* if it lies halfway between two quantisation steps.

Each tensor has a `Precision`. From the strictest to the loosest: EXACT; CLOSE, after float
rounding; UNLESS_TIED, after a hidden quantiser; LOOSE, after a hidden integer layer that may round
in its own way.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property

import numpy as np

from tinymlaas.contract.errors import Rejection
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.contract.module.compiler import Tap
from tinymlaas.contract.module.manifest import Numerics
from tinymlaas.models.arrays import Array
from tinymlaas.models.numerics import (
    QUANTIZED_STEPS,
    QUANTIZED_TOLERANCE,
    compare,
    is_discrete,
)
from tinymlaas.models.reference import count_computed_tensors
from tinymlaas.module.golden_vectors import stack
from tinymlaas.module.verify.layer_differences import relative_rounding_error
from tinymlaas.module.verify.reference.noisy_models import NOISE_PATTERNS, choose_noise_margins
from tinymlaas.module.verify.reference.stepwise.onnx_stretches import OnnxStretches
from tinymlaas.module.verify.reference.stepwise.rules import Expected, Precision, Samples, Stretches
from tinymlaas.module.verify.reference.stepwise.tflite_stretches import Promises, TfliteStretches
from tinymlaas.module.verify.sample_errors import max_differences, sample_errors

# A value within this many steps of a tie always counts as tied. That is a few ULPs of the largest
# 8-bit value in float32.
_MIN_TIE_STEPS = 2e-4


@dataclass(frozen=True)
class StepwiseResult:
    """The comparison of a module's tensors with the reference's.

    Attributes:
        compared: The compared tensors' indices in the list of the module's outputs and inner
            tensors.
        numerics: Each compared tensor's errors. They exceed the tolerance only if it is wrong.
        loose: For each compared tensor, whether it depends on a hidden rounding.
        outputs: The expected outputs, each as (samples, …). A loose output has the reference's
            values, for a later check with the tolerance for quantised outputs. The others have the
            module's own values.
        inconclusive: The number of samples that pass only because noise moves the reference too.
        tensors: The total number of tensors in the model.
    """

    compared: list[int]
    numerics: list[Numerics]
    loose: list[bool]
    outputs: list[Array]
    inconclusive: int
    tensors: int


def compare_stepwise(
    data: bytes,
    summary: ModelSummary,
    promises: Promises,
    inner_tensors: Sequence[Tap],
    inputs: Samples,
    module_tensors: Samples,
) -> StepwiseResult:
    """Compare a module's outputs and `inner_tensors` with the reference's.

    `module_tensors` has the module's values for each of the consecutive `inputs`. `data` is the
    model's file, and `promises` lists the operators for which the compiler promises TFLM's bits.

    Raises:
        UnsupportedModel: the reference cannot run the model in stretches.
    """
    model = _cut_model(data, summary, promises, inner_tensors, inputs)
    compared = sorted(model.rules)
    with np.errstate(all="ignore"):
        comparison = _Comparison(model, summary, inputs, module_tensors)
        numerics = [comparison.check_tensor(position) for position in compared]
    return StepwiseResult(
        compared=compared,
        numerics=numerics,
        loose=[model.rules[position].precision > Precision.CLOSE for position in compared],
        outputs=comparison.outputs,
        inconclusive=int(comparison.inconclusive.sum()),
        tensors=count_computed_tensors(data, summary.format),
    )


def measure_output_noise(data: bytes, summary: ModelSummary, inputs: Samples) -> list[float]:
    """Return how far float rounding errors can move each output, for a sequence of `inputs`.

    Raises:
        UnsupportedModel: the reference cannot run the model in stretches.
    """
    model = _cut_model(data, summary, (), (), inputs)

    def run(noise: int | None) -> Sequence[Array]:
        expectations = model.run(inputs, [()] * len(inputs), noise)
        return stack([[*expected.values.values()] for expected in expectations])

    with np.errstate(all="ignore"):
        plain = run(None)
        moved = [max_differences(plain, run(pattern)) for pattern in range(NOISE_PATTERNS)]
    return [float(distance) for distance in np.max(moved, axis=(0, 1))]


def _cut_model(
    data: bytes,
    summary: ModelSummary,
    promises: Promises,
    inner_tensors: Sequence[Tap],
    inputs: Samples,
) -> Stretches:
    if summary.format is ModelFormat.ONNX:
        return OnnxStretches(data, summary, inner_tensors, inputs[0])
    return TfliteStretches(data, summary, inner_tensors, promises)


@dataclass(frozen=True)
class _Leeway:
    """The extra tolerance that float rounding justifies, for each sample.

    Attributes:
        tensors: How far rounding can move each tensor.
        tied: Whether a value is so near a tie that it could be quantised either way.
    """

    tensors: dict[int, Array]
    tied: Array


class _Comparison:
    """Compares a module's tensors with the reference's one by one, allowing for rounding.

    It collects the `outputs` and the `inconclusive` samples for a `StepwiseResult`.
    """

    def __init__(
        self, model: Stretches, summary: ModelSummary, inputs: Samples, module_tensors: Samples
    ) -> None:
        self._model = model
        self._specs = summary.outputs
        self._stateful = summary.stateful
        self._inputs = inputs
        self._shown = module_tensors  # for each sample, the outputs and then the inner tensors
        self._expected = model.run(inputs, module_tensors)
        self.outputs: list[Array] = []
        self.inconclusive = np.zeros(len(inputs), bool)

    def check_tensor(self, position: int) -> Numerics:
        """Compare one of the module's tensors with the reference's, and return its errors.

        The errors exceed the returned tolerance only if rounding cannot explain them.
        """
        rule = self._model.rules[position]
        actual = np.stack([sample[position] for sample in self._shown])
        reference_values = np.stack([expected.values[position] for expected in self._expected])
        # Step 1: measure the errors. `errors` are reported, and `decisive_errors` are judged. For
        # an integer tensor the latter are taken against the reference's values before rounding.
        numerics = compare([[reference_values]], [[actual]], [0.0])
        errors = sample_errors([reference_values], [actual], [reference_values], stepped=False)
        if reference_values.dtype.kind == "f":
            relative_bound = relative_rounding_error([reference_values])
            decisive_errors = errors
        else:
            relative_bound = 0.0
            target = np.stack([_targets(expected)[position] for expected in self._expected])
            target = np.where(np.isnan(target), actual, target)  # no format defines a quantised NaN
            decisive_errors = sample_errors([target], [actual], [target], stepped=True)
        # Step 2: find the samples beyond the rule's tolerance. Column 0 is this one tensor.
        over_tolerance = decisive_errors.exceeding([relative_bound], rule.allowed)[:, 0] & (
            errors.absolute[:, 0] > 0
        )
        wrong = over_tolerance
        # Step 3: excuse the samples whose error is no more than noise causes in the reference.
        # A sample is undecided if a rounding that the module does not expose may explain its error.
        undecided = np.full(len(actual), rule.precision is Precision.LOOSE)
        if over_tolerance.any() and Precision.EXACT < rule.precision < Precision.LOOSE:
            leeway = self._leeway.tensors[position][:, None]
            wrong = (
                over_tolerance
                & decisive_errors.exceeding([relative_bound], rule.allowed + leeway)[:, 0]
            )
            if rule.precision is Precision.UNLESS_TIED:
                undecided = wrong & self._leeway.tied
            self.inconclusive |= over_tolerance & (undecided | ~wrong)
        # Step 4: excuse the undecided samples. An output's are left to a later check, and an
        # integer inner tensor's are excused only if they are not far off.
        if position < len(self._specs):
            wrong = wrong & ~undecided
            if rule.precision is Precision.LOOSE or not is_discrete(self._specs[position]):
                actual[undecided] = reference_values[undecided]
            # `StepwiseResult` describes which values these are.
            self.outputs.append(actual)
        elif reference_values.dtype.kind == "f":  # the quantiser's result is compared too
            wrong = wrong & ~undecided
        else:
            is_far_off = errors.absolute > np.maximum(
                QUANTIZED_STEPS, QUANTIZED_TOLERANCE * errors.scale
            )
            wrong = wrong & (is_far_off[:, 0] | ~undecided)
        if not wrong.any():
            return numerics.model_copy(
                update={"tolerance": max(relative_bound, numerics.max_rel_error)}
            )
        return Numerics(
            max_abs_error=errors.absolute[wrong].max(),
            max_rel_error=errors.relative[wrong].max(),
            bit_exact=False,
            tolerance=relative_bound,
        )

    @cached_property
    def _leeway(self) -> _Leeway:
        """The extra tolerance for each tensor and sample, from rerunning the model with noise.

        It is computed only when a tensor fails its normal tolerance.
        """
        count = len(self._inputs)
        tensors = {position: np.zeros(count) for position in self._model.rules}
        hidden = {key: np.full(count, _MIN_TIE_STEPS) for key in self._expected[0].hidden}
        targets = [*map(_targets, self._expected)]
        steps = [expected.hidden for expected in self._expected]
        # For each sample, the factor between the change that noise causes and the allowed error.
        margins = choose_noise_margins(self._inputs, linked=self._stateful)
        for pattern in range(NOISE_PATTERNS):
            try:
                noisy = self._model.run(self._inputs, self._shown, pattern)
            except Rejection:  # a sample lies at the end of what the model takes
                continue
            _widen_leeway(tensors, margins, targets, [*map(_targets, noisy)])
            _widen_leeway(hidden, margins, steps, [expected.hidden for expected in noisy])
        tied = np.zeros(count, bool)
        for key, leeway in hidden.items():
            # A value in quantisation steps is at a tie if its fraction is 0.5.
            distances = [
                np.abs(sample_steps[key] % 1 - 0.5).min(initial=np.inf) for sample_steps in steps
            ]
            tied |= ~(np.array(distances) > leeway)  # also true for NaN
        # If the state carries a tie's effect on, all samples after a tied one count as tied.
        return _Leeway(
            tensors, np.logical_or.accumulate(tied) if self._model.ties_persist else tied
        )


def _targets(expected: Expected) -> dict[int, Array]:
    """Return the values that tolerances apply to: the unrounded ones, where there are any."""
    return expected.values | expected.unrounded


def _widen_leeway(
    leeway: dict[int, Array],
    margins: Array,
    plain: Sequence[Mapping[int, Array]],
    noisy: Sequence[Mapping[int, Array]],
) -> None:
    """Raise each `leeway` to `margins` times the distance of the `noisy` run from the `plain`."""
    for key, current_leeway in leeway.items():
        before = np.stack([sample[key] for sample in plain])
        after = np.stack([sample[key] for sample in noisy])
        leeway[key] = np.maximum(current_leeway, margins * max_differences([before], [after])[:, 0])
