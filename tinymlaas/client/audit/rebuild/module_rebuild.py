"""Builds a module again from its provenance and compares the two byte by byte."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from tinymlaas.client.audit.rebuild.model_origin import (
    BuiltModel,
    GivenFiles,
    find_built_model,
    open_given_file,
)
from tinymlaas.contract.base import Model
from tinymlaas.contract.compiler_names import NATIVE, PORTABLE, TFLM, TFLM_SOURCE, WITH_TVM
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import Failure, Rejection, UsageError
from tinymlaas.contract.front_ends.stream import HeaderDetector
from tinymlaas.contract.job.jobs import (
    CandidateJob,
    ModuleSettings,
    Outcome,
    compressed_action_digest,
)
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.contract.module.anomaly import (
    AnomalyScore,
    find_reconstruction_output,
)
from tinymlaas.contract.module.module_record import JobFacts, ModuleRecord
from tinymlaas.contract.progress import Progress, Silent
from tinymlaas.contract.results.rebuild import Difference, RebuildReport
from tinymlaas.contract.results.report import CandidateStatus
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.archive_layout import MODEL_PATH, TRAINED_MODEL_PATH
from tinymlaas.module.makers import list_build_components
from tinymlaas.module.record import add_job_facts, read_record
from tinymlaas.module.signing.provenance import ExternalParameters
from tinymlaas.module.signing.signer_process import UserSigner
from tinymlaas.module.source_digest import service_digest
from tinymlaas.sandbox.configuration import configure_sandbox
from tinymlaas.scheduler.rules.candidate_jobs import make_job
from tinymlaas.scheduler.rules.candidates import Candidate
from tinymlaas.storage import keys
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.system.settings import from_environment
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.candidate import build
from tinymlaas.workers.build.delivery.signing import ensure_signed
from tinymlaas.workers.build.inspection.model_inspection import ModelSource, inspect_cached
from tinymlaas.workers.compilers.registry import discover

_MAX_LISTED_FILES = 20
_MAX_VALUE_CHARS = 160
# The fields of a manifest besides compiler, action and files.
_COMPARED_FIELDS = (
    *("name", "model_digest", "target", "inputs", "outputs", "arena", "footprint"),
    "verification",
)
_SILENT = Silent()


def rebuild(
    archive: Archive,
    parameters: ExternalParameters,
    source_files: GivenFiles,
    progress: Progress = _SILENT,
) -> RebuildReport:
    """Rebuild a module from its model, without cached results, and report the differences.

    `parameters` are those of the build, from its provenance. See `find_built_model` for the
    `source_files`. The job's facts in the module's record are taken over.

    Raises:
        UsageError: a file is missing or is another one, or the compiler is missing.
        Rejection: the model or candidate is refused today; says why.
        Failure: a step of ours broke.
    """
    tools = _make_scratch_workbench(progress)
    model = find_built_model(archive, source_files, tools)
    job = make_rebuild_job(archive, parameters, model, tools)
    if job.calibration is not None:  # the compiler quantises for itself
        samples = open_given_file(
            "calibration", source_files, job.calibration, read_record(archive)
        )
        tools = replace(tools, given={job.calibration: samples})
    _, digest = _run_build_job(job, tools)
    built = tools.store.get(keys.module_archive(digest))
    rebuilt_archive = read_archive(_with_job_facts(built, read_record(archive).job_facts, archive))
    steps = (model.step,) if model.step else ()
    return RebuildReport(
        identical=rebuilt_archive.digest == archive.digest,
        before=archive.digest,
        now=rebuilt_archive.digest,
        differences=tuple(filter(None, (model.difference, *differences(archive, rebuilt_archive)))),
        repeated=steps if model.repeated else (),
        not_repeated=() if model.repeated else steps,
    )


def describe_skipped_steps(report: RebuildReport) -> tuple[str, ...]:
    """Return a note for each of a job's steps that a rebuild has not repeated."""
    return tuple(
        f"the rebuild began at the {step} model: to begin at your original model, give "
        "--calibration"
        for step in report.not_repeated
    )


def require_built_model(
    archive: Archive, source_files: GivenFiles, progress: Progress = _SILENT
) -> BuiltModel:
    """Return exactly the model that `archive` was built from; see `find_built_model`."""
    model = find_built_model(archive, source_files, _make_scratch_workbench(progress))
    if model.difference is not None:
        raise UsageError(
            f"the {model.step} model that this module was built from can no longer be reproduced "
            "byte for byte on this machine. Compile your model again, and use the new module"
        )
    return model


def with_detector(
    archive: Archive,
    parameters: ExternalParameters,
    detector: HeaderDetector,
    model: BuiltModel,
    progress: Progress = _SILENT,
) -> tuple[bytes, bytes]:
    """Rebuild a module with new `detector` settings; return its archive and signed provenance.

    The new module is verified like any other, and signed with the user's own key.
    """
    tools = _make_scratch_workbench(progress)
    job = make_rebuild_job(archive, parameters, model, tools, detector)
    outcome, built = _run_build_job(job, tools)
    facts = read_record(archive).job_facts
    if facts.training is not None:
        facts = facts.model_copy(update={"training": facts.training.without_user_data()})
    finished = _with_job_facts(tools.store.get(keys.module_archive(built)), facts, archive)
    tools.store.put(keys.module_archive(sha256(finished)), finished)
    return ensure_signed(
        outcome.model_copy(update={"archive_digest": sha256(finished)}), job, tools
    )


def _with_job_facts(built: bytes, facts: JobFacts, source: Archive) -> bytes:
    """Add the job's `facts`, and the trained model in `source`, to the archive `built`."""
    trained = source.members.get(TRAINED_MODEL_PATH)
    return built if facts == JobFacts() else add_job_facts(read_archive(built), facts, trained)


def has_different_sources(before: Archive, now: bytes) -> bool:
    """Return whether the files under ``src/`` differ between the archives `before` and `now`."""
    old_sources, new_sources = (
        {path: content for path, content in archive.members.items() if path.startswith("src/")}
        for archive in (before, read_archive(now))
    )
    return old_sources != new_sources


def _make_scratch_workbench(progress: Progress) -> BuildTools:
    """Return build tools with an empty store in memory, so that no cached result is used."""
    configure_sandbox()
    settings = from_environment()
    registry = discover(settings.compilers)
    cache = settings.toolchain_cache
    return BuildTools(registry, MemoryStore(), UserSigner(settings), cache, progress)


def _run_build_job(job: CandidateJob, tools: BuildTools) -> tuple[Outcome, str]:
    """Run a build job, and return its outcome and the digest of the module's archive."""
    outcome = build(job, tools)
    if outcome.archive_digest is None:
        failed = outcome.report.status is CandidateStatus.FAILED
        raise (Failure if failed else Rejection)(*outcome.report.reasons)
    return outcome, outcome.archive_digest


def make_rebuild_job(
    archive: Archive,
    parameters: ExternalParameters,
    model: BuiltModel,
    tools: BuildTools,
    detector: HeaderDetector | None = None,
) -> CandidateJob:
    """Return the build job that reproduces `archive`, after inspecting its model again.

    A `detector` replaces the settings in the module's header.

    Raises:
        UsageError: the compiler is missing.
        Rejection: the model is refused today; says why.
    """
    name, kernels = compiler_and_kernels_of(archive)
    description = tools.compilers.get(name).describe()
    record = read_record(archive)
    service = service_digest()
    source = ModelSource(sha256(model.data), model.name, lambda: model.data)
    inspection = inspect_cached(
        source,
        shapes=parameters.shapes,
        service=service,
        store=tools.store,
        progress=tools.progress,
        signature=parameters.signature,
        stream=parameters.stream,
    )
    arithmetic = record.own_arithmetic
    job = make_job(
        Candidate(description, kernels, dict(parameters.options)),
        inspection.with_features(parameters.features),
        name=parameters.name,
        target=parameters.target,
        shapes=dict(parameters.shapes),
        service=service,
        settings=ModuleSettings(
            classes=parameters.classes,
            anomaly=_anomaly_score(record, parameters, inspection.summary),
            sensor=record.sensor,
            detector=detector or record.detector,
            logit=record.logit,
            open_split=record.open_split,
            box_meanings=record.box_meanings,
            **parameters.build_options()
            | {"box_layout": record.box_words, "heads": record.box_heads},
        ),
        calibration=arithmetic.calibration if arithmetic else None,
    )
    is_compressed = MODEL_PATH in archive.members  # only such a module includes its model there
    if not is_compressed:
        return job
    # Its manifest has a digest that also covers the original model, and the rebuild must match it.
    original = record.compressed_from or archive.manifest.model_digest  # older ones name none
    action = compressed_action_digest(job.action_digest, original)
    return job.model_copy(update={"action_digest": action, "compressed_from": original})


def _anomaly_score(
    record: ModuleRecord, parameters: ExternalParameters, summary: ModelSummary
) -> AnomalyScore | None:
    """Return the anomaly-score settings for a rebuild, reusing the module's threshold.

    The threshold cannot be computed again, because the samples are not kept.
    """
    if parameters.normal_samples is None:
        return None
    if (threshold := record.anomaly_threshold) is None:
        raise UsageError(
            "the module's record lacks the threshold of its anomaly score. Compile the model again "
            "to get a complete record"
        )
    threshold = threshold.model_copy(update={"output": find_reconstruction_output(summary)})
    return AnomalyScore(samples=parameters.normal_samples, known=threshold)


def compiler_and_kernels_of(archive: Archive) -> tuple[str, str]:
    """Return the current names of the compiler and kernel library that built a module."""
    (compiler, *libraries), _ = list_build_components(archive)
    # The native compiler lists a library only if it has used TVM's kernels.
    if compiler.name == NATIVE:
        return NATIVE, WITH_TVM if libraries else PORTABLE
    if compiler.name == TFLM and "tree." not in compiler.version:  # once recorded as "reference"
        return TFLM, TFLM_SOURCE
    return compiler.name, archive.manifest.compiler.kernels.partition(" ")[0]


def differences(before: Archive, now: Archive) -> list[Difference]:
    """List the differences between a module and its rebuild, likely causes first.

    The order is: compiler and flags, the version of tinymlaas, other manifest fields, and files.
    """
    paths = sorted({*before.members, *now.members})
    changed = [path for path in paths if before.members.get(path) != now.members.get(path)]
    changes = list(_differences("compiler", before.manifest.compiler, now.manifest.compiler))
    if not changes and before.manifest.action_digest != now.manifest.action_digest:
        files = "" if changed else "; all files are the same"
        changes += _differences(
            f"the build's digest, because the version of tinymlaas differs{files}",
            before.manifest.action_digest,
            now.manifest.action_digest,
        )
    for fact in _COMPARED_FIELDS:
        changes += _differences(fact, getattr(before.manifest, fact), getattr(now.manifest, fact))
    for path in changed[:_MAX_LISTED_FILES]:
        changes.append(
            Difference(what=path, before=_summary(before, path), now=_summary(now, path))
        )
    if len(changed) > _MAX_LISTED_FILES:
        rest = str(len(changed) - _MAX_LISTED_FILES)
        changes.append(Difference(what="further files", before=rest, now=rest))
    if not changes and before.digest != now.digest:
        changes += _differences("manifest.json", before.manifest_digest, now.manifest_digest)
    return changes


def _differences(field_name: str, before: object, now: object) -> Iterator[Difference]:
    """Yield the differences between two values of a manifest field, and of its nested fields."""
    if isinstance(before, Model) and type(before) is type(now):
        for name in type(before).model_fields:
            yield from _differences(
                f"{field_name} {name}", getattr(before, name), getattr(now, name)
            )
    elif before != now:
        yield Difference(what=field_name, before=_format_value(before), now=_format_value(now))


def _format_value(value: object) -> str:
    text = " ".join(map(str, value)) if isinstance(value, tuple) else str(value)
    return text if len(text) <= _MAX_VALUE_CHARS else f"{text[:_MAX_VALUE_CHARS]}…"


def _summary(archive: Archive, path: str) -> str:
    data = archive.members.get(path)
    return "absent" if data is None else f"{len(data):,} B, SHA-256 {sha256(data)[:16]}…"
