"""Compares a module's outputs with the reference runtime's, and reports the test coverage."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np

from tinymlaas.contract.compiler_names import TFLM, TFLM_ARM
from tinymlaas.contract.errors import Failure, MachineFault, Rejection, TinymlaasError
from tinymlaas.contract.job.jobs import CandidateJob
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.contract.module.compiler import CompilerDescription
from tinymlaas.contract.module.coverage import Coverage
from tinymlaas.contract.module.export_check import NOT_CHECKED, ExportCheck
from tinymlaas.contract.module.manifest import (
    BY_OUTPUTS,
    IN_STRETCHES,
    PARTLY_IN_STRETCHES,
    PARTLY_STEPWISE,
    STEPWISE,
    Layers,
    Numerics,
)
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.models import export_mark
from tinymlaas.models.arrays import Array
from tinymlaas.models.numerics import (
    FLOAT32_TOLERANCE,
    QUANTIZED_TOLERANCE,
    compare,
    float_tolerances,
    is_within,
    tolerance_usage,
    tolerances,
    value_range,
)
from tinymlaas.models.onnx.quantised import has_quantised_activations
from tinymlaas.models.tflite import tflm_host
from tinymlaas.models.tolerance import has_only_float32, widen_tolerances
from tinymlaas.module.golden_vectors import Vectors, split_samples, stack
from tinymlaas.verify.layer_differences import describe_layers
from tinymlaas.verify.machines import CannotSimulate
from tinymlaas.verify.reference import budget
from tinymlaas.verify.reference.budget import GOLDEN_SAMPLES
from tinymlaas.verify.reference.mixed_models import has_quantised_layers
from tinymlaas.verify.reference.noisy_models import is_flat
from tinymlaas.verify.reference.runners import FLOAT64, ModelFiles
from tinymlaas.verify.reference.singularities import Singularity
from tinymlaas.verify.sample_errors import (
    Errors,
    max_differences,
    measure_rms_error,
    pick_nearer,
    sample_errors,
)
from tinymlaas.verify.tied_classes import accept_tied_classes
from tinymlaas.workers.build.verification.arena_comparison import ArenaView
from tinymlaas.workers.build.verification.converted_verification import (
    ConvertedProbe,
    verify_via_tflite,
)
from tinymlaas.workers.build.verification.layer_probe import (
    CannotProbe,
    LayerProbe,
    Outputs,
    can_probe,
    is_mixed,
    list_exact_operators,
    needs_probe,
)
from tinymlaas.workers.build.verification.layerwise_verification import (
    LayerwiseResult,
    verify_each_layer,
)
from tinymlaas.workers.build.verification.measured_tolerance import (
    measure_golden_tolerance,
    measure_rerun_tolerance,
)
from tinymlaas.workers.build.verification.reference_outputs import (
    Reference,
    measure_summation_tolerance,
    measure_tolerance,
    run_in_float64,
)
from tinymlaas.workers.build.verification.undefined_answers import (
    DefinedAnswers,
    keep_defined_answers,
)
from tinymlaas.workers.build.verification.weak_checks import (
    flat_outputs,
    name_unseen_classes,
    unfilled_warning,
)
from tinymlaas.workers.compilers.interface import Compiler

_MAX_DIAGNOSED_SAMPLES = 5  # wrong samples whose layers are compared
_MIN_GOLDEN_SAMPLES = 2  # so that a self-test notices a constant output
# Noise on sums counts only if it moves outputs this many times as far as noise on inputs does.
# Where both reach a sum, the wider allowance would excuse a loop that loses digits.
_MIN_SUM_NOISE_RATIO = 8
_AMPLIFIED_ERROR_SHARE = 0.01  # of the range: an error of float32 itself that is worth a remark


class OutputMismatch(Failure):
    """A module's outputs differ from the reference runtime's by more than the tolerance."""


@dataclass(frozen=True)
class PassedVerification:
    """The result of a module that passed verification.

    `numerics` are its errors against the runtime named `reference`, `golden` the test vectors to
    store in it, and `layers` the per-layer errors, if they were compared.
    """

    reference: str
    numerics: Numerics
    golden: Vectors
    coverage: Coverage
    layers: Layers | None = None


@dataclass(frozen=True)
class ComparisonResult:
    """A module's errors on the samples that passed, excluding the `inconclusive` ones.

    `by_float64` says that some passed only against float64. `remarks` are for the user.
    `layers_on_host` is as in `Coverage`.
    """

    numerics: Numerics
    inconclusive: int = 0
    by_float64: bool = False
    remarks: tuple[str, ...] = ()
    layers_on_host: bool = False

    def with_left_out(self, defined: DefinedAnswers) -> ComparisonResult:
        """Return the result with the inputs that were not compared, and the remarks on them."""
        return replace(
            self,
            numerics=_with_differences(self.numerics, defined),
            inconclusive=self.inconclusive + defined.left_out,
            remarks=(*self.remarks, *defined.remarks),
        )


@dataclass(frozen=True)
class Verifier:
    """Checks the outputs that a job's module computed on `machine` against the reference.

    Without the `compiler`, no layers can be compared. `say` reports progress. `classes` are the
    names of the model's classes, if it has any. A difference is inconclusive if the input has the
    singularity `excused`, or a worse one. For `without_clamps`, see `lacks_clamps`.

    `exact` says that the compiler promises the reference's bits. A stretch is a part of the model
    that is compared by itself; see `layerwise_verification`.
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

    @property
    def _summary(self) -> ModelSummary:
        return self.files.summary

    def verify_generated_inputs(self, reference: Reference, outputs: Outputs) -> PassedVerification:
        """Verify a module's `outputs` for the generated test inputs, run as one sequence.

        Raises:
            Failure: they are wrong; names the layer where that can be found.
        """
        full_reference = self._accept_ties(reference, outputs)
        defined = self._keep_defined(full_reference, outputs, generated=True)
        reference = defined.reference
        outputs = defined.outputs
        golden = self._golden_to_store(reference, outputs)
        golden_outputs = outputs[: golden.samples]
        expected = split_samples(golden.outputs, golden.samples)
        stepwise = self._verify_layer_by_layer(reference, outputs, golden)
        export = export_mark.read_check(self.files.static, self.files.source or b"")
        name = _name_with_export(reference.name, export)
        layers: Layers | None
        if stepwise is not None:
            all_inputs, layerwise = stepwise
            layers = layerwise.layers
            golden, numerics = self._prepare_reruns(
                reference, outputs, golden, all_inputs, layerwise
            )
            name += _describe_method(self._summary, layerwise)
        else:
            self.say("comparing with the reference")
            bounds = self._tolerances(reference, expected)
            expected_golden, remark = self._choose_expected_outputs(
                reference, golden, golden_outputs, bounds
            )
            vectors = _replace_leading_outputs(reference.vectors, expected_golden)
            by_float64 = expected_golden is not golden
            golden, golden_outputs, bounds = self._allow_for_rounding(
                reference, expected_golden, outputs, bounds
            )
            numerics, layers = self._check_golden_outputs(
                reference, golden, golden_outputs, bounds, remark
            )
            all_inputs = self._check_each(
                reference, vectors, outputs, expected_golden, sequence=True
            )
            numerics = _worse_numerics(numerics, all_inputs.numerics, self._summary.outputs)
            if by_float64 or all_inputs.by_float64:
                all_inputs = replace(all_inputs, by_float64=True)
                name += f" and {FLOAT64}"
        by_outputs = is_mixed(self._summary) and (stepwise is None or layers is None)
        rms_error = find_rms_error(reference, outputs, numerics)
        coverage_fields = {"export": export, "outputs_only": by_outputs, "rms_error": rms_error}
        coverage = self._build_coverage(full_reference, all_inputs.with_left_out(defined))
        coverage = coverage.model_copy(update=coverage_fields)
        numerics = _with_differences(numerics, defined)
        return PassedVerification(
            name + BY_OUTPUTS * by_outputs, numerics, golden, coverage, layers
        )

    def _prepare_reruns(
        self,
        reference: Reference,
        outputs: Outputs,
        golden: Vectors,
        total: ComparisonResult,
        layerwise: LayerwiseResult,
    ) -> tuple[Vectors, Numerics]:
        """Return the golden vectors of a module that was verified in stretches, and its errors.

        These are the `total` errors that have accumulated, with the tolerance for later runs.
        """
        specs = self._summary.outputs
        golden_outputs = outputs[: golden.samples]
        expected = split_samples(golden.outputs, golden.samples)
        numerics = _with_achievable_tolerance(expected, golden_outputs, total.numerics)
        proven = replace(golden, proven=stack(golden_outputs))
        if self._summary.format is ModelFormat.ONNX and not is_mixed(self._summary):
            # Integers are the same with every C compiler.
            in_integers = self.job.task.options.get("integer-onnx") != "off"
            return proven if layerwise.whole and in_integers else golden, numerics
        rerun_tolerance = measure_rerun_tolerance(
            self.files, reference.vectors, stack(outputs), golden
        )
        # A manifest has one tolerance, and a measured one cannot serve outputs of different types.
        serves_all = (
            len(specs) == 1 or has_only_float32(specs) or rerun_tolerance <= FLOAT32_TOLERANCE
        )
        if serves_all and rerun_tolerance < QUANTIZED_TOLERANCE:
            numerics = numerics.model_copy(update={"tolerance": rerun_tolerance})
        default_bounds = tolerances(specs, expected, stepped=True)
        # An output whose tolerance is 0 stays exact.
        bounds = [bound and numerics.tolerance for bound in default_bounds]
        # No tolerance covers a class number that differs at a tie.
        return golden if is_within(compare(expected, golden_outputs, bounds)) else proven, numerics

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

    def _accept_ties(self, reference: Reference, outputs: Outputs) -> Reference:
        """Return `reference` with the module's class wherever trees' scores are tied."""
        if self._summary.trees is None:
            return reference
        accepted = accept_tied_classes(reference.vectors.outputs, stack(outputs))
        return replace(reference, vectors=replace(reference.vectors, outputs=accepted))

    def _keep_defined(
        self, reference: Reference, outputs: Outputs, *, generated: bool
    ) -> DefinedAnswers:
        """Leave out the inputs without a defined answer; fail a module that does not saturate."""
        if self.exact and reference.facts.exact:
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
        return defined

    def _golden_to_store(self, reference: Reference, outputs: Outputs) -> Vectors:
        """Choose the golden vectors for a module; one with state gets more, if they pass."""
        longer = reference.vectors.select(slice(budget.golden_input_count(self._summary)))
        if longer.samples > GOLDEN_SAMPLES:
            expected = split_samples(longer.outputs, longer.samples)
            module_outputs = outputs[: longer.samples]
            if is_within(compare(expected, module_outputs, self._tolerances(reference, expected))):
                return longer
        return reference.golden

    def _choose_expected_outputs(
        self,
        reference: Reference,
        golden: Vectors,
        module_outputs: Outputs,
        bounds: Sequence[float],
    ) -> tuple[Vectors, str]:
        """Return the golden vectors to check a module against, and a remark on rounding.

        If the module fails against `golden` but passes with float64's outputs where those are
        nearer, these are returned instead. The module then stores them, so that firmware can repeat
        the check.
        """
        passes = is_within(
            compare(split_samples(golden.outputs, golden.samples), module_outputs, bounds)
        )
        if passes or not self._can_use_float64_reference(reference):
            return golden, ""
        exact = run_in_float64(self.files, golden, sequence=True)
        decided = replace(golden, outputs=pick_nearer(golden.outputs, exact, stack(module_outputs)))
        expected = split_samples(decided.outputs, golden.samples)
        if is_within(compare(expected, module_outputs, bounds)):
            return decided, ""
        errors = sample_errors(exact, stack(module_outputs), exact, stepped=False)
        return golden, _sensitivity_warning(
            reference, golden.outputs, exact, errors.exceeding(bounds)
        )

    def _allow_for_rounding(
        self, reference: Reference, golden: Vectors, outputs: Outputs, bounds: list[float]
    ) -> tuple[Vectors, Outputs, list[float]]:
        """Return the golden vectors, the module's outputs for them and the bounds to check.

        If the outputs exceed `bounds`, these are widened to what rounding can do. If that is too
        little, ill-conditioned inputs are left out instead, since no firmware could repeat them.
        """
        golden_outputs = outputs[: golden.samples]
        expected = split_samples(golden.outputs, golden.samples)
        # A layer with int8 weights rounds its inputs, and another C compiler may round otherwise.
        if is_within(compare(expected, golden_outputs, bounds)) and not self._summary.int8_weights:
            return golden, golden_outputs, bounds
        measured = measure_golden_tolerance(self.files, reference.name, golden)
        wider = widen_tolerances(self._summary.outputs, bounds, measured)
        if is_within(compare(expected, golden_outputs, wider)):
            return golden, golden_outputs, wider
        linked = self._summary.stateful
        passing_rows = _find_passing_samples(golden, golden_outputs, bounds, linked=linked)
        samples = enumerate(split_samples(golden.inputs, golden.samples))
        # One random input may lie at a threshold by chance, but several show a fault.
        ordinary = sum(
            number not in passing_rows and not is_flat(sample) for number, sample in samples
        )
        if (ordinary > 1 and not linked) or not self._is_explained_by_rounding(reference, outputs):
            return golden, golden_outputs, wider
        if passing_rows.size < _MIN_GOLDEN_SAMPLES:
            return replace(golden, proven=stack(golden_outputs)), golden_outputs, wider
        return (
            golden.select(passing_rows),
            [golden_outputs[number] for number in passing_rows],
            bounds,
        )

    def _is_explained_by_rounding(self, reference: Reference, outputs: Outputs) -> bool:
        """Return whether a float module passes most inputs, and rounding explains the rest."""
        golden = reference.golden
        if self.files.quantised or measure_golden_tolerance(
            self.files, reference.name, golden, only_dynamic_range=True
        ):
            return False
        without_layers = replace(self, compiler=None)
        try:
            comparison = without_layers._check_each(
                reference, reference.vectors, outputs, golden, sequence=True
            )
        except OutputMismatch:
            return False
        return 0 < 2 * comparison.inconclusive <= len(outputs)

    def _can_use_float64_reference(self, reference: Reference) -> bool:
        """Return whether a float64 evaluation of the model can serve as a second reference."""
        return not self.files.quantised and not (self.exact and reference.facts.exact)

    def reverify(self, reference: Reference, outputs: Outputs, room: float = 0.0) -> Coverage:
        """Verify a previously built module on newly generated inputs; return the coverage.

        `room` is the accumulated quantisation error that was accepted when the module was built.

        Raises:
            OutputMismatch: its `outputs` for the inputs of `reference` are wrong.
        """
        reference = self._accept_ties(reference, outputs)
        defined = self._keep_defined(reference, outputs, generated=True)
        vectors = defined.reference.vectors
        golden = defined.reference.golden
        bounds = [
            bound and max(bound, room) for bound in self._tolerances(reference, [vectors.outputs])
        ]
        comparison = self._check_each(
            reference, vectors, defined.outputs, golden, sequence=True, bounds=bounds
        )
        return self._build_coverage(reference, comparison.with_left_out(defined))

    def _build_coverage(self, reference: Reference, comparison: ComparisonResult) -> Coverage:
        facts = reference.facts
        vectors = reference.vectors
        remarks = [
            facts.remark,
            *comparison.remarks,
            unfilled_warning(self._summary, vectors.samples),
        ]
        unseen, detector = name_unseen_classes(self._summary, vectors.outputs, self.classes)
        return Coverage(
            inputs=vectors.samples,
            inconclusive=comparison.inconclusive,
            references=(
                facts.name,
                *filter(None, [facts.second, FLOAT64 if comparison.by_float64 else ""]),
            ),
            as_given=facts.as_given,
            unvaried=flat_outputs(self._summary, vectors.outputs, exact=self.exact and facts.exact),
            exhaustive=vectors.samples >= facts.needed,
            remarks=tuple(filter(None, remarks)),
            layers_on_host=comparison.layers_on_host,
            searched=facts.searched,
            unseen_classes=unseen,
            detector=detector,
        ).weighed()

    def verify_user_data(
        self, reference: Reference, outputs: Outputs, golden: Vectors
    ) -> ComparisonResult:
        """Verify a module's `outputs` for the user's samples; `golden` are its own vectors.

        Raises:
            Failure: they are wrong.
        """
        reference = self._accept_ties(reference, outputs)
        defined = self._keep_defined(reference, outputs, generated=False)
        reference = defined.reference
        outputs = defined.outputs
        stepwise = self._verify_layer_by_layer(reference, outputs, golden, sequence=False)
        if stepwise is not None:
            return stepwise[0].with_left_out(defined)
        linked = self._summary.stateful
        comparison = self._check_each(
            reference, reference.vectors, outputs, golden, sequence=linked
        )
        return comparison.with_left_out(defined)

    def _tolerances(self, reference: Reference, expected: Outputs) -> list[float]:
        bounds = tolerances(
            self._summary.outputs, expected, stepped=has_quantised_activations(self._summary)
        )
        return [0.0] * len(bounds) if self.exact and reference.facts.exact else bounds

    def _check_golden_outputs(
        self,
        reference: Reference,
        golden: Vectors,
        module_outputs: Outputs,
        bounds: Sequence[float],
        remark: str,
    ) -> tuple[Numerics, Layers | None]:
        """Check a module's golden outputs against fixed `bounds`, as firmware will."""
        expected = split_samples(golden.proven or golden.outputs, golden.samples)
        numerics = compare(expected, module_outputs, bounds)
        layers = None
        finding = ""
        if not numerics.bit_exact and numerics.max_rel_error > FLOAT32_TOLERANCE:
            failed = not is_within(numerics)
            layers, finding = self._find_bad_layer(reference, golden, module_outputs, failed=failed)
        if not is_within(numerics):
            raise self._mismatch_error(
                reference, numerics.max_rel_error, numerics.tolerance, "", finding, remark
            )
        return numerics, layers

    def _check_each(
        self,
        reference: Reference,
        vectors: Vectors,
        outputs: Outputs,
        golden: Vectors,
        *,
        sequence: bool,
        bounds: Sequence[float] | None = None,
    ) -> ComparisonResult:
        """Check each sample's outputs against a tolerance relative to that sample's range.

        For samples that fail, a float64 evaluation is tried, and then an allowance for how far
        rounding alone moves the reference.

        `vectors` has the inputs and the expected outputs. `sequence` says that the samples were run
        one after another, without a reset.
        """
        module_outputs = stack(outputs)
        if bounds is None:
            bounds = self._tolerances(reference, [vectors.outputs, golden.outputs])
        errors = sample_errors(
            vectors.outputs, module_outputs, golden.outputs, stepped=self.files.quantised
        )
        beyond = errors.exceeding(bounds)
        linked = sequence and self._summary.stateful
        by_float64 = False
        remark = ""
        if beyond.any() and self._can_use_float64_reference(reference):
            rechecked = _outliers(beyond, linked=linked)
            in_float64 = [y.copy() for y in vectors.outputs]
            computed = run_in_float64(self.files, vectors.select(rechecked), sequence=sequence)
            for all_values, recomputed in zip(in_float64, computed, strict=True):
                all_values[rechecked] = recomputed
            nearer = pick_nearer(vectors.outputs, in_float64, module_outputs)
            # The ranges stay those of the reference, so that float64 cannot widen a tolerance.
            nearer_errors = sample_errors(nearer, module_outputs, golden.outputs, stepped=False)
            errors = replace(nearer_errors, scale=errors.scale)
            before = beyond
            beyond = errors.exceeding(bounds)
            by_float64 = bool((before & ~beyond).any())
            remark = _sensitivity_warning(reference, vectors.outputs, in_float64, beyond)
        if beyond.any():
            measured = measure_golden_tolerance(
                self.files, reference.name, golden, only_dynamic_range=True
            )
            bounds = widen_tolerances(self._summary.outputs, bounds, measured)
            beyond = errors.exceeding(bounds)
        # `beyond` and `wrong` have a row for each sample and a column for each output. A sample
        # that is beyond its bound, but within what rounding does to the reference, is inconclusive
        # and not wrong.
        wrong = beyond.copy()
        doubtful = np.flatnonzero(beyond.any(axis=1))
        if doubtful.size and not (self.exact and reference.facts.exact):
            rechecked = _outliers(beyond, linked=linked)
            allowance = np.zeros(beyond.shape)
            part = vectors.select(rechecked)
            allowance[rechecked] = measure_tolerance(
                self.files, reference.name, part, sequence=sequence
            )
            wrong = errors.exceeding(bounds, allowance)
            if wrong.any() and not self.files.quantised and self._summary.trees is None:
                sum_allowance = measure_summation_tolerance(self.files, part)
                sums_dominate = sum_allowance > _MIN_SUM_NOISE_RATIO * allowance[rechecked]
                allowance[rechecked] = np.where(sums_dominate, sum_allowance, allowance[rechecked])
                wrong = errors.exceeding(bounds, allowance)
        if wrong.any():
            failed = np.flatnonzero(wrong.any(axis=1))
            diagnosed = np.arange(failed[0] + 1) if linked else failed[:_MAX_DIAGNOSED_SAMPLES]
            finding = ""
            if not needs_probe(self._summary) and (sequence or not self._summary.stateful):
                diagnosed_outputs = [outputs[n] for n in diagnosed]
                finding = self._find_bad_layer(
                    reference, vectors.select(diagnosed), diagnosed_outputs, failed=True
                )[1]
            worst = np.where(wrong, errors.relative, -1).max(axis=0)
            failure_count_text = (
                f" for {failed.size} of {len(outputs)} {'inputs' if sequence else 'samples'}"
            )
            raise self._mismatch_error(
                reference, worst.max(), bounds[worst.argmax()], failure_count_text, finding, remark
            )
        is_bit_exact = compare([vectors.outputs], [module_outputs], bounds).bit_exact
        conclusive_errors = Errors(np.where(beyond, 0.0, errors.absolute), errors.scale)
        return ComparisonResult(
            _worst_case_numerics(conclusive_errors, bounds, bit_exact=is_bit_exact),
            doubtful.size,
            by_float64,
            (remark,),
        )

    def _verify_layer_by_layer(
        self, reference: Reference, outputs: Outputs, golden: Vectors, *, sequence: bool = True
    ) -> tuple[ComparisonResult, LayerwiseResult] | None:
        """Verify a module in stretches; None if its model needs none, or cannot be cut into any.

        Returns the end-to-end errors, and what the stretches have shown.
        """
        if self.compiler is None:
            return None
        converted = has_quantised_activations(self._summary) and (
            self.compiler.describe().needs_converted(self._summary)
        )
        probe = (ConvertedProbe if converted else LayerProbe)(
            self.job, self.compiler, self.files.static, exact=False, cache=self.cache, stepwise=True
        )
        if not self._needs_stretches(probe, reference, outputs, generated=sequence):
            return None
        self.say("comparing layer by layer")
        if isinstance(probe, ConvertedProbe):
            proof = verify_via_tflite(probe, reference, outputs, golden, generated=sequence)
        else:
            proof = verify_each_layer(probe, reference, outputs, golden, generated=sequence)
        if proof is None:
            return None
        module_outputs = stack(outputs)
        from_stretches = replace(reference.vectors, outputs=stack(proof.outputs))
        linked = sequence or self._summary.stateful
        rest = self._check_each(
            reference, from_stretches, outputs, golden, sequence=linked, bounds=proof.bounds
        )
        total = compare([reference.vectors.outputs], [module_outputs], [1.0] * len(module_outputs))
        other_class = max_differences(from_stretches.outputs, module_outputs)[
            :, np.isinf(proof.bounds)
        ].any(axis=1)
        inconclusive = min(
            proof.inconclusive + rest.inconclusive + int(other_class.sum()), len(outputs)
        )
        return ComparisonResult(total, inconclusive, layers_on_host=proof.on_host), proof

    def _needs_stretches(
        self, probe: LayerProbe, reference: Reference, outputs: Outputs, *, generated: bool
    ) -> bool:
        """Return whether no single tolerance suits all layers that lead to the `outputs`."""
        summary = self._summary
        facts = reference.facts
        if not has_quantised_layers(summary):
            return has_quantised_activations(summary)
        if self.exact and facts.exact:
            return False
        if not facts.exact and facts.remark and facts.second:  # LiteRT has overruled TFLM
            return False
        if is_mixed(summary):
            if generated:
                return True
        elif not (probe.can_compare_layers and probe.exact_operators):
            return False
        # Outputs that are the reference's need no explanation, which saves a build.
        expected = reference.vectors.outputs
        errors = sample_errors(expected, stack(outputs), expected, stepped=False)
        return bool(errors.exceeding(float_tolerances(summary.outputs)).any())

    def _find_bad_layer(
        self, reference: Reference, vectors: Vectors, outputs: Outputs, *, failed: bool
    ) -> tuple[Layers | None, str]:
        """Find the first layer at which a module departs from the reference, or say why not.

        The same inputs must always give the same archive, so a crash, time limit or kill must not
        just leave this out. Only a candidate that has `failed`, and is not stored, continues
        without it.
        """
        if self.compiler is None or not can_probe(self.compiler):
            return None, ""
        self.say("comparing layer by layer")
        exact = self.exact and reference.facts.exact
        probe = LayerProbe(self.job, self.compiler, self.files.static, exact, self.cache)
        try:
            layers = probe.compare_by_layer(vectors, outputs).layers
        except MachineFault:
            raise
        except TinymlaasError as error:
            if not failed and not isinstance(error, Rejection | CannotProbe | CannotSimulate):
                raise
            return None, f"its layers could not be compared: {error}"
        return layers, describe_layers(layers)

    def _mismatch_error(
        self,
        reference: Reference,
        error: float,
        allowed: float,
        failure_count_text: str,
        *findings: str,
    ) -> OutputMismatch:
        return OutputMismatch(
            f"{self.job.compiler} gives different results from {reference.name}: off by "
            f"{error:.2g} of the range on {self.machine}{failure_count_text}, "
            f"allowed {allowed:.2g}",
            *filter(None, (*findings, reference.facts.remark)),
        )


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
    total = compare(expected, outputs[:count], [1.0] * len(reference.second))
    first_golden = verdict.golden.select(
        slice(count)
    )  # a stream carries more than `GOLDEN_SAMPLES`
    golden = Vectors(
        first_golden.inputs, stack(expected[: first_golden.samples]), first_golden.outputs
    )
    coverage = verdict.coverage.model_copy(update={"inputs": count, "references": (name,)})
    numerics = _with_achievable_tolerance(
        expected[: first_golden.samples], outputs[: first_golden.samples], total
    )
    name = _name_with_export(name, coverage.export or NOT_CHECKED)
    return PassedVerification(name, numerics, golden, coverage.weighed())


def _with_differences(numerics: Numerics, defined: DefinedAnswers) -> Numerics:
    """Return `numerics` that are not bit-exact if differing inputs were left out."""
    return numerics.model_copy(update={"bit_exact": False}) if defined.left_out else numerics


def _name_with_export(reference: str, export: ExportCheck) -> str:
    """Return a manifest's text for its reference; released versions would refuse a new field."""
    return f"{reference} (export: {export.text})"


def _describe_method(summary: ModelSummary, proof: LayerwiseResult) -> str:
    """Return the suffix of a manifest's reference that says how the layers were compared."""
    if proof.layers is None:
        return ""
    if summary.format is ModelFormat.ONNX:
        return STEPWISE if proof.whole else PARTLY_STEPWISE
    return IN_STRETCHES if proof.whole else PARTLY_IN_STRETCHES


def _find_passing_samples(
    golden: Vectors, module_outputs: Outputs, bounds: Sequence[float], *, linked: bool
) -> Array:
    """Return the indices of golden samples that are within `bounds` of their own outputs' range.

    If the samples are `linked` by state, they end before the first that is not.
    """
    errors = max_differences(golden.outputs, stack(module_outputs))
    passing_rows = np.arange(golden.samples)
    while passing_rows.size:
        ranges = np.array([value_range([output[passing_rows]]) for output in golden.outputs])
        passes = (errors[passing_rows] / ranges <= np.array(bounds)).all(axis=1)
        if passes.all():
            break
        passing_rows = passing_rows[np.logical_and.accumulate(passes) if linked else passes]
    return passing_rows


def _outliers(beyond: Array, *, linked: bool) -> Array:
    """Return the indices of samples with an output `beyond` its tolerance.

    If the samples are `linked` by state, all earlier samples are included too.
    """
    outlier_rows = np.flatnonzero(beyond.any(axis=1))
    return np.arange(outlier_rows[-1] + 1) if linked else outlier_rows


def _replace_leading_outputs(vectors: Vectors, first: Vectors) -> Vectors:
    """Return the test `vectors` with their leading samples' outputs replaced by `first`'s."""
    pairs = zip(first.outputs, vectors.outputs, strict=True)
    return replace(vectors, outputs=tuple(np.concatenate([a, b[len(a) :]]) for a, b in pairs))


def _sensitivity_warning(
    reference: Reference, expected: Sequence[Array], exact: Sequence[Array], missed: Array
) -> str:
    """Return a warning that the model amplifies rounding errors, or an empty string.

    It does so if the reference is also far from float64 on outputs that the module `missed`. An
    output that only the reference misses shows an inexact operator, not a fault of the model.
    """
    is_float = [output.dtype.kind == "f" for output in expected]
    reference_errors = sample_errors(exact, expected, exact, stepped=False).relative
    worst = np.where(missed & is_float, reference_errors, 0.0).max(axis=1)
    if not (count := int((worst > _AMPLIFIED_ERROR_SHARE).sum())):
        return ""
    return (
        f"the model amplifies rounding: for {count:,} of {len(worst):,} inputs, {reference.name} "
        f"itself is off from float64, by up to {min(worst.max(), 1.0):.0%} of the output's range; "
        "if it subtracts large and nearly equal numbers, remove the inputs' offset first"
    )


def _worst_case_numerics(errors: Errors, bounds: Sequence[float], *, bit_exact: bool) -> Numerics:
    """Return the errors of the sample and output that use up most of their tolerance."""
    relative = errors.relative
    worst_per_output = (
        Numerics(
            max_abs_error=errors.absolute[sample, number],
            max_rel_error=relative[sample, number],
            bit_exact=bit_exact,
            tolerance=min(bounds[number], 1.0),
        )
        for number, sample in enumerate(relative.argmax(axis=0))
    )
    return max(worst_per_output, key=tolerance_usage)


def _worse_numerics(golden: Numerics, further: Numerics, outputs: Sequence[TensorSpec]) -> Numerics:
    """Return the worse of two error results, with a tolerance that the golden inputs meet."""
    worse = max(golden, further, key=tolerance_usage)
    tolerance = golden.tolerance if len(outputs) == 1 else worse.tolerance
    (tolerance,) = widen_tolerances(outputs, [tolerance], max(golden.tolerance, further.tolerance))
    return worse.model_copy(update={"bit_exact": further.bit_exact, "tolerance": tolerance})


def _with_achievable_tolerance(
    expected: Outputs, module_outputs: Outputs, total: Numerics
) -> Numerics:
    """Return a module's overall errors, with a tolerance wide enough for its golden outputs."""
    golden = compare(expected, module_outputs, [1.0] * len(expected[0]))
    room = max(QUANTIZED_TOLERANCE, golden.max_rel_error + FLOAT32_TOLERANCE)
    worse = max(golden, total, key=lambda numerics: numerics.max_rel_error)
    return worse.model_copy(update={"bit_exact": total.bit_exact, "tolerance": room})
