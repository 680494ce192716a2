"""Tests a compiler plugin for conformance by running real builds, without cached results."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from tinymlaas.client.diagnostics.conformance.models import MODELS, make_samples
from tinymlaas.contract.device import CapabilityClass, Core, DeviceProfile
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import (
    Failure,
    ReasonCode,
    Rejection,
    TinymlaasError,
    UsageError,
    one_line,
)
from tinymlaas.contract.job.jobs import CandidateJob, Inspection
from tinymlaas.contract.module.compiler import (
    ESTIMATE_ERROR,
    INTERFACE_VERSION,
    CompilerDescription,
    CompileTask,
)
from tinymlaas.contract.progress import Progress, Silent
from tinymlaas.contract.results.compiler_check import CompilerCheck, CompilerTest, Mark
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus, candidate_name
from tinymlaas.models.model_limits import DEFAULT_LIMITS
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.module.source_list import symbols_header
from tinymlaas.sandbox.configuration import configure_sandbox
from tinymlaas.scheduler.rules.candidate_jobs import make_job
from tinymlaas.scheduler.rules.candidates import Candidate, list_candidates
from tinymlaas.scheduler.rules.rejections import find_rejection
from tinymlaas.storage import keys
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.system import fork_server, guardian
from tinymlaas.system.inputs import read_input
from tinymlaas.system.settings import from_environment
from tinymlaas.targets import catalog
from tinymlaas.targets.check import load_file
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.candidate import build
from tinymlaas.workers.build.compiling.format_conversion import convert_format
from tinymlaas.workers.build.inspection.model_inspection import ModelSource, inspect_cached
from tinymlaas.workers.compilers import external_compiler, registry
from tinymlaas.workers.compilers.interface import Compiler

_USUAL_BOARD = "nucleo-l4r5zi"
_MAX_LOG_LINES = 40
_MAX_LISTED_NAMES = 5
_MAX_SAMPLES = 8
_RENAMED_SYMBOL = re.compile(rb"^#define (\w+)", re.MULTILINE)
# A test's outcome, and the reasons for it.
Result = tuple[Mark, tuple[str, ...]]


def check(
    folder_or_name: str, boards: Sequence[str], models: Sequence[Path], progress: Progress
) -> CompilerCheck:
    """Test the compiler plugin in a folder, or the installed plugin of that name.

    `boards` and `models` replace the defaults, which are chosen from the plugin's description.

    Raises:
        Rejection: there is no such compiler, board or model.
    """
    configure_sandbox()
    folder = Path(folder_or_name)
    settings = from_environment()
    outside = (folder / external_compiler.CONFIG_FILE).is_file()
    if outside or (not re.fullmatch("[a-z][a-z0-9-]*", folder_or_name)):
        compiler: Compiler = external_compiler.load(folder.resolve())
    else:
        compiler = registry.load_single_compiler(folder_or_name, settings.compilers)
    board_profiles = [catalog.get(board) for board in boards]
    user_models = [
        (path.name, read_input(path, "model", DEFAULT_LIMITS.file_bytes)) for path in models
    ]
    with guardian.scratch_folder("check") as scratch:
        tests = _ConformanceSuite(compiler, settings.toolchain_cache, scratch / "log", progress)
        if tests.run_test("describe", tests.test_description):
            tests.run(board_profiles or _boards_for(compiler, tests.described), user_models)
    return CompilerCheck(compiler=folder_or_name, tests=tuple(tests.done))


def _boards_for(compiler: Compiler, description: CompilerDescription) -> list[DeviceProfile]:
    """Return the boards to test a compiler on: those in its folder, or one MCU and the host."""

    def served(board: DeviceProfile) -> bool:
        accelerators = description.accelerators or ("",)
        return board.accelerator in accelerators and description.has_core(board.capability_class())

    in_folder = []
    for path in sorted(Path(compiler.origin).glob("*.toml")):
        with contextlib.suppress(Rejection):  # not every TOML file is a profile
            in_folder.append(load_file(path))
    catalog_boards = sorted(
        catalog.all_boards(), key=lambda b: (b.name != _USUAL_BOARD, not b.simulator)
    )
    microcontrollers = [
        board for board in catalog_boards if served(board) and board.core is not Core.HOST
    ]
    hosts = [board for board in catalog_boards if served(board) and board.core is Core.HOST]
    test_boards = [*filter(served, in_folder)] or [*microcontrollers[:1], *hosts[:1]]
    if not test_boards:
        raise UsageError(
            f"no known board suits the compiler {description.name}: give a profile with --board"
        )
    return test_boards


@dataclass(frozen=True)
class _TestBuild:
    """One test build: the bytes of a `model` called `file`, compiled as the module `name`."""

    file: str
    model: bytes
    candidate: Candidate
    board: DeviceProfile
    name: str = "first"


class _ConformanceSuite:
    """Runs the conformance tests of a compiler plugin, and collects their results in `done`."""

    def __init__(self, compiler: Compiler, cache: Path, log: Path, progress: Progress) -> None:
        self._compiler = compiler
        self._log = log
        self._progress = progress
        self._store = MemoryStore()
        self._cache = cache
        # The latest build that gave a module.
        self._last: tuple[_TestBuild, CandidateJob, CandidateReport, Archive] | None = None
        self.done: list[CompilerTest] = []

    @property
    def described(self) -> CompilerDescription:
        return self._compiler.describe()

    def run_test(self, name: str, test: Callable[[], Result]) -> bool:
        """Run one conformance test and record its result; return whether it passed."""
        self._progress.stage("check", name)
        self._log.write_bytes(b"")
        try:
            with fork_server.redirect_thread_logs(self._log):
                mark, reasons = test()
        except TinymlaasError as error:
            mark = Mark.FAILED
            reasons = error.reasons
        lines = self._log.read_text(errors="replace").splitlines() if mark is Mark.FAILED else []
        if len(lines) > _MAX_LOG_LINES:  # the cause is often the first thing that it says
            lines[_MAX_LOG_LINES // 2 : -_MAX_LOG_LINES // 2] = ["…"]
        log = tuple(one_line(line[:400]) for line in lines)
        self.done.append(CompilerTest(name=name, mark=mark, reasons=reasons, log=log))
        return mark in (Mark.PASSED, Mark.NOTE)

    def run(
        self, boards: Sequence[DeviceProfile], user_models: Sequence[tuple[str, bytes]]
    ) -> None:
        """Build each test model for the first board, then vary the first successful build."""
        description = self.described
        usable = [k for k in description.kernels if k not in description.unavailable]
        if not usable:
            obstacles = "; ".join(dict.fromkeys(description.unavailable.values()))
            raise UsageError(f"compiler {description.name} cannot be used: {obstacles}")
        only = description.model_copy(update={"kernels": tuple(usable)})
        # A candidate is the compiler with one choice of kernels and options.
        default_candidate, *variants = list_candidates([only], race=True)
        first = None
        for file, model in user_models or [(file, make(0)) for file, make in MODELS.items()]:
            case = _TestBuild(file, model, default_candidate, boards[0])
            if user_models or self._is_model_supported(case):
                built = self._run_and_record_build(f"{file} on {case.board.name}", case)
                first = first or (self._last if built else None)
        if first is None:
            if all(test.mark is not Mark.FAILED for test in self.done):
                reason = (
                    "the compiler has compiled none of the models: give one that it supports with "
                    "--model"
                )
                self.run_test("a module", lambda: (Mark.FAILED, (reason,)))
            return
        case, job, report, archive = first
        self.run_test(
            "the same task gives the same bytes", lambda: self._test_rebuild(case, archive)
        )
        self.run_test("symbols have the module's prefix", lambda: _test_symbol_prefixes(archive))
        self.run_test(
            "supports refuses an unknown operator", lambda: self._test_unknown_operator(job)
        )
        if description.estimates:
            self.run_test("estimate", lambda: self._test_size_estimate(job, report))
        # The seed 1 gives the same test model with other weights.
        twin = case.model if user_models else MODELS[case.file](1)
        test_name = "another name" if twin == case.model else "another name and other weights"
        self._run_and_record_build(test_name, replace(case, model=twin, name="second_2"))
        for other in variants:
            differing = dict(other.options.items() - default_candidate.options.items())
            name = candidate_name(description.name, other.kernels, differing, all_options=True)
            self._run_and_record_build(f"variant {name}", replace(case, candidate=other))
        for board in boards[1:]:
            self._run_and_record_build(f"{case.file} on {board.name}", replace(case, board=board))

    def test_description(self) -> Result:
        """Check that the plugin's description has our interface's version and no empty list."""
        description = self.described
        problems = {
            f"interface is not {INTERFACE_VERSION}": description.interface != INTERFACE_VERSION,
            "it names no core": not description.all_cores and not description.custom_cores,
            "it names no operator": not any(support.operators for support in description.operators),
            "it names no kernels": not description.kernels,
        }
        wrong = [
            *(problem for problem, present in problems.items() if present),
            *(
                f"option {name} has no value"
                for name, all in description.options.items()
                if not all
            ),
        ]
        return Mark.FAILED if wrong else Mark.PASSED, tuple(wrong)

    def _inspect_model(self, case: _TestBuild) -> Inspection:
        source = ModelSource(sha256(case.model), case.file, lambda: case.model)
        return inspect_cached(source, {}, "check", self._store, Silent())

    def _is_model_supported(self, case: _TestBuild) -> bool:
        """Return whether the compiler claims to support the test model without conversion."""
        summary = self._inspect_model(case).summary
        converted = self.described.needs_converted(summary)
        return not converted and find_rejection(case.candidate, summary, _target(case)) is None

    def _compile_task_and_model(self, job: CandidateJob) -> tuple[CompileTask, bytes]:
        """Return the compile task and the model's bytes as the compiler plugin received them."""
        model = self._store.get(keys.blob(job.static_digest))
        if self.described.needs_converted(job.task.summary):
            return convert_format(job.task, model)
        return job.task, model

    def _run_and_record_build(self, name: str, case: _TestBuild) -> bool:
        return self.run_test(name, lambda: self._build(case))

    def _build(self, case: _TestBuild) -> Result:
        """Build `case` afresh, and keep its module in `_last`; skip it if the compiler declines."""
        inspection = self._inspect_model(case)
        target = _target(case)
        compiler = self.described.name
        if (refused := find_rejection(case.candidate, inspection.summary, target)) is not None:
            return Mark.SKIPPED, refused.reasons
        samples = None
        if count := self.described.can.calibration_samples:
            content = make_samples(inspection.summary.inputs, min(count, _MAX_SAMPLES))
            samples = sha256(content)
            self._store.put(keys.blob(samples), content)
        job = make_job(
            case.candidate,
            inspection,
            name=case.name,
            target=target,
            shapes={},
            service="check",
            calibration=samples,
        )
        self._store.delete(keys.action_outcome(compiler, job.action_digest))
        compilers = registry.CompilerRegistry({compiler: self._compiler}, {})
        bench = BuildTools(compilers, self._store, LocalSigner.generate(), self._cache, Silent())
        outcome = build(job, bench)
        report = outcome.report
        if outcome.archive_digest is None:
            declined = report.status is CandidateStatus.REJECTED
            is_not_installed = report.reason_code is ReasonCode.NOT_INSTALLED
            return Mark.SKIPPED if declined or is_not_installed else Mark.FAILED, report.reasons
        archive = read_archive(self._store.get(keys.module_archive(outcome.archive_digest)))
        self._last = case, job, report, archive
        return Mark.NOTE if report.reasons else Mark.PASSED, report.reasons

    def _test_rebuild(self, case: _TestBuild, archive: Archive) -> Result:
        mark, reasons = self._build(case)
        if mark not in (Mark.PASSED, Mark.NOTE) or self._last is None:
            return Mark.FAILED, reasons
        again = self._last[-1]
        if again.digest == archive.digest:
            return Mark.PASSED, ()
        changed = sorted({path for path, _ in archive.members.items() ^ again.members.items()})
        return Mark.FAILED, (
            f"these differ: {', '.join(changed[:_MAX_LISTED_NAMES]) or 'manifest.json'}",
        )

    def _test_unknown_operator(self, job: CandidateJob) -> Result:
        task, model = self._compile_task_and_model(job)
        summary = task.summary
        unknown_operators = tuple(
            use.model_copy(update={"name": "Unheard"}) for use in summary.operators
        )
        changed = summary.model_copy(update={"operators": unknown_operators})
        if self._compiler.supports(task.model_copy(update={"summary": changed}), model).ok:
            return Mark.NOTE, (
                "'supports' accepted an unknown operator; only its description keeps such a model "
                "away",
            )
        return Mark.PASSED, ()

    def _test_size_estimate(self, job: CandidateJob, report: CandidateReport) -> Result:
        estimate = self._compiler.estimate(*self._compile_task_and_model(job))
        if estimate is None or report.flash_bytes is None or report.ram_bytes is None:
            return Mark.SKIPPED, ("there is nothing to compare",)
        notes = []
        for memory, estimated, lower_bound, measured in (
            ("flash", estimate.flash_bytes, estimate.flash_at_least, report.flash_bytes),
            ("RAM", estimate.ram_bytes, estimate.ram_at_least, report.ram_bytes),
        ):
            if lower_bound > measured:  # a module that fits would be rejected
                raise Failure(
                    f"the compiler's estimate promises at least {lower_bound:,} B of {memory}; it "
                    f"takes {measured:,} B. Lower that bound in the compiler's estimate"
                )
            if abs(estimated - measured) > ESTIMATE_ERROR * measured:
                notes.append(f"{memory}: {estimated:,} B estimated, {measured:,} B taken")
        return Mark.NOTE if notes else Mark.PASSED, tuple(notes)


def _target(case: _TestBuild) -> CapabilityClass:
    return case.board.capability_class()


def _test_symbol_prefixes(archive: Archive) -> Result:
    """Note the symbols that lacked the module's prefix, which a generated header then renames."""
    header = archive.members.get(f"src/{symbols_header(archive.manifest.name)}")
    if header is None:
        return Mark.PASSED, ()
    names = [symbol.decode() for symbol in _RENAMED_SYMBOL.findall(header)]
    name_list = ", ".join(names[:_MAX_LISTED_NAMES]) + (
        ", …" if len(names) > _MAX_LISTED_NAMES else ""
    )
    return Mark.NOTE, (
        f"tinymlaas has to add the module's prefix to {name_list or 'those of C++'}",
    )
