"""Runs the stages of a build that verify its module: link, reference, run and compare.

An `unlinked` module stays source code for a library that only the user has; stand-ins are our
substitutes for that library. `evidence` is the outcome so far.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from weakref import WeakValueDictionary

from tinymlaas import sandbox
from tinymlaas.contract.accelerators import GPU
from tinymlaas.contract.compiler_names import FAST_REGION
from tinymlaas.contract.errors import CompilerCrashed, Rejection, UnsupportedModel
from tinymlaas.contract.job.jobs import CandidateJob, SizeLimits
from tinymlaas.contract.module.chips import Ran
from tinymlaas.contract.module.compiler import Compiled, CompileTask, Unlinked
from tinymlaas.contract.module.coverage import Coverage
from tinymlaas.contract.module.manifest import Footprint, Level, Verification
from tinymlaas.contract.module.own_arithmetic import OwnArithmetic
from tinymlaas.contract.module.stand_in import ON_XTENSA, OTHER_CORE, XTENSA_MACHINE
from tinymlaas.contract.module.timing import InputCosts, ModuleWork, SampleWork
from tinymlaas.contract.module.variants import has_many_macs
from tinymlaas.contract.progress import report_figures
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus
from tinymlaas.contract.tensors import DType
from tinymlaas.models.arrays import Array
from tinymlaas.models.tflite import tflm_host
from tinymlaas.module.archive_layout import header_path, simulator_library
from tinymlaas.module.figures import footprint_fields
from tinymlaas.module.golden_vectors import Vectors
from tinymlaas.module.source_list import SOURCE_LIST_PATH
from tinymlaas.module.toolchain.board_fit import link, object_footprint
from tinymlaas.module.toolchain.firmware import CannotLink
from tinymlaas.module.toolchain.footprint import with_stack
from tinymlaas.module.toolchain.static_library import Library, build_library
from tinymlaas.module.verify.chip_run import VendorRunner, run_on_chip
from tinymlaas.module.verify.cycles.sample_work import measure_sample_work, summarise_costs
from tinymlaas.module.verify.harness_streams import Sample
from tinymlaas.module.verify.machines import CannotSimulate
from tinymlaas.module.verify.reference import budget
from tinymlaas.module.verify.reference.mixed_models import choose_reference_type
from tinymlaas.module.verify.reference.runners import ModelFiles
from tinymlaas.module.verify.run import RunResult, run_module
from tinymlaas.module.verify.run_job import JobResult
from tinymlaas.module.verify.simulators import mspdebug
from tinymlaas.sandbox import WorkKind
from tinymlaas.storage.port import ObjectStore
from tinymlaas.targets.core_record import CoreFamily
from tinymlaas.targets.cores import family_of
from tinymlaas.targets.xtensa import explain_stand_in
from tinymlaas.workers.build.compiling.job_limits import check_footprint_within
from tinymlaas.workers.build.compiling.vendor_chip import reported_footprint
from tinymlaas.workers.build.verification import core_and_host
from tinymlaas.workers.build.verification.accelerator_work import add_accelerator_cycles
from tinymlaas.workers.build.verification.arena_comparison import ArenaView
from tinymlaas.workers.build.verification.disputed_outputs import blame_the_file_if_disputed
from tinymlaas.workers.build.verification.output_verification import (
    Verifier,
    is_its_own_reference,
    promises_exactness,
    recheck_with_second,
)
from tinymlaas.workers.build.verification.plausible_outputs import check_build
from tinymlaas.workers.build.verification.reference_outputs import (
    Reference,
    load_or_make_reference,
    make_reference,
    reference_for_user_samples,
)
from tinymlaas.workers.build.verification.stand_in_build import HOST, STAND_INS, link_stand_ins
from tinymlaas.workers.build.verification.verification_results import PassedVerification
from tinymlaas.workers.compilers.interface import Compiler, CompilerOutput
from tinymlaas.workers.compilers.plugin_progress import relay_progress_to

_NO_GPU = "not executed on a GPU: 'tinymlaas verify MODULE --gpu cuda' (or webgpu) does that"
_ONLY_ITSELF = "its outputs are not verified: only its own interpreter runs this model"
_OTHER_TFLM = (
    "its outputs are not compared, since the installed tflite-micro may round otherwise than "
    f"{tflm_host.EXACT_VERSION}"
)
# A lock for each pool and model digest. It exists only while a build of that model holds on to it.
_REFERENCE_LOCKS: WeakValueDictionary[tuple[str, str], threading.Lock] = WeakValueDictionary()


@dataclass(frozen=True)
class LinkAndRunOutcome:
    """The results of linking and running a module: its footprint, and its verification if any.

    Attributes:
        footprint: The module's flash, RAM and stack.
        verification: How its outputs compare with the reference; None if they were not compared.
        golden: The test vectors to store in the module.
        remark: What could not be verified; it is empty if all was.
        work: The cycles and flash reads of one inference, on the first test vector.
        coverage: On which inputs and against which references it was verified.
        by_vendor: The report of the compiler's own simulator, if that ran the module.
        own_arithmetic: Set if it is judged by its loss in the model's task, and not verified.
        sample_work: Its mean and worst work over several inputs.
        view: The intermediate tensors that its arena shows, if arenas were dumped.
        stack_is_bound: True if the stack is computed from the code, and false if it is the deepest
            of all generated inputs. None if our simulator has not measured it.
        input_costs: How the time of an inference varies over the generated inputs.
    """

    footprint: Footprint
    verification: Verification | None = None
    golden: Vectors | None = None
    remark: str = ""
    work: ModuleWork | None = None
    coverage: Coverage | None = None
    by_vendor: Ran | None = None
    own_arithmetic: OwnArithmetic | None = None
    sample_work: SampleWork | None = None
    view: ArenaView | None = None
    stack_is_bound: bool | None = None
    input_costs: InputCosts | None = None


class VerificationStages:
    """Links one candidate's module, runs it where it can be run, and compares its outputs."""

    def __init__(
        self,
        job: CandidateJob,
        compiler: Compiler,
        store: ObjectStore,
        cache: Path,
        announce: Callable[[str], None],
        pool: str,
        limits: SizeLimits,
    ) -> None:
        """Prepare to verify the module of `job`; `announce` is called with each stage's name.

        `store` keeps reference outputs for the `pool`, and the folder `cache` compiled objects.
        A module that is linked with more than the `limits` is not run.
        """
        self._job = job
        self._task = job.task
        self._compiler = compiler
        self._description = compiler.describe()
        self._store = store
        self._cache = cache
        self._announce = announce
        self._pool = pool
        self._limits = limits
        self._classes: tuple[str, ...] = ()
        self._calibration_samples = 0  # how many the compiler is given
        self._calibrated: Reference | None = None  # the reference's outputs for some of them
        self._reference: Reference | None = None  # for the generated inputs
        # On a laptop, candidates are built in threads. One of them runs the reference for all.
        new_lock = threading.Lock()
        self._reference_lock = _REFERENCE_LOCKS.setdefault((pool, job.static_digest), new_lock)
        self._shares_reference = self._reference_lock is not new_lock

    def use_calibration(self, files: ModelFiles, samples: list[list[Array]]) -> None:
        """Compute reference outputs for some calibration `samples`, for `run` to verify on."""
        self._calibration_samples = len(samples)
        verified_samples = samples[: budget.user_count(self._task)]
        self._calibrated = reference_for_user_samples(files, verified_samples)

    def load_reference(self, files: ModelFiles) -> Reference:
        """Return the model's test inputs and reference outputs; any thread may ask for them."""
        with self._reference_lock:
            if self._reference is None:
                self._reference = load_or_make_reference(
                    self._job, self._pool, self._store, lambda: make_reference(files)
                )
            return self._reference

    def run_reference_early(self, files: ModelFiles) -> None:
        """Compute the reference outputs now, while another candidate's thread is compiling.

        Both candidates need these outputs, so later one thread would have to wait for the other.
        """
        if self._shares_reference and not self._reference_lock.locked():
            with suppress(Rejection, CompilerCrashed):  # raised again if the outputs are needed
                self._get_reference_outputs(files)

    def run(
        self,
        files: ModelFiles,
        output: CompilerOutput,
        library: Library,
        unlinkable: str | None,
        classes: tuple[str, ...],
    ) -> LinkAndRunOutcome:
        """Link the module, run it and compare it with the reference, as far as its target allows.

        `unlinkable` says why it cannot be linked, if so. `classes` are the names of its classes.

        Raises:
            DoesNotFit, OverLimit, Failure, UnsupportedModel: see `Stages.run`.
        """
        task = self._task
        self._classes = classes
        compiled = output.compiled
        if compiled.unlinked:
            return self._verify_on_host(files, output, compiled.unlinked, library)
        if self._description.runs_on(task.target):
            footprint = None if unlinkable else self._link(compiled, library)
            return self._verify_in_vendor_simulator(files, compiled, library, footprint)
        try:
            if unlinkable:
                raise CannotLink(unlinkable)
            footprint = self._link(compiled, library)
        except CannotLink as error:
            footprint = object_footprint(library, compiled, task.target)
            return LinkAndRunOutcome(footprint, remark=str(error))
        return self._simulate_and_verify(files, output, library, footprint)

    def _test_inputs(self, reference: Reference) -> list[list[Array]]:
        """Return the inputs to run the module on: normally all generated samples of `reference`.

        If the compiler has calibrated the model itself, those may lie far outside its ranges. The
        result is then the first few, whose outputs are only stored, followed by calibration
        samples.
        """
        if self._calibrated is None:
            return reference.samples
        return reference.head(budget.GOLDEN_SAMPLES).samples + self._calibrated.samples

    def _link(self, compiled: Compiled, library: Library) -> Footprint:
        self._announce("linking for the board")
        task = self._task
        driver = compiled.driver_symbols
        fast = task.options.get(FAST_REGION, "")
        footprint = link(
            library,
            task.name,
            task.target,
            cache=self._cache,
            driver_symbols=driver,
            fast_region=fast,
        )
        check_footprint_within(self._limits, footprint)
        self._report_figures(footprint)
        return footprint

    def _report_figures(
        self, footprint: Footprint, work: ModuleWork | None = None, instructions: int | None = None
    ) -> None:
        """Tell the user what is known of the module so far, if verifying it will take a while."""
        if has_many_macs(self._task.summary):
            report = CandidateReport(
                compiler=self._job.compiler,
                kernels=self._task.kernels,
                status=CandidateStatus.BUILT,
                action_digest=self._job.action_digest,
                work=work.total if work else None,
                instructions=instructions,
            )
            report_figures(report.model_copy(update=footprint_fields(footprint)))

    def _verify_in_vendor_simulator(
        self, files: ModelFiles, compiled: Compiled, library: Library, footprint: Footprint | None
    ) -> LinkAndRunOutcome:
        """Run a module in the vendor compiler's simulator, and check its outputs as usual."""
        task = self._task
        runner = self._compiler
        reference = self._get_reference_outputs(files)
        if not isinstance(runner, VendorRunner):
            raise CompilerCrashed(
                f"the compiler {compiled.compiler} says that it runs modules in its own "
                "simulator, but cannot"
            )
        self._announce("running in the compiler's simulator")
        samples = self._test_inputs(reference)
        with relay_progress_to(self._announce):
            result, vendor_run = run_on_chip(
                runner=runner,
                members=archive_members(library, task),
                name=task.name,
                target=task.target,
                options=compiled.options,
                boundary=compiled,
                samples=samples,
            )
        footprint = footprint or reported_footprint(library, compiled, task.target, vendor_run)
        evidence = LinkAndRunOutcome(footprint, golden=reference.golden, by_vendor=vendor_run)
        evidence = self._compare_with_reference(evidence, files, compiled, reference, result)
        if vendor_run.stack_bytes is None:
            return evidence
        return replace(
            evidence, footprint=with_stack(footprint, vendor_run.stack_bytes, task.target)
        )

    def _verify_on_host(
        self, files: ModelFiles, output: CompilerOutput, unlinked: Unlinked, library: Library
    ) -> LinkAndRunOutcome:
        """Check a module that stays source code on the host, with stand-ins or its interpreter."""
        reference = self._get_reference_outputs(files)
        self._announce("running on the host")
        outputs: Sequence[Sequence[Array]]
        if unlinked.stand_ins:
            outputs = self._run_with_stand_ins(output, reference.samples)
        else:
            outputs = sandbox.call(
                tflm_host.run_samples,
                files.static,
                reference.samples,
                len(files.summary.outputs),
                unlinked.arena,
                step=WorkKind.REFERENCE,
                what=unlinked.interpreter,
            )
        host_run = RunResult(
            outputs=tuple(tuple(sample) for sample in outputs),
            instructions=None,
            instructions_by_sample=(),
            stack_bytes=None,
            machine="host",
            simulator=STAND_INS if unlinked.stand_ins else tflm_host.name(),
            level=Level.HOST,
        )
        footprint = object_footprint(library, output.compiled, self._task.target)
        evidence = LinkAndRunOutcome(footprint, golden=reference.golden, remark=unlinked.reason)
        has_integers = choose_reference_type(files.summary) in (DType.INT8, DType.INT16)
        if has_integers and not unlinked.stand_ins and not tflm_host.is_exact():
            return replace(evidence, remark=f"{unlinked.reason}; {_OTHER_TFLM}")
        return self._compare_with_reference(evidence, files, output.compiled, reference, host_run)

    def _run_with_stand_ins(
        self, output: CompilerOutput, samples: Sequence[Sample]
    ) -> Sequence[Sequence[Array]]:
        """Build the module with its stand-ins for the host, and return its outputs."""
        name = self._task.name
        complete = link_stand_ins(output.compiled)
        library = build_library(output.files, complete, name, HOST, cache=self._cache)
        host_run = run_module(
            library, name, HOST, complete, samples, cache=self._cache, thorough=True
        )
        return host_run.outputs

    def _simulate_and_verify(
        self, files: ModelFiles, output: CompilerOutput, library: Library, footprint: Footprint
    ) -> LinkAndRunOutcome:
        """Run the module in a simulator, if there is one, and check its outputs and stack use."""
        compiled = output.compiled
        reference = self._get_reference_outputs(files)
        target = self._task.target
        try:
            if compiled.driver_symbols:
                raise CannotSimulate(
                    "it calls a driver, and its compiler has no simulator for that. Test the "
                    "module on your board"
                )
            view = self._make_arena_view(compiled)
            dumped_samples = view.samples_to_show(reference.inner, target)
            if core_and_host.can_share(self._job, compiled):
                if core_and_host.has_fallback(library):
                    reference = self.load_reference(files)  # it ends with an input for that
                reference, simulation = self._share_with_host(output, library, footprint, reference)
            else:
                simulation = self._simulate(compiled, library, footprint, reference, dumped_samples)
        except CannotSimulate as error:
            if compiled.accelerator is not None:
                raise UnsupportedModel(
                    f"its command streams cannot be verified: {error}. Try another --compiler"
                ) from None
            return LinkAndRunOutcome(
                footprint, golden=reference.golden, remark=f"linked but not run: {error}"
            )
        remark = _NO_GPU if target.accelerator == GPU else ""
        # An Xtensa module may have been run on an RV32 core instead, which the remark explains.
        if simulation.machine == OTHER_CORE:
            remark = explain_stand_in(target)
        elif simulation.machine == XTENSA_MACHINE:
            remark = ON_XTENSA
        work = add_accelerator_cycles(simulation.work, compiled.accelerator)

        def trace(samples: Sequence[Sample]) -> SampleWork | None:
            """Count the cycles of each of the `samples`; those of trees depend on the input."""
            # With a fast RAM region, accesses to the ordinary arena are counted too.
            has_slow_arena = FAST_REGION in self._task.options
            traced_run = run_module(
                library,
                self._task.name,
                target,
                compiled,
                samples,
                cache=self._cache,
                slow_arena=has_slow_arena,
                trace_all=True,
            )
            return traced_run.sample_work

        sample_work = measure_sample_work(
            first=work.total if work else None,
            samples=reference.samples,
            costs=simulation.costs,
            tracer=trace if files.summary.trees else None,
            is_user_data=False,
        )
        evidence = LinkAndRunOutcome(
            footprint, None, reference.golden, remark, work, sample_work=sample_work
        )
        evidence = replace(evidence, view=view if dumped_samples else None)
        evidence = self._compare_with_reference(evidence, files, compiled, reference, simulation)
        evidence = replace(
            evidence, input_costs=summarise_costs(work, simulation.costs, sample_work)
        )
        if simulation.stack is None:
            return evidence
        return replace(
            evidence,
            footprint=with_stack(footprint, simulation.stack.stated, target),
            stack_is_bound=simulation.stack.bound is not None,
        )

    def _make_arena_view(self, compiled: Compiled) -> ArenaView:
        """Return the intermediate tensors to compare bit for bit; none for an inexact module."""
        exact = promises_exactness(self._description, self._task.summary, self._task.kernels)
        is_judged_by_loss = self._description.can.judged_by_loss or self._calibrated is not None
        if not exact or compiled.emulated or is_judged_by_loss:
            return ArenaView()
        return ArenaView(tensors=compiled.visible, size=compiled.arena.size)

    def _get_reference_outputs(self, files: ModelFiles) -> Reference:
        """Return test inputs and reference outputs, as many as the simulator has time to run."""
        self._announce("running the reference")
        reference = self.load_reference(files)
        extra_count = budget.extra_count(self._task.summary, self._task.target)
        return reference.head(budget.GOLDEN_SAMPLES + extra_count)

    def _simulate(
        self,
        compiled: Compiled,
        library: Library,
        footprint: Footprint,
        reference: Reference,
        dumped_samples: Sequence[int],
    ) -> RunResult:
        """Run the module on the test inputs, and dump its arena after the `dumped_samples`."""
        if family_of(self._task.target.core) is CoreFamily.MSP430:
            mspdebug.check_duration(self._task.summary)
        self._announce("running in the simulator")
        renamed = library.renamed

        def report_time(first_sample: JobResult) -> None:
            work = add_accelerator_cycles(first_sample.work, compiled.accelerator)
            self._report_figures(footprint, work, max(first_sample.instructions, default=None))

        return run_module(
            library,
            self._task.name,
            self._task.target,
            compiled,
            self._test_inputs(reference),
            cache=self._cache,
            macs=self._task.summary.macs,
            layers=tuple(
                layer.model_copy(update={"function": renamed.get(layer.function, layer.function)})
                for layer in compiled.layers
            ),
            thorough=True,
            bound_stack=True,
            skip_repeats=budget.runs_each_input_once(self._task),
            on_first_sample=report_time,
            arena_samples=dumped_samples,
            slow_arena=FAST_REGION in self._task.options,
        )

    def _share_with_host(
        self, output: CompilerOutput, library: Library, footprint: Footprint, reference: Reference
    ) -> tuple[Reference, RunResult]:
        """Run some test inputs in the simulator, and the others on the host."""
        self._announce("running in the simulator")
        shared_run = core_and_host.SharedRun(self._task, output, library, reference, self._cache)
        return shared_run.run(partial(self._report_figures, footprint, None))

    def _compare_with_reference(
        self,
        evidence: LinkAndRunOutcome,
        files: ModelFiles,
        compiled: Compiled,
        reference: Reference,
        simulation: RunResult,
    ) -> LinkAndRunOutcome:
        """Compare a simulator run with the reference, and record the result; raise if wrong."""
        job = self._job
        exact = promises_exactness(self._description, files.summary, job.task.kernels)
        names = tuple(map(to_utf8, self._classes))
        verifier = Verifier(
            job=job,
            files=files,
            compiler=self._compiler,
            exact=exact,
            cache=self._cache,
            machine=simulation.machine,
            say=self._announce,
            classes=names,
            emulated=bool(compiled.emulated),
        )
        verdict: PassedVerification | None
        # A chip with its own arithmetic cannot match the reference, and need only be plausible.
        if self._description.can.judged_by_loss:
            tested_reference = self._calibrated or reference
            module = f"{job.compiler} on {simulation.machine}"
            verdict = check_build(files, reference, tested_reference, simulation.outputs, module)
            calibration_fields = {
                "calibration": job.calibration,
                "calibration_samples": self._calibration_samples,
            }
            arithmetic = OwnArithmetic.model_validate(
                {"reference": tested_reference.name, **calibration_fields}
            )
            evidence = replace(evidence, own_arithmetic=arithmetic)
        else:
            with blame_the_file_if_disputed(verifier, reference, simulation.outputs):
                verdict = verifier.verify_generated_inputs(reference, simulation.outputs)
            if evidence.view is not None:
                compared = {
                    "tensors": verifier.verify_arenas(reference, evidence.view, simulation.arenas)
                }
                verdict = replace(verdict, coverage=verdict.coverage.model_copy(update=compared))
            if is_its_own_reference(job, reference):
                verdict = recheck_with_second(verdict, reference, simulation.outputs)
        if verdict is None:
            return replace(
                evidence, remark="; ".join(filter(None, (evidence.remark, _ONLY_ITSELF)))
            )
        on_host = simulation.samples_on_host
        verification = Verification(
            level=simulation.level,
            machine=simulation.machine,
            simulator=simulation.simulator,
            reference=verdict.reference,
            samples=verdict.golden.samples,
            instructions=simulation.instructions,
            stack_bytes=simulation.stack_bytes,
            numerics=verdict.numerics,
            layers=verdict.layers,
            inputs_on_machine=len(simulation.outputs) - on_host if on_host else 0,
            inputs_on_host=on_host,
        )
        coverage = verdict.coverage.model_copy(update={"inputs_on_host": on_host})
        return replace(
            evidence, verification=verification, golden=verdict.golden, coverage=coverage
        )


def to_utf8(name: str) -> str:
    """Replace the lone surrogates that a name from a model's JSON may have."""
    return name.encode(errors="replace").decode()


def archive_members(library: Library, task: CompileTask) -> dict[str, bytes]:
    """Return a module's sources, header and compiled library, by their paths in its archive."""
    members = {f"src/{path}": content for path, content in library.sources.items()}
    members[header_path(task.name)] = library.header
    members[simulator_library(task.name, task.target.core)] = library.library
    if library.listed is not None:
        members[SOURCE_LIST_PATH] = library.listed.model_dump_json().encode()
    return members
