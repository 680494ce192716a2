"""Measures a wider tolerance for models that are unusually sensitive to float rounding.

The reference runs the golden inputs again with noise of the size of rounding errors, and a multiple
of what that moves the outputs becomes the tolerance. For int8 weights, the reference also runs with
each such layer's inputs rounded to 16 bits of their peak, as the kernels round them.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import numpy as np

from tinymlaas import sandbox
from tinymlaas.contract.errors import CompilerCrashed, Rejection
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.arrays import Array
from tinymlaas.models.numerics import FLOAT32_TOLERANCE, is_discrete, value_range
from tinymlaas.models.tolerance import QUANTIZED_TOLERANCE, float_tolerances, has_only_float32
from tinymlaas.module.golden_vectors import Vectors, split_samples
from tinymlaas.module.verify.reference.front_ends import to_network_inputs
from tinymlaas.module.verify.reference.noisy_models import NOISE_MARGIN
from tinymlaas.module.verify.reference.rounding_tolerance import has_dynamic_range
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.module.verify.reference.stepwise.tensor_comparison import measure_output_noise
from tinymlaas.module.verify.sample_errors import sample_errors
from tinymlaas.sandbox import WorkKind
from tinymlaas.workers.build.verification.reference_outputs import measure_tolerance

MAX_FLOAT_TOLERANCE = 0.01
"""The widest measured tolerance, as a share of the range, of a model that rounds to no steps."""


def measure_golden_tolerance(
    files: ModelFiles, reference: str, golden: Vectors, *, only_dynamic_range: bool = False
) -> float:
    """Return how far rounding alone moves the `golden` outputs, as a share of their range.

    It is 0 for a model that gets no such tolerance. With `only_dynamic_range`, a model gets
    one only if its layers round their inputs in each call, as those with int8 weights do.
    """
    summary = files.summary
    if files.quantised or not has_only_float32(summary.outputs):
        return 0.0
    dynamic = summary.format is ModelFormat.TFLITE and sandbox.call(
        has_dynamic_range, files, step=WorkKind.REFERENCE, what="the reference"
    )
    if only_dynamic_range and not (dynamic or summary.int8_weights):
        return 0.0
    rounding_errors = measure_tolerance(files, reference, golden, sequence=True)
    # Comparing the outputs with themselves gives just the range of each sample and output.
    scales = sample_errors(golden.outputs, golden.outputs, golden.outputs, stepped=False).scale
    is_float_output = [bool(tolerance) for tolerance in float_tolerances(summary.outputs)]
    share = float((rounding_errors / scales)[:, is_float_output].max(initial=0.0))
    # Two digits keep the last bits of this machine's reference out of the certificate.
    return min(float(f"{share:.2g}"), QUANTIZED_TOLERANCE if dynamic else MAX_FLOAT_TOLERANCE)


def measure_rerun_tolerance(
    files: ModelFiles, expected: Vectors, module_outputs: Sequence[Array], golden: Vectors
) -> float:
    """Return the tolerance for later checks of a module against its stored `golden` outputs.

    This is for modules that were verified in segments between their quantised tensors.

    Another C compiler, or an image's own math.h, may round a float to the next step. The measure
    is how far noise moves these outputs, or how far `module_outputs` are from `expected`.
    """
    specs = files.summary.outputs
    bounds = float_tolerances(specs)
    errors = sample_errors(expected.outputs, module_outputs, golden.outputs, stepped=False)
    # Each output's largest error, counting only those beyond the usual float tolerance.
    errors_by_output = (errors.absolute * errors.exceeding(bounds)).max(axis=0)
    inputs = to_network_inputs(
        files.summary.front_end, split_samples(golden.inputs, golden.samples)
    )
    with suppress(Rejection):  # an input lies at the end of what the model takes
        by_noise = sandbox.call(
            measure_output_noise,
            files.static,
            files.summary,
            inputs,
            step=WorkKind.REFERENCE,
            what="the reference",
        )
        if len(by_noise) != len(specs):
            raise CompilerCrashed(
                "the reference interpreter, which computes the expected outputs, returned "
                "invalid estimates of its rounding error"
            )
        errors_by_output = np.fmax(errors_by_output, by_noise)
    shares = [
        NOISE_MARGIN * error / value_range([values])
        for spec, error, values in zip(specs, errors_by_output, golden.outputs, strict=True)
        if not is_discrete(spec)
    ]
    return min(float(f"{max([FLOAT32_TOLERANCE, *bounds, *shares]):.2g}"), QUANTIZED_TOLERANCE)
