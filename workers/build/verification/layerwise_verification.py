"""Verifies the module of a mixed or quantised model in stretches; see `reference.stepwise`.

A stretch is the part of a model between two quantised tensors that the module shows. The reference
restarts from each, so that errors do not accumulate. A rounding is "hidden" if the module does not
show its result.

A second build keeps the tensors between the layers, and must give the same outputs. It runs on the
host if the board is too small, or for a quantised ONNX model from 50 million MACs. If such a large
model's outputs there are not those of the simulated core, its layers take a second simulation.

An NPU or FPGA keeps no tensors, so the layers of an ONNX model's int8 TFLite conversion are
compared instead, if that gives the same outputs.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from math import inf

from tinymlaas.contract.errors import Failure, Rejection
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.manifest import Layers
from tinymlaas.models.numerics import compare, is_discrete, is_within, tolerances
from tinymlaas.module.golden_vectors import Vectors, split_samples
from tinymlaas.module.toolchain.firmware import CannotLink
from tinymlaas.module.verify.machines import CannotSimulate
from tinymlaas.module.verify.reference.budget import GOLDEN_SAMPLES
from tinymlaas.workers.build.verification.layer_batches import ProbeResult
from tinymlaas.workers.build.verification.layer_probe import (
    CannotProbe,
    DebugBuildMismatch,
    LayerProbe,
    Outputs,
)
from tinymlaas.workers.build.verification.reference_outputs import Reference

_IN_FLOAT = "--compiler native --option integer-onnx=off computes in float32, as the reference does"


@dataclass(frozen=True)
class LayerwiseResult:
    """The result of verifying a module in stretches.

    Attributes:
        layers: The errors of its inner tensors; None if it shows only its outputs.
        outputs: What its outputs have yet to be compared with; see `StepwiseResult`.
        bounds: The tolerance of each output in that comparison.
        whole: Whether the module shows the result of every rounding that may differ.
        inconclusive: The number of samples that pass only since rounding moves the reference too.
        on_host: Whether the layers were computed by code for the host, and not for the target.
    """

    layers: Layers | None
    outputs: Outputs
    bounds: Sequence[float]
    whole: bool
    inconclusive: int
    on_host: bool


def verify_each_layer(
    probe: LayerProbe, reference: Reference, outputs: Outputs, golden: Vectors, *, generated: bool
) -> LayerwiseResult | None:
    """Verify each stretch of a module; return None if its model cannot be cut into any.

    If the inputs are `generated`, they begin with the `golden` ones. Outputs that follow a hidden
    rounding are checked here only for those.

    Raises:
        Failure: a layer or an output is wrong; names the first.
    """
    probed = _compare_stretches(probe, reference, outputs)
    if probed is None or (stepwise := probed.stepwise) is None:
        return None
    # `beyond` is the first layer that differs by more than rounding explains.
    if (layer := probed.layers.beyond) is not None:
        errors = layer.numerics
        is_float = bool(errors.tolerance)
        share = f"{errors.max_rel_error:.2g} of its range"
        steps = f"{errors.max_abs_error:g} step{'s' * (errors.max_abs_error != 1)}"
        raise _mismatch_error(
            probe,
            reference,
            f"from the same inputs, layer {layer.layer} {layer.operator} {layer.tensor!r} is off "
            f"by {share if is_float else steps}",
        )
    # The layers are right, so check the outputs. `probed.rows` is empty if no layer was compared.
    specs = probe.job.task.summary.outputs
    expected = split_samples(stepwise.outputs, len(outputs))
    results = stepwise.numerics[: len(specs)]
    if generated:
        golden_expected = expected[:GOLDEN_SAMPLES]
        quantised_bounds = tolerances(specs, golden_expected, stepped=True)
        results.append(compare(golden_expected, outputs[:GOLDEN_SAMPLES], quantised_bounds))
    for numerics in results:
        if not is_within(numerics):
            subject = "after its last quantised layer it" if probed.rows else "an output"
            error_text = (
                f"{numerics.max_rel_error:.2g} of the range, allowed {numerics.tolerance:.2g}"
            )
            raise _mismatch_error(probe, reference, f"{subject} is off by {error_text}")
    bounds = tolerances(specs, [stepwise.outputs, golden.outputs], stepped=True)
    if probed.rows:  # after a rounding that the module hides, the predicted class may differ
        bounds = [inf if is_discrete(s) else bound for s, bound in zip(specs, bounds, strict=True)]
    return LayerwiseResult(
        layers=probed.layers if probed.rows else None,
        outputs=expected,
        bounds=bounds,
        # A tensor is loose if it depends on a hidden rounding.
        whole=not any(stepwise.loose),
        inconclusive=stepwise.inconclusive,
        on_host=probed.on_host,
    )


def _compare_stretches(
    probe: LayerProbe, reference: Reference, outputs: Outputs
) -> ProbeResult | None:
    """Compare the module's layers. A TFLite model also has rules for its outputs alone."""
    is_onnx = probe.job.task.format is ModelFormat.ONNX
    try:
        if probe.can_compare_layers:
            return probe.compare_by_layer(reference.vectors, outputs)
    except DebugBuildMismatch as error:
        raise _mismatch_error(probe, reference, str(error)) from None
    except CannotProbe:
        pass
    except (CannotLink, CannotSimulate, Rejection):
        if is_onnx:
            raise
    if not is_onnx:
        with suppress(Rejection):  # only TFLM has some operators
            return probe.compare_stepwise(reference.vectors, outputs)
    return None


def _mismatch_error(probe: LayerProbe, reference: Reference, difference: str) -> Failure:
    task = probe.job.task
    in_integers = task.format is ModelFormat.ONNX and task.options.get("integer-onnx") != "off"
    advice = [_IN_FLOAT] if in_integers else []
    return Failure(
        f"{probe.job.compiler} gives different results from {reference.name}: {difference}", *advice
    )
