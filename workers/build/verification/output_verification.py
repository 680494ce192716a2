"""Compares a module's outputs with the reference runtime's, and reports the test coverage.

Golden vectors are the first few test inputs with their expected outputs, which a module stores. A
stretch is a part of the model between two quantised tensors, which is compared by itself. The
export check says whether the model file was compared with the framework's model that it was
exported from.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from tinymlaas.contract.compiler_names import TFLM, TFLM_ARM
from tinymlaas.contract.job.jobs import CandidateJob
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.contract.module.coverage import Coverage
from tinymlaas.contract.module.export_check import NOT_CHECKED, ExportCheck
from tinymlaas.contract.module.manifest import BY_OUTPUTS, Layers, Numerics
from tinymlaas.models import export_mark
from tinymlaas.models.numerics import FLOAT32_TOLERANCE, compare
from tinymlaas.models.tflite import tflm_host
from tinymlaas.module.golden_vectors import Vectors, split_samples, stack
from tinymlaas.module.verify.reference.budget import GOLDEN_SAMPLES
from tinymlaas.module.verify.reference.runners import FLOAT64
from tinymlaas.module.verify.sample_errors import measure_rms_error
from tinymlaas.workers.build.verification.arena_comparison import ArenaView
from tinymlaas.workers.build.verification.golden_comparison import (
    choose_golden_vectors,
    verify_end_to_end,
)
from tinymlaas.workers.build.verification.layer_probe import Outputs, is_mixed, list_exact_operators
from tinymlaas.workers.build.verification.reference_outputs import Reference
from tinymlaas.workers.build.verification.sample_comparison import check_each_sample
from tinymlaas.workers.build.verification.stretch_comparison import (
    describe_method,
    prepare_reruns,
    verify_in_stretches,
    with_achievable_tolerance,
)
from tinymlaas.workers.build.verification.ties import AcceptedTies, accept_ties
from tinymlaas.workers.build.verification.undefined_answers import (
    DefinedAnswers,
    keep_defined_answers,
)
from tinymlaas.workers.build.verification.verification_results import (
    ComparisonResult,
    OutputMismatch,
    PassedVerification,
    with_differences,
)
from tinymlaas.workers.build.verification.verification_setup import VerificationSetup
from tinymlaas.workers.build.verification.weak_checks import (
    flat_outputs,
    name_unseen_classes,
    unfilled_warning,
)


class Verifier(VerificationSetup):
    """Checks the outputs that a job's module computed against the reference, in these steps.

    1. Ties between classes or boxes are accepted, and inputs without a defined answer are left out.
    2. A module that needs it is verified in stretches: see `stretch_comparison`.
    3. Any other is verified by its outputs: see `golden_comparison` and `sample_comparison`.
    4. For wrong outputs, `mismatch_diagnosis` looks for the first wrong layer.
    """

    def verify_generated_inputs(self, reference: Reference, outputs: Outputs) -> PassedVerification:
        """Verify a module's `outputs` for the generated test inputs, run as one sequence.

        Raises:
            Failure: they are wrong; names the layer where that can be found.
        """
        ties = accept_ties(self, reference, outputs)
        full_reference = ties.reference
        defined = self._keep_defined(ties, outputs, generated=True)
        reference = defined.reference
        outputs = defined.outputs
        golden = choose_golden_vectors(self, reference, outputs)
        stepwise = verify_in_stretches(self, reference, outputs, golden)
        export = export_mark.read_check(self.files.static, self.files.source or b"")
        name = _name_with_export(reference.name, export)
        layers: Layers | None
        if stepwise is not None:
            all_inputs, layerwise = stepwise
            layers = layerwise.layers
            golden, numerics = prepare_reruns(
                self, reference, outputs, golden, all_inputs, layerwise
            )
            name += describe_method(self.summary, layerwise)
        else:
            golden, numerics, layers, all_inputs = verify_end_to_end(
                self, reference, outputs, golden
            )
            if all_inputs.by_float64:
                name += f" and {FLOAT64}"
        # The report says so if only the outputs of a mixed model could be compared.
        by_outputs = is_mixed(self.summary) and (stepwise is None or layers is None)
        rms_error = find_rms_error(reference, outputs, numerics)
        coverage_fields = {"export": export, "outputs_only": by_outputs, "rms_error": rms_error}
        coverage = self._build_coverage(full_reference, all_inputs.with_left_out(defined))
        coverage = coverage.model_copy(update=coverage_fields)
        numerics = with_differences(numerics, defined)
        return PassedVerification(
            name + BY_OUTPUTS * by_outputs, numerics, golden, coverage, layers
        )

    def verify_user_data(
        self, reference: Reference, outputs: Outputs, golden: Vectors
    ) -> ComparisonResult:
        """Verify a module's `outputs` for the user's samples; `golden` are its own vectors.

        Raises:
            Failure: they are wrong.
        """
        defined = self._keep_defined(
            accept_ties(self, reference, outputs), outputs, generated=False
        )
        reference = defined.reference
        outputs = defined.outputs
        stepwise = verify_in_stretches(self, reference, outputs, golden, sequence=False)
        if stepwise is not None:
            return stepwise[0].with_left_out(defined)
        linked = self.summary.stateful
        comparison = check_each_sample(
            self, reference, reference.vectors, outputs, golden, sequence=linked
        )
        return comparison.with_left_out(defined)

    def reverify(self, reference: Reference, outputs: Outputs, room: float = 0.0) -> Coverage:
        """Verify a previously built module on newly generated inputs; return the coverage.

        `room` is the accumulated quantisation error that was accepted when the module was built.

        Raises:
            OutputMismatch: its `outputs` for the inputs of `reference` are wrong.
        """
        ties = accept_ties(self, reference, outputs)
        reference = ties.reference
        defined = self._keep_defined(ties, outputs, generated=True)
        vectors = defined.reference.vectors
        golden = defined.reference.golden
        bounds = [
            # An output whose tolerance is 0 stays exact.
            bound and max(bound, room)
            for bound in self.list_tolerances(reference, [vectors.outputs])
        ]
        comparison = check_each_sample(
            self, reference, vectors, defined.outputs, golden, sequence=True, bounds=bounds
        )
        return self._build_coverage(reference, comparison.with_left_out(defined))

    def verify_arenas(self, reference: Reference, view: ArenaView, arenas: Sequence[bytes]) -> int:
        """Verify the tensors that a run has left in its `arenas`, and return how many there are.

        Raises:
            Failure: one of them is wrong.
        """
        if difference := view.find_difference(reference.inner, arenas):
            raise OutputMismatch(
                f"{self.job.compiler} gives different results from {reference.name}: its outputs "
                f"agree on {self.machine}, but {difference}"
            )
        return view.count_compared(reference.inner) if arenas else 0

    def _keep_defined(
        self, ties: AcceptedTies, outputs: Outputs, *, generated: bool
    ) -> DefinedAnswers:
        """Leave out the inputs without a defined answer; fail a module that does not saturate."""
        reference = ties.reference
        if self.requires_same_bits(reference):
            return DefinedAnswers(reference, outputs)
        defined = keep_defined_answers(
            self.files,
            reference,
            outputs,
            excused=self.excused,
            generated=generated,
            without_clamps=self.without_clamps,
        )
        if generated and defined.unsaturated:
            raise OutputMismatch(
                f"{self.job.compiler} gives different results from {reference.name}: NaN or "
                f"infinity on {self.machine} for {defined.unsaturated} of {len(outputs)} inputs, "
                "which are flat or silent, where the reference gives numbers"
            )
        return replace(
            defined,
            left_out=defined.left_out + ties.unchecked_count,
            remarks=(*defined.remarks, *ties.remarks),
        )

    def _build_coverage(self, reference: Reference, comparison: ComparisonResult) -> Coverage:
        """Describe what the test inputs have covered, and what they have left untried."""
        facts = reference.facts
        vectors = reference.vectors
        remarks = [
            facts.remark,
            *comparison.remarks,
            unfilled_warning(self.summary, vectors.samples),
        ]
        unseen, detector = name_unseen_classes(self.summary, vectors.outputs, self.classes)
        return Coverage(
            inputs=vectors.samples,
            inconclusive=comparison.inconclusive,
            references=(
                facts.name,
                *filter(None, [facts.second, FLOAT64 if comparison.by_float64 else ""]),
            ),
            as_given=facts.as_given,
            unvaried=flat_outputs(
                self.summary, vectors.outputs, exact=self.requires_same_bits(reference)
            ),
            exhaustive=vectors.samples >= facts.needed,
            remarks=tuple(filter(None, remarks)),
            layers_on_host=comparison.layers_on_host,
            searched=facts.searched,
            unseen_classes=unseen,
            detector=detector,
        ).weighed()  # this adds whether a wrong module could have passed


def find_rms_error(reference: Reference, outputs: Outputs, numerics: Numerics) -> float | None:
    """Return the `Coverage.rms_error` of a module that has passed with these `numerics`."""
    if numerics.max_rel_error <= FLOAT32_TOLERANCE:
        return None
    return measure_rms_error(reference.vectors.outputs, stack(outputs), numerics.max_rel_error)


def promises_exactness(
    compiler: CompilerDescription, summary: ModelSummary, kernels: str = ""
) -> bool:
    """Return whether `compiler` claims bit-exact results for every operator of the model."""
    exact = list_exact_operators(compiler, summary.format, kernels)
    return all((use.dtype, use.name) in exact for use in summary.operators)


def is_its_own_reference(job: CandidateJob, reference: Reference) -> bool:
    """Return whether a TFLM module uses the same kernels as the reference that checks it."""
    same = job.compiler == TFLM and job.task.kernels != TFLM_ARM
    return same and reference.name.startswith(tflm_host.DISTRIBUTION)


def recheck_with_second(
    verdict: PassedVerification, reference: Reference, outputs: Outputs
) -> PassedVerification | None:
    """Recompute a module's `verdict` against the second reference runtime; None if absent.

    This is for a module that shares its kernels with the first reference. Matching that only fixes
    the outputs that later runs must reproduce.
    """
    name = reference.facts.second
    count = min(map(len, reference.second), default=0)
    if name is None or count < GOLDEN_SAMPLES:
        return None
    expected = split_samples(reference.second, count)
    # Only the errors are needed here, so each tolerance is the whole range.
    total = compare(expected, outputs[:count], [1.0] * len(reference.second))
    # A stream stores more than `GOLDEN_SAMPLES`, perhaps more than the second runtime has run.
    first_golden = verdict.golden.select(slice(count))
    golden = Vectors(
        first_golden.inputs, stack(expected[: first_golden.samples]), first_golden.outputs
    )
    coverage = verdict.coverage.model_copy(update={"inputs": count, "references": (name,)})
    numerics = with_achievable_tolerance(
        expected[: first_golden.samples], outputs[: first_golden.samples], total
    )
    name = _name_with_export(name, coverage.export or NOT_CHECKED)
    return PassedVerification(name, numerics, golden, coverage.weighed())


def _name_with_export(reference: str, export: ExportCheck) -> str:
    """Return a manifest's text for its reference, which also names the check of the export."""
    return f"{reference} (export: {export.text})"
