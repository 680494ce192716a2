"""Compares a module with the reference layer by layer.

A probe is the same module, compiled once more so that it keeps the tensors between its layers. It
runs where the module ran, if there is room for that and the simulation is short. An inner tensor is
one such tensor. A comparison is "stepwise", or in stretches, if each part of the model is compared
by itself; see `layerwise_verification`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain
from pathlib import Path

from tinymlaas import sandbox
from tinymlaas.contract.compiler_names import NATIVE, WITH_TVM, has_weights_block
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.errors import (
    CompilerCrashed,
    Failure,
    MachineFault,
    Rejection,
    ToolchainError,
)
from tinymlaas.contract.job.jobs import CandidateJob
from tinymlaas.contract.models.model import ModelFormat, ModelSummary
from tinymlaas.contract.module.compiler import ArenaTensor, Compiled, CompilerDescription, Tap
from tinymlaas.contract.module.variants import is_slow_to_simulate
from tinymlaas.models.arrays import Array
from tinymlaas.models.numerics import compare
from tinymlaas.models.onnx.quantised import STATIC_ROUNDING, has_quantised_activations
from tinymlaas.module.golden_vectors import Vectors, split_samples, stack
from tinymlaas.module.toolchain.firmware import CannotLink
from tinymlaas.module.toolchain.static_library import build_library
from tinymlaas.module.verify.layer_differences import (
    compare_layers,
    describe_layer_errors,
    relative_rounding_error,
    summarise,
    to_module_layout,
)
from tinymlaas.module.verify.machines import CannotSimulate
from tinymlaas.module.verify.reference.front_ends import to_network_inputs
from tinymlaas.module.verify.reference.mixed_models import (
    choose_reference_type,
    is_mixed_tflite,
)
from tinymlaas.module.verify.reference.stepwise.tensor_comparison import compare_stepwise
from tinymlaas.module.verify.run import run_module
from tinymlaas.sandbox import WorkKind
from tinymlaas.workers.build.verification.layer_batches import (
    ProbeResult,
    group_tensors,
    join_results,
    plan_batches,
)
from tinymlaas.workers.build.verification.stand_in_build import HOST, has_stand_ins, link_stand_ins
from tinymlaas.workers.compilers.interface import Compiler

Outputs = Sequence[Sequence[Array]]
Run = Callable[[Outputs], Outputs]
"""Runs a module on a sequence of samples."""

_CANNOT_RUN = (CannotLink, CannotSimulate, Rejection, ToolchainError)


class CannotProbe(Failure):
    """A module cannot be compared with the reference layer by layer; the message says why."""

    leaves_sandbox = True


class DebugBuildMismatch(CannotProbe):
    """A module and its layer-recording debug build give different outputs, so one is wrong."""


def can_probe(compiler: Compiler) -> bool:
    """Return whether `compiler` can build a module that exposes its intermediate tensors."""
    description = compiler.describe()
    return description.taps and not description.runs  # its run shows only the outputs


def list_exact_operators(
    compiler: CompilerDescription, form: ModelFormat, kernels: str
) -> set[tuple[str, str]]:
    """Return the type and name of each operator for which `compiler` claims bit-exact results."""
    if (compiler.name, kernels) == (NATIVE, WITH_TVM):  # what we lack, TVM may compute in float
        return set()
    return {
        (support.dtype.value, operator)
        for support in compiler.operators
        if support.exact and support.format == form
        for operator in support.operators
    }


def is_mixed(summary: ModelSummary) -> bool:
    """Return whether a model has quantised layers, and others that are computed in floats."""
    if not has_quantised_activations(summary):
        return is_mixed_tflite(summary)
    from tinymlaas.compiler.lower.onnx_operators import INTEGER_OPERATORS

    return any(use.name not in INTEGER_OPERATORS.get(use.dtype, ()) for use in summary.operators)


def needs_probe(summary: ModelSummary) -> bool:
    """Return whether even a right module of this model is verified by a second build."""
    return has_quantised_activations(summary) or is_mixed_tflite(summary)


def _rounds_only_dynamically(summary: ModelSummary) -> bool:
    """Return whether an ONNX model quantises, but has no tensor at which a stretch could begin."""
    has_fixed_scales = any(use.name in STATIC_ROUNDING for use in summary.operators)
    return has_quantised_activations(summary) and not has_fixed_scales


@dataclass(frozen=True)
class LayerProbe:
    """Rebuilds a job's module so that it records each layer's output, for comparison.

    `data` is the model with static shapes.

    `exact` means that the compiler promises the same bits as the reference.
    `stepwise` asks for a comparison in stretches, which mixed models and quantised ONNX always get.
    An `emulated` module computes quantised layers in float, so nothing is promised of it.
    An `optional` comparison is given up if one run cannot record all tensors.
    """

    job: CandidateJob
    compiler: Compiler
    data: bytes
    exact: bool
    cache: Path
    stepwise: bool = False
    emulated: bool = False
    optional: bool = False

    @property
    def can_compare_layers(self) -> bool:
        """Whether there is a way to see the tensors between the layers."""
        return can_probe(self.compiler)

    @property
    def exact_operators(self) -> set[tuple[str, str]]:
        """The operators for which the module's compiler claims bit-exact results."""
        if self.emulated:
            return set()
        task = self.job.task
        return list_exact_operators(self.compiler.describe(), task.format, task.kernels)

    @property
    def _is_stepped(self) -> bool:
        """Whether the comparison is stepwise."""
        return self.stepwise or needs_probe(self.job.task.summary)

    def compare_by_layer(self, golden: Vectors, outputs: Outputs) -> ProbeResult:
        """Compare a module with the reference layer by layer, on the `golden` inputs.

        `outputs` are what the ordinary module computed from them.

        Raises:
            CannotProbe: the module keeps no tensor of the model, or computes something else as a
                probe.
            UnsupportedModel: the compiler or the reference cannot keep the tensors.
            Failure: a tool or simulator failed, or no machine has enough memory for the copies.
        """
        task = self.job.task
        is_stepwise = self._is_stepped
        if (stream := task.summary.stream) is not None:
            # Sliding layers keep only their newest results, and ONNX has no strict tolerance for
            # the layers after them. So an ONNX stream is compared only if it has no window.
            is_comparable_onnx_stream = stream.window is None and is_mixed(task.summary)
            if not is_stepwise or (
                task.format is ModelFormat.ONNX and not is_comparable_onnx_stream
            ):
                raise CannotProbe(
                    "the layers of a streaming module cannot be compared: compile without --stream "
                    "and --state"
                )
        # Integers are the same on every core. So the host saves a second long simulation, if it
        # gives the outputs that the module gave on its own core.
        if is_stepwise and is_slow_to_simulate(task) and not is_mixed(task.summary):
            try:
                return self._compare_build(golden, outputs, on_host=True)
            except (DebugBuildMismatch, *_CANNOT_RUN) as error:
                if isinstance(error, MachineFault):
                    raise
        try:
            return self._compare_build(golden, outputs, on_host=False)
        except _CANNOT_RUN as error:
            if not is_stepwise or isinstance(error, MachineFault):
                raise
        return self._compare_build(golden, outputs, on_host=True)  # no room for the copies

    def _compare_build(self, vectors: Vectors, outputs: Outputs, *, on_host: bool) -> ProbeResult:
        """Build the layer-recording module, and compare its tensors in batches of inputs.

        A reference cannot keep its state from batch to batch, so each starts from a reset. One more
        run, which records no layers, then shows that this build follows the module to the end.
        """
        task = self.job.task
        compiled, link = self._build(HOST if on_host else task.target)
        recorded = (*compiled.outputs, *(inner_tensor.tensor for inner_tensor in compiled.taps))
        # Each linked program returns one group of the tensors, since all may be too large at once.
        groups = group_tensors(recorded)
        if self.optional and len(groups) > 1:
            raise CannotProbe(
                "the tensors between the model's layers are too large to compare them quickly"
            )
        runs = [*map(link, groups)]
        batches = plan_batches(vectors.samples, recorded)
        samples = split_samples(vectors.inputs, vectors.samples)
        batches_reset_state = task.summary.stateful and len(batches) > 1
        if batches_reset_state:
            self._check_second_build(link(compiled.outputs)(samples), outputs, on_host=on_host)
        output_count = len(compiled.outputs)
        results = []
        for batch in batches:
            parts = zip(*(run(samples[batch]) for run in runs), strict=True)
            recorded_samples = [[*chain.from_iterable(tensor_groups)] for tensor_groups in parts]
            final_outputs: Outputs = [sample[:output_count] for sample in recorded_samples]
            if not batches_reset_state:
                self._check_second_build(final_outputs, outputs[batch], on_host=on_host)
                final_outputs = outputs[batch]
            tensors = [sample[output_count:] for sample in recorded_samples]
            results.append(
                self._compare_batch(compiled, vectors.select(batch), final_outputs, tensors)
            )
        result = replace(join_results(results), on_host=on_host)
        # The batches began from resets, so their outputs are not those of the whole sequence.
        if batches_reset_state and (stepwise := result.stepwise):
            # A loose output follows a hidden rounding, and is checked later.
            choices = zip(stepwise.loose, vectors.outputs, stack(outputs), strict=False)
            expected = [
                from_reference if loose else from_module
                for loose, from_reference, from_module in choices
            ]
            result = replace(result, stepwise=replace(stepwise, outputs=expected))
        return result

    def _build(
        self, target: CapabilityClass
    ) -> tuple[Compiled, Callable[[tuple[ArenaTensor, ...]], Run]]:
        """Compile the layer-recording module; return it, and what links it to show some tensors."""
        task = self.job.task.model_copy(update={"tapped": True, "target": target})
        output = self.compiler.compile(task, self.data)
        if not output.compiled.taps:
            raise CannotProbe(
                f"{self.job.compiler} keeps no tensor of the model unchanged, so there is no "
                "layer's output to compare with the model's"
            )
        compiled = output.compiled
        if _rounds_only_dynamically(task.summary):  # the build then serves only to confirm outputs
            compiled = compiled.model_copy(update={"taps": ()})
        # Stand-ins replace a library that only the user has.
        if has_stand_ins(compiled):  # like the module itself, it runs only on the host
            compiled = link_stand_ins(compiled)
            target = HOST

        def link(tensors: tuple[ArenaTensor, ...]) -> Run:
            recording_module = compiled.model_copy(update={"outputs": tensors})
            library = build_library(
                output.files, recording_module, task.name, target, cache=self.cache
            )
            run = partial(
                run_module, library, task.name, target, recording_module, cache=self.cache
            )
            return lambda samples: run(samples, macs=task.summary.macs).outputs

        return compiled, link

    def _check_second_build(self, probe: Outputs, module: Outputs, *, on_host: bool) -> None:
        """Raise unless the layer-recording build gave the `module`'s outputs.

        A difference that float rounding may explain raises a plain `CannotProbe`, and any other an
        `DebugBuildMismatch`.
        """
        task = self.job.task
        try:
            self._check_same_outputs(probe, module)
        except DebugBuildMismatch:
            # Floats round differently on the host, and may in the older code that takes weights.
            updatable = has_weights_block(task.options)
            if (on_host and is_mixed(task.summary)) or (
                updatable and is_mixed_tflite(task.summary)
            ):
                raise CannotProbe(
                    "a second build does not give the module's outputs. That build records each "
                    "layer's output, and may round floats differently"
                ) from None
            raise

    def _compare_batch(
        self, compiled: Compiled, vectors: Vectors, outputs: Outputs, tensors: Outputs
    ) -> ProbeResult:
        """Compare the recorded `tensors` of one batch with the reference's."""
        if self._is_stepped:
            return self.compare_stepwise(vectors, outputs, compiled.taps, tensors)
        samples = split_samples(vectors.inputs, vectors.samples)
        samples = to_network_inputs(self.job.task.summary.front_end, samples)
        whole_tensors, count = self._run_reference_layers(compiled, samples)
        expected = [_to_recorded_layouts(compiled.taps, sample) for sample in whole_tensors]
        rows = compare_layers(compiled.taps, expected, tensors, exact=self.exact)
        return ProbeResult(tuple(rows), summarise(rows, count))

    def compare_stepwise(
        self,
        vectors: Vectors,
        outputs: Outputs,
        inner_tensors: Sequence[Tap] = (),
        tensors: Outputs = (),
    ) -> ProbeResult:
        """Compare a module's `outputs`, and the values `tensors` of its inner ones, in stretches.

        Raises:
            UnsupportedModel: the reference cannot run the model in stretches.
        """
        summary = self.job.task.summary
        samples = split_samples(vectors.inputs, vectors.samples)
        pairs = zip(outputs, tensors or [()] * len(outputs), strict=True)
        comparison = sandbox.call(
            compare_stepwise,
            self.data,
            summary,
            sorted(self.exact_operators),
            inner_tensors,
            to_network_inputs(summary.front_end, samples),
            [[*final_outputs, *inner_arrays] for final_outputs, inner_arrays in pairs],
            step=WorkKind.REFERENCE,
            what="the reference",
        )
        output_count = len(summary.outputs)
        # Check the sandbox's answer. It must list the outputs and then only inner tensors, with
        # errors and a flag for each, and have outputs of the right shapes.
        if (
            not len(comparison.compared)
            == len(comparison.numerics)
            == len(comparison.loose)
            >= output_count
            or not set(comparison.compared[output_count:])
            <= set(range(output_count, output_count + len(inner_tensors)))
            or [output.shape for output in comparison.outputs]
            != [output.shape for output in vectors.outputs]
        ):
            raise CompilerCrashed(
                "the reference interpreter, which computes the expected outputs, returned the "
                "wrong tensors"
            )
        inner_errors = zip(
            comparison.compared[output_count:], comparison.numerics[output_count:], strict=True
        )
        rows = [
            describe_layer_errors(inner_tensors[position - output_count], numerics)
            for position, numerics in inner_errors
        ]
        return ProbeResult(tuple(rows), summarise(rows, comparison.tensors), comparison)

    def _check_same_outputs(self, probe: Outputs, module: Outputs) -> None:
        """Raise an error if the layer-recording build's outputs differ from the real module's."""
        # Floats may differ by rounding, and all other types not at all.
        bounds = [relative_rounding_error([s[i] for s in module]) for i in range(len(module[0]))]
        kinds = [array.dtype.kind for array in module[0]]
        bounds = [b if k == "f" else 0.0 for b, k in zip(bounds, kinds, strict=True)]
        numerics = compare(module, probe, bounds)
        if numerics.max_rel_error > numerics.tolerance:
            raise DebugBuildMismatch(
                "the module gives different results when it keeps its tensors for a comparison "
                "layer by layer. Please report this bug"
            )

    def _run_reference_layers(self, compiled: Compiled, samples: Outputs) -> tuple[Outputs, int]:
        """Return the reference's inner tensors for each sample, and the model's tensor count."""
        tensor_ids = [(inner_tensor.layer, inner_tensor.output) for inner_tensor in compiled.taps]
        reply = sandbox.call(
            read_reference_tensors,
            self.data,
            self.job,
            samples,
            tensor_ids,
            step=WorkKind.REFERENCE,
            what="the reference",
        )
        tensors, count = reply
        if count < len(tensor_ids) or [len(sample_tensors) for sample_tensors in tensors] != [
            len(tensor_ids)
        ] * len(samples):
            raise CompilerCrashed(
                "the reference interpreter, which computes the expected outputs, returned the "
                "wrong tensors"
            )
        return tensors, count


def _to_recorded_layouts(inner_tensors: Sequence[Tap], tensors: Sequence[Array]) -> list[Array]:
    """Convert the reference's tensors to the layout and channels that the module records.

    Raises:
        CompilerCrashed: an inner tensor names channels that do not exist.
    """
    try:
        return [
            to_module_layout(inner_tensor, array)
            for inner_tensor, array in zip(inner_tensors, tensors, strict=True)
        ]
    except (IndexError, ValueError) as error:
        raise CompilerCrashed(
            "the compiler's description of its layers' outputs names axes or channels that do "
            f"not exist: {error}"
        ) from None


def read_reference_tensors(
    data: bytes, job: CandidateJob, samples: Outputs, tensor_ids: Sequence[tuple[int, int]]
) -> tuple[list[list[Array]], int]:
    """Return the reference's tensors with these ids for each sample, and the model's count."""
    from tinymlaas.models.reference import count_computed_tensors, open_reference

    task = job.task
    reference = open_reference(data, task.format, choose_reference_type(task.summary), tensor_ids)
    outputs = len(task.summary.outputs)
    tensors = [reference.run(sample)[outputs:] for sample in samples]
    return tensors, count_computed_tensors(data, task.format)
