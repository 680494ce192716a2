"""`CompiledModel`, which `tinymlaas.compile` returns: it displays, runs and exports a module."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pydantic import PrivateAttr

from tinymlaas.client.outputs.column_record import read_column_record
from tinymlaas.client.outputs.delivery import check_report_path, write_file
from tinymlaas.client.python_interface import python_interface, warn
from tinymlaas.contract.device import DeviceProfile
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.messages import CompileOrder
from tinymlaas.contract.report import CandidateReport, CompileResult
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.signing.provenance import envelope_name
from tinymlaas.system.sandbox_choice import get_choice, use_sandbox

if TYPE_CHECKING:
    from tinymlaas.client.http.client import HttpClient
    from tinymlaas.client.outputs.exporting import Export
    from tinymlaas.client.reports.module_display import ModuleDisplay

_ESTIMATOR_METHODS = {
    "predict_proba": 'call predict(X, output="probabilities")',
    "decision_function": "call predict(X, output=…) with the name or number of the scores' output",
    "transform": "call predict(X)",
    "score": "compile with data=(X, y), and read report.accuracy or summary()",
}


@dataclass(frozen=True)
class JobRecord:
    """What the report of a job is made of; `typed` is as for `reproduce_order`.

    If a `farm` has compiled the job `job_id`, it renders the report, with facts from its store.
    """

    result: CompileResult
    order: CompileOrder
    typed: dict[str, Any]
    layer_names: dict[str, str]
    farm: HttpClient | None = None
    job_id: str | None = None

    def render_report(self) -> bytes:
        """Return the job's report as an HTML page."""
        from tinymlaas.client.reports.page import render_report
        from tinymlaas.settings import from_environment
        from tinymlaas.storage.directory import DirectoryStore
        from tinymlaas.storage.keys import LOCAL_POOL

        if self.farm is not None and self.job_id is not None and self.result.module is not None:
            return self.farm.report(self.job_id)
        store = DirectoryStore(from_environment().store)
        return render_report(
            self.result, self.order, store, LOCAL_POOL, self.typed, self.layer_names
        )

    def __reduce__(self) -> tuple[Any, ...]:
        """Leave the farm's client, and so the user's token, out of a pickle."""
        return JobRecord, (self.result, self.order, self.typed, self.layer_names)


class ModuleReport(CandidateReport):
    """The `CandidateReport` of a compiled module. Calling it writes the job's HTML report."""

    _job: JobRecord = PrivateAttr()
    _module: Path = PrivateAttr()

    @classmethod
    def _of_job(cls, chosen: CandidateReport, job: JobRecord, module: Path) -> ModuleReport:
        made = cls.model_construct(chosen.model_fields_set, **dict(chosen))
        made._job, made._module = job, module
        return made

    @python_interface
    def __call__(self, file: Path | str | None = None) -> Path:
        """Write the HTML report into `file`, by default beside the module; return its path."""
        path = self._module.with_suffix(".html") if file is None else Path(file)
        check_report_path(path, "file")
        write_file(path, self._job.render_report())
        return path

    def __eq__(self, other: object) -> bool:
        """Compare the figures alone, so that it equals its entry among the result's candidates."""
        return isinstance(other, CandidateReport) and dict(self) == dict(other)

    __hash__ = CandidateReport.__hash__

    def __repr__(self) -> str:
        """Return the main figures on one line, and how to get the others."""
        ways = "report() writes the HTML page, report.model_dump() has all figures"
        return f"<ModuleReport {'; '.join((*_list_main_figures(self), ways))}>"


def _list_main_figures(report: CandidateReport) -> list[str]:
    facts = [report.verdict]
    for memory, used in (("flash", report.flash_bytes), ("RAM", report.ram_bytes)):
        if used is not None:
            facts.append(f"{memory} {used:,} B")
    if report.milliseconds is not None:
        facts.append(f"{report.milliseconds:.3f} ms ({report.cycle_level})")
    if report.accuracy is not None:
        facts.append(f"accuracy {report.accuracy:.2%}")
    return facts


@dataclass(frozen=True)
class _Content:
    """A module as it was compiled. Its file may be replaced, as when a cell is run again."""

    archive: Archive = field(repr=False)
    board: DeviceProfile
    folder: Path
    headings: tuple[str, ...]
    layer_names: dict[str, str]
    sandbox: bool | None


@dataclass(frozen=True)
class CompiledModel:
    """A compiled module on disk. `path` is its archive, and `provenance` its signed provenance.

    `report` has the figures of the chosen candidate, and `result` those of all candidates.
    `report("report.html")` writes the HTML report of the job, by default beside the module.
    `remarks` are notes and warnings for the user. In a notebook it displays itself.
    """

    path: Path
    provenance: Path
    report: ModuleReport
    result: CompileResult = field(repr=False)
    remarks: tuple[str, ...] = ()
    _content: _Content | None = field(default=None, repr=False, compare=False, kw_only=True)

    @python_interface
    def predict(
        self, samples: object, *, output: str | int | None = None, sequence: bool = False
    ) -> Any:
        """Run the module's compiled code in a simulator, and return its answer for each sample.

        `samples` are as for `run_samples`, or a single one. A classifier answers with its labels or
        the names in `classes`, and any other module with the real values of its output, or a tuple
        of them. `output` asks for the values of one output, by its name or number. A module that
        keeps state is reset before each sample, unless they are a `sequence`. The `sandbox` is as
        it was for `compile`.

        Raises:
            UsageError: there is no such output, or the samples do not go with the module.
            Failure: no simulator here runs the module.
        """
        from tinymlaas.client.modules import installed_compiler
        from tinymlaas.client.running import prediction

        content = self._require_content()
        measured = (self.report, self.report.loss, self.result.quantisation)
        evaluations = (each.evaluation for each in measured if each and each.evaluation)
        with use_sandbox(content.sandbox):
            answers, remarks = prediction.predict(
                content.archive,
                samples,
                installed_compiler,
                output=output,
                sequence=sequence,
                headings=content.headings,
                task=next((each.outputs[0].task for each in evaluations if each.outputs), None),
            )
        warn(remarks, stacklevel=3)
        return answers

    @python_interface
    def export(
        self,
        system: str = "cmake",
        directory: Path | str | None = None,
        *,
        version: str = "1.0.0",
        license: str | None = None,
    ) -> Export:
        """Write the module's sources as a library for a build `system`, as `tinymlaas export` does.

        It goes into `directory`, by default beside the module. `version` is the library's, and
        `license` the SPDX id of the model's licence.

        Raises:
            UsageError: there is no such system, it cannot build the module, or a file that would be
                replaced was edited.
        """
        from tinymlaas.client.outputs import exporting
        from tinymlaas.module.exports.package import Metadata
        from tinymlaas.module.exports.systems import find_build_systems

        if "," in system:
            raise UsageError("give one build system, and call `export` again for another")
        content, (found,) = self._require_content(), find_build_systems([system])
        found.check_core_supported(content.archive.manifest.target.core)
        has_moved = self.path.parent.absolute() != content.folder  # the working directory has
        beside = content.folder if has_moved else self.path.parent
        folder = beside if directory is None else Path(directory)
        release = Metadata(version.removeprefix("v"), license)
        with use_sandbox(content.sandbox):
            return exporting.export(content.archive, found, folder, release)

    def summary(self) -> str:
        """Return the module's fit, time, accuracy, notes and layers as plain text."""
        return self._describe().to_text()

    def __repr__(self) -> str:
        """Return the module's path, sizes, time and accuracy on one line."""
        return f"<CompiledModel {'; '.join((str(self.path), *_list_main_figures(self.report)))}>"

    if not TYPE_CHECKING:  # or type checkers would take any attribute

        def __getattr__(self, name: str) -> Any:
            """Refuse an unknown attribute; for a method of scikit-learn, say what does its work."""
            advice = f": {_ESTIMATOR_METHODS[name]}" if name in _ESTIMATOR_METHODS else ""
            raise AttributeError(f"'CompiledModel' object has no attribute {name!r}{advice}")

    # IPython calls these two: https://ipython.readthedocs.io/en/stable/config/integrating.html

    def _repr_html_(self) -> str | None:
        # One that an earlier version has pickled has no content.
        return None if self._content is None else self._describe().to_html()

    def _repr_pretty_(self, printer: Any, cycle: bool) -> None:
        is_in_container = len(printer.stack) > 1
        printer.text(repr(self) if is_in_container or self._content is None else self.summary())

    def _describe(self) -> ModuleDisplay:
        from tinymlaas.client.reports.module_display import describe_module

        content = self._require_content()
        return describe_module(
            self.path,
            self.result,
            self.remarks,
            content.board,
            content.archive,
            content.layer_names,
        )

    def _require_content(self) -> _Content:
        if self._content is None:
            raise UsageError("this object does not hold its module: get one from tinymlaas.compile")
        return self._content


def load_compiled_model(
    job: JobRecord, board: DeviceProfile, remarks: tuple[str, ...]
) -> CompiledModel:
    """Return the module that `job` has just written, after its signature was verified."""
    result = job.result
    assert result.module is not None and result.chosen is not None  # noqa: S101, PT018 - the caller has asked
    path = Path(result.module)
    archive = read_archive(path.read_bytes())
    headings = read_column_record(archive, path)
    content = _Content(
        archive, board, path.parent.absolute(), headings, job.layer_names, get_choice()
    )
    report = ModuleReport._of_job(result.candidates[result.chosen], job, path.absolute())
    beside = path.with_name(envelope_name(path.name))
    return CompiledModel(path, beside, report, result, remarks, _content=content)
