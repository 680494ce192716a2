"""Runs the stages of a build in order: compile, library, link, reference, run, compare, pack.

Everything that reads a model, or runs what was made from it, runs in the sandbox and exchanges
bytes only.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from tinymlaas.contract.accelerators import GPU
from tinymlaas.contract.compiler import Compiled, CompilerDescription, CompileTask, Estimate
from tinymlaas.contract.device import Core
from tinymlaas.contract.errors import (
    CompilerCrashed,
    Failure,
    Rejection,
    TinymlaasError,
    UnsupportedModel,
)
from tinymlaas.contract.jobs import CandidateJob
from tinymlaas.contract.manifest import (
    PARTLY_STEPWISE,
    STEPWISE,
    CompilerUsed,
    Footprint,
    Layers,
    Level,
    ModuleManifest,
    Numerics,
    Verification,
)
from tinymlaas.contract.model import ModelSummary
from tinymlaas.contract.progress import Progress
from tinymlaas.contract.report import candidate_name
from tinymlaas.contract.timing import WORK_PATH, ModuleWork
from tinymlaas.storage.port import ObjectStore
from tinymlaas.storage.sbom import SBOM_PATH
from tinymlaas.workers import sandbox
from tinymlaas.workers.build.accelerator_work import with_accelerator
from tinymlaas.workers.build.layer_probe import CannotProbe, Probe, can_probe
from tinymlaas.workers.build.reference_outputs import Reference, reference_of, stored_reference
from tinymlaas.workers.build.size_estimate import check_room, hint
from tinymlaas.workers.build.stepwise_proof import prove
from tinymlaas.workers.compilers.interface import Compiler, Output
from tinymlaas.workers.models import class_names
from tinymlaas.workers.models.onnx_quantised import rounds_between
from tinymlaas.workers.packing.archive_layout import header_path, library_path, pack
from tinymlaas.workers.packing.float_origin import made_from_float
from tinymlaas.workers.packing.golden_vectors import Golden, encode_golden, samples_of
from tinymlaas.workers.packing.materials import bill_of
from tinymlaas.workers.sandbox import Step
from tinymlaas.workers.toolchains import float_abi, webassembly
from tinymlaas.workers.toolchains.board_fit import link, object_footprint
from tinymlaas.workers.toolchains.firmware import CannotLink
from tinymlaas.workers.toolchains.footprint import with_stack
from tinymlaas.workers.toolchains.static_library import Library, build_library
from tinymlaas.workers.toolchains.toolchain import cannot_link, check_installed
from tinymlaas.workers.verify import mspdebug, tflm_host
from tinymlaas.workers.verify.layer_differences import describe_layers
from tinymlaas.workers.verify.machines import CannotSimulate
from tinymlaas.workers.verify.numerics import (
    FLOAT32_TOLERANCE,
    QUANTIZED_TOLERANCE,
    compare,
    tolerances,
    within,
)
from tinymlaas.workers.verify.run import RunResult, run_module

Array = NDArray[Any]
_NO_GPU = "not executed on a GPU: 'tinymlaas verify MODULE --gpu cuda' (or webgpu) does that"


@dataclass(frozen=True)
class Proof:
    """What is known about a module: its footprint, and the verification as far as there is one."""

    footprint: Footprint
    verification: Verification | None = None
    reference: Reference | None = None
    remark: str = ""
    work: ModuleWork | None = None


@dataclass(frozen=True)
class Product:
    """A finished module. `remark` says what could not be verified; it is empty if all was."""

    manifest: ModuleManifest
    archive: bytes
    remark: str = ""
    work: ModuleWork | None = None


class Stages:
    """Runs all stages for one job."""

    def __init__(
        self,
        job: CandidateJob,
        compiler: Compiler,
        store: ObjectStore,
        cache: Path,
        progress: Progress,
        pool: str,
    ) -> None:
        """`store` keeps the reference's outputs for `pool`, `cache` the toolchain's objects."""
        self._job = job
        self._task = job.task
        self._compiler = compiler
        self._store = store
        self._cache = cache
        self._progress = progress
        self._pool = pool
        self.estimate: Estimate | None = None
        self._from_float = False
        self._classes: tuple[str, ...] = ()

    def run(self, data: bytes) -> Product:
        """Build the module of the static model `data`.

        `estimate` is set as soon as it is known, even if the build fails later.

        Raises:
            UnsupportedModel: the compiler or the reference cannot take the model.
            DoesNotFit: the module is too large by the estimate, the link for the board, or the
                measured stack.
            Failure: a compiler or tool failed, or the module computes wrong numbers.
        """
        task = self._task
        check_installed(task.target.core)
        self._from_float = made_from_float(data)
        self._classes = class_names.of_model(data)
        self._say("compiling")
        output = self._compile(data)
        compiled = output.compiled
        self._say("building the library")
        library = build_library(output.files, compiled, task.name, task.target, cache=self._cache)
        unlinkable = cannot_link(task.target.core, objects=bool(compiled.objects))
        if compiled.unlinked:
            return self._product(output, library, self._on_host(data, compiled, library))
        try:
            if unlinkable:
                raise CannotLink(unlinkable)
            self._say("linking for the board")
            footprint = link(library, task.name, task.target, cache=self._cache)
        except CannotLink as error:
            footprint = object_footprint(library, compiled, task.target)
            return self._product(output, library, Proof(footprint, remark=str(error)))
        reference = self._reference(data)
        proof = self._prove(data, compiled, library, footprint, reference)
        return self._product(output, library, proof)

    def _on_host(self, data: bytes, compiled: Compiled, library: Library) -> Proof:
        """Verify a module that stays source code by running its interpreter on the host."""
        unlinked = compiled.unlinked
        assert unlinked is not None  # noqa: S101 - for the type checker
        reference = self._reference(data)
        self._say("running on the host")
        golden = reference.golden
        samples = samples_of(golden.inputs, golden.samples)
        arguments = (data, samples, len(self._task.summary.outputs), unlinked.arena)
        outputs = sandbox.call(
            "tinymlaas.workers.verify.tflm_host:run_samples",
            *arguments,
            returns=list[list[Array]],
            step=Step.REFERENCE,
            what=unlinked.interpreter,
        )
        ran = RunResult(
            outputs=tuple(tuple(sample) for sample in outputs),
            instructions=None,
            instructions_by_sample=(),
            stack_bytes=None,
            machine="host",
            simulator=tflm_host.name(),
            level=Level.HOST,
        )
        footprint = object_footprint(library, compiled, self._task.target)
        return Proof(footprint, self._judge(ran, reference), reference, unlinked.reason)

    def _prove(
        self,
        data: bytes,
        compiled: Compiled,
        library: Library,
        footprint: Footprint,
        reference: Reference,
    ) -> Proof:
        """Run the module if a simulator can, and check its numbers and its stack."""
        try:
            ran = self._run(compiled, library, reference)
        except CannotSimulate as error:
            if compiled.accelerator is not None:
                raise UnsupportedModel(f"its command streams cannot be verified: {error}") from None
            return Proof(footprint, None, reference, f"linked but not run: {error}")
        if rounds_between(self._task.summary):
            verification, reference = self._judge_stepwise(ran, reference, data)
        else:
            verification = self._judge(ran, reference, data)
        if verification.stack_bytes is not None:
            footprint = with_stack(footprint, verification.stack_bytes, self._task.target)
        remark = _NO_GPU if self._task.target.accelerator == GPU else ""
        work = with_accelerator(ran.work, compiled.accelerator)
        return Proof(footprint, verification, reference, remark, work)

    def _product(self, output: Output, library: Library, proof: Proof) -> Product:
        """Pack the module, with golden vectors if the reference has run."""
        members = _members(library, self._task.name) | self._other_library(output, library)
        self._say("packing")
        manifest = self._manifest(output.compiled, library, proof)
        if self._task.target.core is Core.WASM32 and not output.compiled.unlinked:
            members |= webassembly.members(library, manifest)
        if proof.reference is not None:
            summary = self._task.summary
            members |= encode_golden(proof.reference.golden, summary.inputs, summary.outputs)
        if proof.work is not None:
            members[WORK_PATH] = proof.work.model_dump_json().encode()
        members |= class_names.members(self._classes)
        members[SBOM_PATH] = bill_of(
            manifest, self._task.summary.format, from_float=self._from_float
        )
        return Product(manifest, pack(manifest, members), proof.remark, proof.work)

    def _other_library(self, output: Output, library: Library) -> dict[str, bytes]:
        """Return the library for firmware with the other float ABI, if the target has two.

        A library of hundreds of kernel sources is not compiled twice; its user has the sources.
        """
        task, compiled = self._task, output.compiled
        target = float_abi.other(task.target)
        whole = not compiled.objects and not any("/" in source for source in compiled.sources)
        if target is None or library.neutral or not whole:
            return {}
        if library.other:
            return {library_path(task.name, target.float_abi): library.other}
        self._say(f"building the library for {target.float_abi}")
        made = build_library(output.files, output.compiled, task.name, target, cache=self._cache)
        return {library_path(task.name, target.float_abi): made.library}

    def _say(self, what: str) -> None:
        name = candidate_name(self._job.compiler, self._task.kernels, self._task.options)
        self._progress.stage(name, what)

    def _compile(self, data: bytes) -> Output:
        task = self._task
        support = self._compiler.supports(task, data)
        if not support.ok:
            raise UnsupportedModel(*support.reasons)
        self.estimate = hint(task, data, self._compiler)
        if self.estimate is not None:
            check_room(self.estimate, task.target)
        output = self._compiler.compile(task, data)
        _check_boundary(output.compiled, self._job)
        return output

    def _reference(self, data: bytes) -> Reference:
        self._say("running the reference")
        return stored_reference(
            self._job, self._pool, self._store, lambda: reference_of(data, self._job)
        )

    def _run(self, compiled: Compiled, library: Library, reference: Reference) -> RunResult:
        if self._task.target.core is Core.MSP430:
            mspdebug.check_duration(self._task.summary)
        self._say("running in the simulator")
        task, golden = self._task, reference.golden
        return run_module(
            library,
            task.name,
            task.target,
            compiled,
            samples_of(golden.inputs, golden.samples),
            cache=self._cache,
            layers=compiled.layers,
        )

    def _judge(self, ran: RunResult, reference: Reference, data: bytes = b"") -> Verification:
        """Compare the outputs of `ran` with the reference's; fail if they differ too much.

        With the model's `data`, differences beyond rounding are traced to their layer.
        """
        self._say("comparing with the reference")
        task, golden = self._task, reference.golden
        expected = samples_of(golden.outputs, golden.samples)
        stepped = rounds_between(task.summary)
        bounds = tolerances(task.summary.outputs, expected, stepped=stepped)
        exact = reference.exact and promises_exactness(self._compiler.describe(), task.summary)
        if exact:
            bounds = [0.0] * len(bounds)
        numerics = compare(expected, ran.outputs, bounds)
        layers, finding = None, ""
        if data and not numerics.bit_exact and numerics.max_rel_error > FLOAT32_TOLERANCE:
            layers, finding = self._layers(
                data, ran, golden, exact=exact, failed=not within(numerics)
            )
        if not within(numerics):
            raise Failure(
                f"{self._job.compiler} computes other numbers than {reference.name}: off by "
                f"{numerics.max_rel_error:.2g} of the range on {ran.machine}, allowed "
                f"{numerics.tolerance:.2g}",
                *([finding] if finding else []),
            )
        return _verification(ran, reference, numerics, layers)

    def _judge_stepwise(
        self, ran: RunResult, reference: Reference, data: bytes
    ) -> tuple[Verification, Reference]:
        """Judge a quantised ONNX model by its layers; add the proven outputs to `reference`."""
        self._say("comparing layer by layer")
        summary, golden = self._task.summary, reference.golden
        proof = prove(
            Probe(self._job, self._compiler, data, False, self._cache), reference, ran.outputs
        )
        if proof is None:
            return self._judge(ran, reference), reference
        # How far the steps have added up is a fact to report, and room for whoever repeats the run.
        expected = samples_of(golden.outputs, golden.samples)
        numerics = compare(expected, ran.outputs, [1.0] * len(summary.outputs))
        room = max(QUANTIZED_TOLERANCE, numerics.max_rel_error + FLOAT32_TOLERANCE)
        numerics = numerics.model_copy(update={"tolerance": room})
        how = STEPWISE if proof.whole else PARTLY_STEPWISE
        reference = replace(reference, name=reference.name + how)
        if proof.whole and _on_integers(self._task):
            proven = tuple(map(np.stack, zip(*ran.outputs, strict=True)))
            reference = replace(reference, golden=replace(golden, proven=proven))
        return _verification(ran, reference, numerics, proof.layers), reference

    def _layers(
        self, data: bytes, ran: RunResult, golden: Golden, *, exact: bool, failed: bool
    ) -> tuple[Layers | None, str]:
        """Return where the numbers begin to differ, or why that is unknown.

        The same inputs must always give the same archive, so a crash, time limit or kill must not
        just leave this out. Only a candidate that has `failed`, and is not stored, continues
        without it.
        """
        if not can_probe(self._compiler):
            return None, ""
        self._say("comparing layer by layer")
        probe = Probe(self._job, self._compiler, data, exact, self._cache)
        try:
            found = probe.look(golden, ran.outputs).layers
        except TinymlaasError as error:
            if not failed and not isinstance(error, Rejection | CannotProbe | CannotSimulate):
                raise
            return None, f"its layers could not be compared: {error}"
        return found, describe_layers(found)

    def _manifest(self, compiled: Compiled, library: Library, proof: Proof) -> ModuleManifest:
        description = self._compiler.describe()
        return ModuleManifest(
            name=self._task.name,
            action_digest=self._job.action_digest,
            model_digest=self._job.source_digest,
            target=self._task.target,
            inputs=compiled.inputs,
            outputs=compiled.outputs,
            arena=compiled.arena,
            compiler=CompilerUsed(
                name=description.name,
                version=description.version,
                build=description.build,
                kernels=self._task.kernels,
                options=compiled.options,
                toolchain=library.toolchain,
                cflags=library.cflags,
            ),
            footprint=proof.footprint,
            verification=proof.verification,
            files=(),
            stateful=compiled.stateful,
        )


def _verification(
    ran: RunResult, reference: Reference, numerics: Numerics, layers: Layers | None
) -> Verification:
    return Verification(
        level=ran.level,
        machine=ran.machine,
        simulator=ran.simulator,
        reference=reference.name,
        samples=reference.golden.samples,
        instructions=ran.instructions,
        stack_bytes=ran.stack_bytes,
        numerics=numerics,
        layers=layers,
    )


def _on_integers(task: CompileTask) -> bool:
    """Return whether a quantised ONNX model computes the same with every C compiler."""
    from tinymlaas.workers.compilers.program.onnx_reader.table import INTEGER_OPERATORS

    known = all(use.name in INTEGER_OPERATORS.get(use.dtype, ()) for use in task.summary.operators)
    return known and task.options.get("integer-onnx") != "off"


def promises_exactness(compiler: CompilerDescription, summary: ModelSummary) -> bool:
    """Return whether `compiler` promises the reference's bits for all operators of the model."""
    exact = {
        (support.dtype, operator)
        for support in compiler.operators
        if support.exact and support.format == summary.format
        for operator in support.operators
    }
    return all((use.dtype, use.name) in exact for use in summary.operators)


def _check_boundary(compiled: Compiled, job: CandidateJob) -> None:
    """Refuse a module whose inputs or outputs differ from the model's, including quantisation."""
    summary = job.task.summary
    for side, tensors, specs in (
        ("inputs", compiled.inputs, summary.inputs),
        ("outputs", compiled.outputs, summary.outputs),
    ):
        if [tensor.spec for tensor in tensors] != list(specs):
            raise CompilerCrashed(f"{job.compiler}: its {side} are not those of the model")


def _members(library: Library, name: str) -> dict[str, bytes]:
    members = {f"src/{path}": content for path, content in library.sources.items()}
    members[header_path(name)] = library.header
    members[library_path(name)] = library.library
    return members
