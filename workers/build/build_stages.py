"""Runs the stages of a build in order: compile, library, link, reference, run, compare, pack.

Everything that reads a model, or runs what was made from it, runs in the sandbox and exchanges
bytes only. The stages that read samples are imported on use, since few builds have them.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass, replace
from pathlib import Path

from tinymlaas import sandbox
from tinymlaas.compiler.board_memory import has_room
from tinymlaas.contract.codes import Code
from tinymlaas.contract.compiler_names import FAST_RAM, TFLM, TFLM_ARM, WITH_OUR_ONNX_READER
from tinymlaas.contract.errors import (
    CompilerCrashed,
    Rejection,
    UnsupportedModel,
    one_line,
)
from tinymlaas.contract.job.jobs import CandidateJob, SizeLimits, VariantEstimate
from tinymlaas.contract.models.box_layout import BoxLayout
from tinymlaas.contract.models.classes import find_classification_output
from tinymlaas.contract.models.graph_facts import GraphFacts
from tinymlaas.contract.module.anomaly import AnomalyThreshold
from tinymlaas.contract.module.compiler import (
    Compiled,
    CompileTask,
    Estimate,
    MovableWeights,
    OwnMemory,
)
from tinymlaas.contract.module.coverage import COVERAGE_PATH, Coverage
from tinymlaas.contract.module.manifest import (
    CompilerUsed,
    Level,
    ModuleManifest,
)
from tinymlaas.contract.module.module_record import ModuleRecord
from tinymlaas.contract.module.own_arithmetic import OwnArithmetic
from tinymlaas.contract.module.timing import WORK_PATH, ModuleWork, SampleWork
from tinymlaas.contract.module.variants import has_large_weights
from tinymlaas.contract.progress import Progress
from tinymlaas.contract.results.report import candidate_name
from tinymlaas.contract.tensors import Quantization
from tinymlaas.data.evaluate.box_decoder import BoxDecoder
from tinymlaas.data.evaluate.module_layout import may_be_detector
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models import class_names, missing_values
from tinymlaas.models.arrays import Array
from tinymlaas.models.known_recordings import without_known_recordings
from tinymlaas.models.onnx.quantised import STATIC_ROUNDING
from tinymlaas.module.archive_layout import (
    library_path,
    pack,
)
from tinymlaas.module.boxes import encode_box_test
from tinymlaas.module.golden_vectors import encode_golden
from tinymlaas.module.materials import make_bill_of_materials
from tinymlaas.module.notice import NOTICE_PATH, notice
from tinymlaas.module.record import encode_record
from tinymlaas.module.sbom import SBOM_PATH
from tinymlaas.module.toolchain import c_interface, float_abi, webassembly
from tinymlaas.module.toolchain.cross_compilers import (
    check_installed,
    why_cannot_link,
    why_toolchain_declines,
)
from tinymlaas.module.toolchain.footprint import with_header_table
from tinymlaas.module.toolchain.static_library import Library, build_library
from tinymlaas.module.verify.chip_run import VendorRunner, run_on_chip
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.module.verify.run import run_module
from tinymlaas.storage.port import ObjectStore
from tinymlaas.system.side_work import run_beside
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of, record_of
from tinymlaas.workers.build.compiling.format_conversion import (
    check_operators,
    convert_format,
    restore_tensor_names,
    unroll_task_loops,
)
from tinymlaas.workers.build.compiling.job_limits import (
    check_arena_within,
    check_estimate_within,
    check_footprint_within,
)
from tinymlaas.workers.build.compiling.size_estimate import (
    check_arena_fits,
    check_estimate_fits,
    estimate_with_variants,
)
from tinymlaas.workers.build.compiling.static_data import check_static_data, static_data_remark
from tinymlaas.workers.build.compiling.updatable_code import UpdatableParts, split_off_weights
from tinymlaas.workers.build.compiling.vendor_chip import check_resources, find_chip
from tinymlaas.workers.build.compiling.weights_section import place_weights
from tinymlaas.workers.build.compiling.wrapped_network import (
    add_features_and_streaming,
    decline_lost_state,
    network_only_task,
)
from tinymlaas.workers.build.inspection.model_inspection import read_graph_scales
from tinymlaas.workers.build.model_facts import ModelFacts, read_model_facts
from tinymlaas.workers.build.verification.detector_boxes import (
    describe_detector,
    list_real_outputs,
    verify_decoder,
)
from tinymlaas.workers.build.verification.verification_stages import (
    LinkAndRunOutcome,
    VerificationStages,
    archive_members,
    to_utf8,
)
from tinymlaas.workers.compilers.built_in_compiler import BuiltInCompiler
from tinymlaas.workers.compilers.interface import CalibratingCompiler, Compiler, CompilerOutput
from tinymlaas.workers.compilers.plugin_progress import relay_progress_to

_MAX_NOTE_CHARS = 4000  # of each note from a compiler


@dataclass(frozen=True)
class PackedModule:
    """A finished module, with the figures for its report.

    Attributes:
        manifest: The module's manifest.
        archive: The content of the module's ZIP archive.
        remarks: Notes for the user, each on one subject, such as what could not be verified.
        work: The cycles and flash reads of one inference, on the first test vector.
        coverage: On which inputs and against which references it was verified.
        own_memory: The bytes that it needs of an accelerator's own memory.
        threshold: Its anomaly threshold, if it has one.
        own_arithmetic: Set if it is judged by its loss in the model's task, and not verified.
        sample_work: Its mean and worst work over several inputs.
        header_notes: A detector's layout in a sentence, or why the header lacks a function.
        movable_weights: The arrays that the option ``weights=ram`` could copy into the arena.
        emulated: Whether it computes quantised layers in float; None if its compiler has not said.
    """

    manifest: ModuleManifest
    archive: bytes
    remarks: tuple[str, ...] = ()
    work: ModuleWork | None = None
    coverage: Coverage | None = None
    own_memory: OwnMemory | None = None
    threshold: AnomalyThreshold | None = None
    own_arithmetic: OwnArithmetic | None = None
    sample_work: SampleWork | None = None
    movable_weights: MovableWeights | None = None
    emulated: bool | None = None
    header_notes: tuple[str, ...] = ()


@dataclass(frozen=True, kw_only=True)
class _BoxDecision:
    """How a detector's outputs hold boxes. Without a `layout`, `graph_facts` say what is known."""

    layout: BoxLayout | None = None
    graph_facts: GraphFacts | None = None
    notes: tuple[str, ...] = ()


@dataclass(frozen=True, kw_only=True)
class _Findings:
    """What the stages have found out, for the module's archive and record.

    Attributes:
        scales: The scales of the inputs and outputs whose summary has none.
        updatable: The code and the weights apart, if the module can take new weights.
        evidence: The results of linking and running the module.
    """

    model: ModelFacts
    scales: dict[str, Quantization]
    updatable: UpdatableParts | None
    evidence: LinkAndRunOutcome
    threshold: AnomalyThreshold | None
    boxes: _BoxDecision
    open_split: bool


class Stages:
    """Runs the build stages for one candidate, from compiling the model to packing the module."""

    def __init__(
        self,
        job: CandidateJob,
        compiler: Compiler,
        store: ObjectStore,
        cache: Path,
        progress: Progress,
        pool: str,
        limits: SizeLimits | None = None,
    ) -> None:
        """Prepare a build. `store` caches reference outputs per `pool`, `cache` objects."""
        self._job = job
        self._limits = limits or SizeLimits()
        self._task = job.task
        if isinstance(compiler, BuiltInCompiler):
            compiler = compiler.for_one_build()
        self._compiler = compiler
        self._description = compiler.describe()
        self._cache = cache
        self._progress = progress
        self._verification = VerificationStages(
            job, compiler, store, cache, self._announce, pool, self._limits
        )
        # The compiler's estimates for this module, and for the same model with other options.
        self.estimate: Estimate | None = None
        self.variants: tuple[VariantEstimate, ...] = ()

    def prepare_reference(self, files: ModelFiles) -> AbstractContextManager[None]:
        """Return a context for `run`, in which an idle processor already runs the reference.

        It does not if the module is unlikely to be run. Nor without the sandbox, where a second
        process would import everything again. For large weights the reference runs now, while the
        build holds no copies of them yet.
        """
        target = self._task.target
        summary = self._task.summary
        may_fit = has_room(target.memory, flash=summary.weight_bytes)
        if not may_fit or why_cannot_link(target.core) or sandbox.settings().plain:
            return nullcontext()
        if has_large_weights(summary):
            self._announce("running the reference")
            with suppress(Rejection, CompilerCrashed):  # raised again if the outputs are needed
                self._verification.load_reference(files)
            return nullcontext()
        return run_beside(lambda: self._verification.load_reference(files))

    def run(
        self, files: ModelFiles, normal: UserFile | None = None, calibration: UserFile | None = None
    ) -> PackedModule:
        """Compile a model into a verified module; `normal` samples set its anomaly threshold.

        `calibration` is for a compiler that quantises the model itself.
        `estimate` and `variants` are set as soon as they are known, even if the build fails later.

        Raises:
            UnsupportedModel: the compiler or the reference cannot take the model.
            DoesNotFit: the module is too large by the estimate, the link for the board, or the
                measured stack.
            OverLimit: the module exceeds the job's limits by its plan or its link.
            Failure: a compiler or tool failed, or the module computes wrong numbers.
        """
        task = self._task
        data = files.static
        check_installed(task.target.core)
        model = read_model_facts(self._job, files)
        samples = self._load_calibration(files, calibration)
        self._announce("compiling")
        output, updatable = split_off_weights(self._compile(data, samples), self._job, data)
        scales = read_graph_scales(task.summary, data)
        compiled = output.compiled
        unlinkable = why_cannot_link(task.target.core, objects=bool(compiled.objects))
        if not unlinkable:
            self._verification.run_reference_early(files)
        self._announce("building the library")
        # Class names that are the label numbers themselves would give misleading constants: with
        # the classes 1, 2 and 3, NAME_CLASS_2 would be 1, while the module's label is 2.
        numbered = class_names.are_output_numbers(model.classes, task.summary.outputs)
        classes = self._job.classes if numbered else model.classes
        # The output whose highest score is the class, and any decision rule that the model states.
        scored = find_classification_output(task.summary, len(classes))
        decision = class_names.read_decision(data)
        library = build_library(
            output.files,
            compiled,
            task.name,
            task.target,
            cache=self._cache,
            header_facts=c_interface.HeaderFacts(classes=classes, scored=scored),
        )
        check_static_data(library, compiled)
        # Link the module, run it, and compare it with the reference.
        evidence = self._verification.run(files, output, library, unlinkable, model.classes)
        threshold = self._job.anomaly.known if self._job.anomaly else None
        if normal is not None:
            threshold = self._compute_anomaly_threshold(files, normal, compiled, library, evidence)
        sensor = model.readings or self._job.sensor
        labels = (
            class_names.find_label_numbers(model.classes, task.summary.outputs) if classes else ()
        )
        graph_scale = scales.get(task.summary.inputs[0].name) if model.readings else None
        boxes = self._decide_box_layout(files, model)
        if boxes.layout and boxes.layout.heads and (table_bytes := boxes.layout.heads.table_bytes):
            footprint = with_header_table(evidence.footprint, table_bytes, task.target)
            check_footprint_within(self._limits, footprint)
            evidence = replace(evidence, footprint=footprint)
        open_split = self._job.open_split and decision is None
        # The header has facts on which the library does not depend, so it is written again.
        header_facts = c_interface.HeaderFacts(
            classes=classes,
            scored=scored,
            threshold=threshold,
            rate=sensor.rate if sensor else None,
            detector=self._job.detector,
            logit=self._job.logit,
            open_split=open_split,
            decision=decision,
            user_names=model.user_tensor_names,
            labels=labels,
            columns=model.columns,
            code_id=updatable.code.code_id if updatable else None,
            readings=model.readings,
            graph_scale=graph_scale,
            box_layout=boxes.layout,
        )
        header = c_interface.generate_header(task.name, compiled, header_facts)
        library = replace(library, header=header.encode())
        notes = boxes.notes + self._verify_box_decoder(files, library, compiled, boxes.layout)
        if open_split and scored is not None:
            notes += (Code.SPLIT_OPEN(output=repr(task.summary.outputs[scored].name[:40])),)
        findings = _Findings(
            model=model,
            scales=scales,
            updatable=updatable,
            evidence=evidence,
            threshold=threshold,
            boxes=boxes,
            open_split=open_split,
        )
        return replace(self._pack_module(output, library, findings), header_notes=notes)

    def _decide_box_layout(self, files: ModelFiles, model: ModelFacts) -> _BoxDecision:
        """Return how the outputs hold boxes, if the model is an object detector."""
        meanings = self._job.box_meanings
        heads = self._task.build_options().get("heads")
        if heads is None and not may_be_detector(self._task.summary, meanings):
            return _BoxDecision()
        words = self._task.build_options().get("box_layout")
        facts = describe_detector(files, model.classes, meanings, words, heads)
        try:
            golden = self._verification.load_reference(files).golden
        except (Rejection, CompilerCrashed):  # a module that needs a reference has failed already
            reason = (
                "no reference runs the model, so its outputs are unknown. Decode them in your "
                "firmware"
            )
            return _BoxDecision(notes=(Code.NO_BOXES(why=reason),) if facts.is_stated else ())
        layout, note, warning = facts.decide(list_real_outputs(facts, golden))
        return _BoxDecision(
            layout=layout,
            graph_facts=facts.graph if note is not None and layout is None else None,
            notes=tuple(filter(None, (note, warning))),
        )

    def _verify_box_decoder(
        self, files: ModelFiles, library: Library, compiled: Compiled, layout: BoxLayout | None
    ) -> tuple[str, ...]:
        """Test the header's function that decodes a detector's boxes; return any note on that."""
        if layout is None:
            return ()
        self._announce("checking the decoder of boxes")
        golden = self._verification.load_reference(files).golden
        note = verify_decoder(
            self._job, library.header, compiled.outputs, layout, golden, self._cache
        )
        return (note,) if note else ()

    def _load_calibration(self, files: ModelFiles, file: UserFile | None) -> list[list[Array]]:
        """Return the samples that the compiler asks for, if any, and run the reference on them."""
        max_samples = self._description.can.calibration_samples
        if not max_samples:
            return []
        from tinymlaas.workers.build.compiling.calibration_samples import select_calibration

        if file is None:
            raise UnsupportedModel(Code.NEEDS_CALIBRATION())
        self._announce("reading the calibration samples")
        samples = select_calibration(file, self._job, files.static, max_samples)
        self._verification.use_calibration(files, samples)
        return samples

    def _compute_anomaly_threshold(
        self,
        files: ModelFiles,
        normal: UserFile,
        compiled: Compiled,
        library: Library,
        evidence: LinkAndRunOutcome,
    ) -> AnomalyThreshold:
        """Return the anomaly threshold for the `normal` samples, from the module if it can run."""
        from tinymlaas.workers.build.evaluation.anomaly_threshold import compute_threshold

        task = self._task
        verification = evidence.verification
        runner = self._compiler
        simulated = verification is not None and verification.level is not Level.HOST

        def run(samples: list[list[Array]]) -> Sequence[Sequence[Array]]:
            """Return the module's outputs, from the simulator that has verified it."""
            if evidence.by_vendor and isinstance(runner, VendorRunner):
                members = archive_members(library, task)
                return run_on_chip(
                    runner=runner,
                    members=members,
                    name=task.name,
                    target=task.target,
                    options=compiled.options,
                    boundary=compiled,
                    samples=samples,
                    sequence=False,
                )[0].outputs
            return run_module(
                library,
                task.name,
                task.target,
                compiled,
                samples,
                cache=self._cache,
                macs=task.summary.macs,
                sequence=False,
            ).outputs

        self._announce("scoring the normal samples")
        return compute_threshold(
            task=task,
            model=files,
            file=normal,
            run=run if simulated else None,
            sensor=self._job.sensor,
            own_arithmetic=evidence.own_arithmetic is not None,
        )

    def _pack_module(
        self, output: CompilerOutput, library: Library, findings: _Findings
    ) -> PackedModule:
        """Pack the module, with golden vectors if the reference has run."""
        model = findings.model
        evidence = findings.evidence
        members = archive_members(library, self._task) | self._other_abi_library(output, library)
        self._announce("packing")
        manifest = self._manifest(output.compiled, library, evidence)
        if family_of(self._task.target.core) is CoreFamily.WASM and not output.compiled.unlinked:
            members |= webassembly.archive_members(library, manifest)
        if evidence.golden is not None:
            summary = self._task.summary
            members |= encode_golden(evidence.golden, summary.inputs, summary.outputs)
        if evidence.work is not None:
            members[WORK_PATH] = evidence.work.model_dump_json().encode()
        if evidence.coverage is not None:
            members[COVERAGE_PATH] = evidence.coverage.to_member()
        if evidence.view is not None:
            members |= evidence.view.to_members()
        if findings.boxes.layout is not None:
            output_specs = [tensor.spec for tensor in manifest.outputs]
            members |= encode_box_test(BoxDecoder(findings.boxes.layout, output_specs))
        if findings.updatable is not None:
            members |= findings.updatable.members
        record = self._make_record(output.compiled, findings)
        members |= model.archive_members | encode_record(record)
        members[NOTICE_PATH] = notice(manifest.front_end)
        members[SBOM_PATH] = make_bill_of_materials(
            manifest,
            self._task.format,
            from_float=model.from_float,
            converted=self._converts_format(),
        )
        notes = (one_line(note[:_MAX_NOTE_CHARS]) for note in output.compiled.notes)
        converted = ""
        if self._converts_format():
            converted = f"compiled from the model converted to {self._task.format.other_format}"
        remarks = (evidence.remark, static_data_remark(library), *notes, converted)
        archive = pack(manifest, members)
        memory = output.compiled.own_memory
        movable = output.compiled.movable_weights if evidence.work else None
        return PackedModule(
            manifest=manifest,
            archive=archive,
            remarks=tuple(filter(None, remarks)),
            work=evidence.work,
            coverage=evidence.coverage,
            own_memory=memory,
            threshold=findings.threshold,
            own_arithmetic=evidence.own_arithmetic,
            sample_work=evidence.sample_work,
            movable_weights=movable,
            emulated=output.compiled.emulated,
        )

    def _make_record(self, compiled: Compiled, findings: _Findings) -> ModuleRecord:
        model = findings.model
        evidence = findings.evidence
        # Our ONNX reader bounds the sums of statically quantised layers, which the record notes.
        job = self._job
        read_by_us = self._converts_format() or self._description.name in WITH_OUR_ONNX_READER
        is_static = any(use.name in STATIC_ROUNDING for use in job.task.summary.operators)
        return ModuleRecord(
            classes=tuple(map(to_utf8, model.classes)),
            own_classes=tuple(map(to_utf8, class_names.find_own_names(model.classes))),
            tensor_names={
                to_utf8(model_name): to_utf8(name)
                for model_name, name in model.user_tensor_names.items()
            },
            logit=job.logit,
            open_split=findings.open_split,
            from_float=model.from_float,
            missing_values=missing_values.model_accepts_nan(self._task.summary),
            scales=findings.scales,
            sensor=job.sensor,
            detector=job.detector,
            anomaly_threshold=findings.threshold,
            own_arithmetic=evidence.own_arithmetic,
            export=evidence.coverage.export if evidence.coverage else None,
            compressed_from=job.compressed_from,
            columns=model.columns,
            readings=model.readings,
            stack_is_bound=evidence.stack_is_bound,
            emulated=bool(compiled.emulated),
            input_costs=evidence.input_costs,
            box_meanings=job.box_meanings,
            box_words=job.task.build_options().get("box_layout"),
            box_heads=job.task.build_options().get("heads"),
            box_layout=findings.boxes.layout,
            graph_facts=findings.boxes.graph_facts,
            bounded_sums=read_by_us and is_static,
            updatable=findings.updatable.code if findings.updatable else None,
        )

    def _other_abi_library(self, output: CompilerOutput, library: Library) -> dict[str, bytes]:
        """Return the library for firmware with the other float ABI, if the target has two.

        A library of hundreds of kernel sources is not compiled twice; its user has the sources.
        """
        task = self._task
        compiled = output.compiled
        target = float_abi.with_other_abi(task.target)
        is_plain_source = not compiled.objects and not any(
            "/" in source for source in compiled.sources
        )
        # A `neutral` library suits both ABIs. `other` is set if the second needed no compiling.
        if target is None or library.neutral or not is_plain_source:
            return {}
        if library.other:
            return {library_path(task.name, target.float_abi): library.other}
        self._announce(f"building the library for {target.float_abi}")
        other_library = build_library(
            output.files, output.compiled, task.name, target, cache=self._cache
        )
        return {library_path(task.name, target.float_abi): other_library.library}

    def _announce(self, stage: str) -> None:
        name = candidate_name(
            self._job.compiler,
            self._task.kernels,
            self._task.options,
            all_options=bool(self._task.target.vendor_chip),
        )
        self._progress.stage(name, stage)

    def _task_for_compiler(self) -> CompileTask:
        """Return the task, without the features, stream and state that its compiler cannot take."""
        wraps = self._description.can.needs_wrapper(self._task.summary)
        return network_only_task(self._task) if wraps else self._task

    def _converts_format(self) -> bool:
        """Return whether the model is converted between ONNX and TFLite for the compiler."""
        return self._description.needs_converted(self._task_for_compiler().summary)

    def _compile(self, data: bytes, calibration: Sequence[list[Array]] = ()) -> CompilerOutput:
        """Run the compiler on the model file `data`, and check its output.

        The model is first converted or unrolled if the compiler needs that. If the compiler takes
        only a plain network, features, stream and state are added around its output.
        """
        if reason := why_toolchain_declines(self._description.name, self._task.target.core):
            raise UnsupportedModel(reason)
        if (self._job.compiler, self._task.kernels) == (TFLM, TFLM_ARM):
            decline_lost_state(self._task.summary)
        wraps = self._description.can.needs_wrapper(self._task.summary)
        task = self._task_for_compiler()
        original_summary = task.summary
        original_data = data
        if self._converts_format():
            self._announce(f"converting the model to {task.format.other_format}")
            task, data = convert_format(task, data)
            check_operators(self._description, task.summary)
        elif self._description.needs_unrolled(task.summary):
            self._announce("unrolling the model's loops")
            task, data = unroll_task_loops(task, data)
            check_operators(self._description, task.summary)
        support = self._compiler.supports(task, data)
        if not support.ok:
            raise UnsupportedModel(*support.reasons)
        # Our own compiler writes its C for the estimate, and `_call_compiler` then reuses it.
        self.estimate, self.variants = estimate_with_variants(task, data, self._compiler)
        if self.estimate is not None:
            check_estimate_fits(self.estimate, task.target)
            # A built-in compiler's lower bound is its arena, but a plugin's may add other data.
            # With two memories it covers both.
            if isinstance(self._compiler, BuiltInCompiler) and FAST_RAM not in task.options:
                check_arena_fits(self.estimate.ram_at_least, task.target)
            check_estimate_within(self._limits, self.estimate)
        with relay_progress_to(self._announce):
            output = self._call_compiler(task, data, calibration)
        if self._converts_format():
            if output.compiled.unlinked:
                raise UnsupportedModel(f"does not read {self._task.format} models")
            output = CompilerOutput(
                restore_tensor_names(output.compiled, original_summary), output.files
            )
        # Visible tensors are intermediate results that stay in the arena, to be compared with the
        # reference's. They are useless if the model was rewritten, or if a wrapper will move them.
        if wraps or data is not original_data:
            output = CompilerOutput(
                output.compiled.model_copy(update={"visible": ()}), output.files
            )
        output = place_weights(output, self._task)
        if wraps:
            self.estimate = None  # it was that of the bare network
            output = add_features_and_streaming(output, self._task)
        if record_of(task.target.core).source_only and output.compiled.objects:
            raise UnsupportedModel(
                f"the compiler wrote object files, but a module for {task.target.core} is source "
                "code only. Try another --compiler"
            )
        _check_io_matches_model(output.compiled, self._job)
        check_resources(output.compiled)
        check_arena_fits(output.compiled.arena.size, task.target)
        check_arena_within(self._limits, output.compiled.arena.size)
        return output

    def _call_compiler(
        self, task: CompileTask, data: bytes, calibration: Sequence[list[Array]]
    ) -> CompilerOutput:
        """Compile `task`, passing the calibration samples if the compiler has asked for any."""
        compiler = self._compiler
        data = without_known_recordings(data)  # a compiler may copy the whole file into its code
        if not calibration:
            return compiler.compile(task, data)
        if not isinstance(compiler, CalibratingCompiler):
            raise CompilerCrashed(
                f"{self._job.compiler} asks for calibration samples, but cannot take them"
            )
        from tinymlaas.workers.build.compiling.calibration_samples import attach_calibration

        task, samples = attach_calibration(task, list(calibration))
        return compiler.compile_with_files(task, data, samples)

    def _manifest(
        self, compiled: Compiled, library: Library, evidence: LinkAndRunOutcome
    ) -> ModuleManifest:
        return ModuleManifest(
            name=self._task.name,
            action_digest=self._job.action_digest,
            model_digest=self._job.source_digest,
            target=self._task.target,
            inputs=compiled.inputs,
            outputs=compiled.outputs,
            arena=compiled.arena,
            compiler=CompilerUsed(
                name=self._description.name,
                version=self._description.version,
                build=self._description.build,
                kernels=f"{self._task.kernels} {compiled.kernels_version}".strip(),
                options=compiled.options,
                toolchain=library.toolchain,
                cflags=library.cflags,
            ),
            footprint=evidence.footprint,
            verification=evidence.verification,
            files=(),
            stateful=compiled.stateful,
            stream=self._task.summary.stream,
            front_end=self._task.summary.front_end,
            chip=find_chip(self._task, compiled, evidence.by_vendor),
        )


def _check_io_matches_model(compiled: Compiled, job: CandidateJob) -> None:
    """Refuse a module whose inputs or outputs differ from the model's, including quantisation."""
    summary = job.task.summary
    for side, tensors, specs in (
        ("inputs", compiled.inputs, summary.inputs),
        ("outputs", compiled.outputs, summary.outputs),
    ):
        if [tensor.spec for tensor in tensors] != list(specs):
            raise CompilerCrashed(
                f"{job.compiler}: its {side} are not those of the model: the compiled module "
                "declares other names, shapes, types or scales"
            )
