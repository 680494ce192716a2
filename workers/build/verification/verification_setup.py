"""What all steps of the verification of a module need, and the tolerances that follow from it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from tinymlaas.contract.job.jobs import CandidateJob
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.models.numerics import tolerances, value_range
from tinymlaas.models.onnx.quantised import has_quantised_activations
from tinymlaas.models.tolerance import quantised_tolerance
from tinymlaas.module.verify.reference.mixed_models import (
    find_dequantised_steps,
    has_quantised_layers,
)
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.module.verify.reference.singularities import Singularity
from tinymlaas.workers.build.verification.layer_probe import Outputs
from tinymlaas.workers.build.verification.reference_outputs import Reference
from tinymlaas.workers.compilers.interface import Compiler


@dataclass(frozen=True)
class VerificationSetup:
    """The module under verification, its model, and the rules for comparing their outputs.

    Attributes:
        job: The job that built the module.
        files: The model.
        compiler: The module's compiler. Without it, no layers can be compared.
        exact: Whether the compiler promises the reference's bits.
        cache: The folder of the toolchains' cache.
        machine: The name of the machine that ran the module, for messages.
        say: Reports progress.
        classes: The names of the model's classes, if it has any.
        excused: A difference is inconclusive if the input has this singularity, or a worse one.
            A singularity rates the huge, infinite or NaN values that the model computes.
        without_clamps: Whether the module is an older one that can take new weights, and whose
            floats overflow to infinity instead of stopping at the largest one.
        emulated: Whether the module computes quantised layers in float, whatever its compiler
            promises of others.
    """

    job: CandidateJob
    files: ModelFiles
    compiler: Compiler | None
    exact: bool
    cache: Path
    machine: str
    say: Callable[[str], None]
    classes: tuple[str, ...] = ()
    excused: Singularity = Singularity.OVERFLOW
    without_clamps: bool = False
    emulated: bool = False

    @property
    def summary(self) -> ModelSummary:
        """The model's inputs, outputs and operators."""
        return self.files.summary

    def requires_same_bits(self, reference: Reference) -> bool:
        """Return whether the module's outputs must equal those of `reference` bit for bit."""
        return self.exact and not self.emulated and reference.facts.exact

    def list_tolerances(self, reference: Reference, expected: Outputs) -> list[float]:
        """Return the allowed error of each output, as a share of its range."""
        bounds = tolerances(
            self.summary.outputs, expected, stepped=has_quantised_activations(self.summary)
        )
        if self.requires_same_bits(reference):
            return [0.0] * len(bounds)
        # A last DEQUANTIZE only scales integers, so its result may differ by as many steps.
        for index, step in self._dequantised_steps.items():
            real_range = value_range([sample[index] for sample in expected])
            bounds[index] = quantised_tolerance(real_range / step)
        return bounds

    @cached_property
    def _dequantised_steps(self) -> dict[int, float]:
        """The size of a step of each dequantised output, by its index among the module's."""
        if not has_quantised_layers(self.summary):
            return {}
        steps = find_dequantised_steps(self.files.static)
        if (stream := self.summary.stream) is not None:
            steps = tuple(steps[position] for position in stream.shown)
        return {index: step for index, step in enumerate(steps) if step}

    def can_use_float64(self, reference: Reference) -> bool:
        """Return whether a float64 evaluation of the model can serve as a second reference."""
        return not self.files.quantised and not self.requires_same_bits(reference)
