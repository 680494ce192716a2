"""Builds a module again from its provenance and compares the two byte by byte."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from pydantic import ValidationError

from tinymlaas.client.inputs.model_files import read_model
from tinymlaas.contract.anomaly import (
    THRESHOLD_PATH,
    AnomalyScore,
    AnomalyThreshold,
    find_reconstruction_output,
)
from tinymlaas.contract.base import Model
from tinymlaas.contract.compiler_names import NATIVE, PORTABLE, TFLM, TFLM_SOURCE, WITH_TVM
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import Failure, Rejection, UsageError
from tinymlaas.contract.heads import LOGIT_PATH
from tinymlaas.contract.jobs import CandidateJob, ModuleSettings, Outcome, compressed_action_digest
from tinymlaas.contract.model import ModelSummary
from tinymlaas.contract.own_arithmetic import read_own_arithmetic
from tinymlaas.contract.progress import Progress, Silent
from tinymlaas.contract.rebuild import Difference, RebuildReport
from tinymlaas.contract.report import CandidateStatus
from tinymlaas.contract.sensor import read_module_sensor
from tinymlaas.contract.stream import HeaderDetector, read_module_detector
from tinymlaas.contract.wire import parse_stored
from tinymlaas.models.model_limits import DEFAULT_LIMITS
from tinymlaas.models.user_files.excerpts import UserFile
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.archive_layout import MODEL_PATH, ORIGINAL_PATH
from tinymlaas.module.makers import list_build_components
from tinymlaas.module.source_digest import service_digest
from tinymlaas.scheduler.candidates import Candidate, make_job
from tinymlaas.settings import Settings, from_environment
from tinymlaas.settings.sandbox import configure_sandbox
from tinymlaas.signing.provenance import ExternalParameters
from tinymlaas.signing.signer_process import UserSigner
from tinymlaas.storage import keys
from tinymlaas.storage.directory import DirectoryStore
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.storage.port import ObjectNotFound
from tinymlaas.workers.build.candidate import BuildTools, build, load_module
from tinymlaas.workers.build.model_inspection import ModelSource, inspect_cached
from tinymlaas.workers.compilers.registry import discover

_LISTED = 20
_MAX_VALUE_CHARS = 160
# The fields of a manifest besides compiler, action and files.
_FACTS = (
    *("name", "model_digest", "target", "inputs", "outputs", "arena", "footprint"),
    "verification",
)
_SILENT = Silent()


def rebuild(
    archive: Archive,
    asked: ExternalParameters,
    model: Path | None = None,
    progress: Progress = _SILENT,
    calibration: UserFile | None = None,
) -> RebuildReport:
    """Rebuild a module from its model, without cached results, and report the differences.

    `asked` are the build parameters from its provenance. `model` is the model's file, needed if the
    store no longer has it. The module of a compressed model contains that model itself.
    `calibration` are the samples with which the module's compiler has quantised, if it has.

    Raises:
        UsageError: the model is missing or is another one, or the compiler is missing.
        Rejection: the model or candidate is refused today; says why.
        Failure: a step of ours broke.
    """
    bench = _make_scratch_workbench(progress)
    job = make_rebuild_job(archive, asked, model, bench)
    if job.calibration is not None:
        if calibration is None or calibration.digest != job.calibration:
            raise UsageError(
                f"{job.compiler} has quantised the model with the samples {job.calibration[:12]}…: "
                "give that file as --calibration"
            )
        bench = replace(bench, given={job.calibration: calibration})
    _, digest = _run_build_job(job, bench)
    again = read_archive(bench.store.get(keys.module_archive(digest)))
    return RebuildReport(
        identical=again.digest == archive.digest,
        before=archive.digest,
        now=again.digest,
        differences=tuple(differences(archive, again)),
    )


def with_detector(
    archive: Archive,
    asked: ExternalParameters,
    detector: HeaderDetector,
    model: Path | None = None,
    progress: Progress = _SILENT,
) -> tuple[bytes, bytes]:
    """Rebuild a module with new `detector` settings; return its archive and signed provenance.

    The new module is verified like any other, and signed with the user's own key. The other
    arguments are those of `rebuild`.
    """
    bench = _make_scratch_workbench(progress)
    job = make_rebuild_job(archive, asked, model, bench, detector)
    return load_module(_run_build_job(job, bench)[0], job, bench)


def has_different_sources(before: Archive, now: bytes) -> bool:
    """Return whether the files under ``src/`` differ between the archives `before` and `now`."""
    ours, theirs = (
        {path: content for path, content in each.members.items() if path.startswith("src/")}
        for each in (before, read_archive(now))
    )
    return ours != theirs


def _make_scratch_workbench(progress: Progress) -> BuildTools:
    configure_sandbox()
    settings = from_environment()
    registry, cache = discover(settings.compilers), settings.toolchain_cache
    return BuildTools(registry, MemoryStore(), UserSigner(settings), cache, progress)


def _run_build_job(job: CandidateJob, bench: BuildTools) -> tuple[Outcome, str]:
    """Run a build job, and return its outcome and the digest of the module's archive."""
    outcome = build(job, bench)
    if outcome.archive_digest is None:
        failed = outcome.report.status is CandidateStatus.FAILED
        raise (Failure if failed else Rejection)(*outcome.report.reasons)
    return outcome, outcome.archive_digest


def make_rebuild_job(
    archive: Archive,
    asked: ExternalParameters,
    model: Path | None,
    bench: BuildTools,
    detector: HeaderDetector | None = None,
) -> CandidateJob:
    """Return the build job that reproduces `archive`, after inspecting its model again.

    A `detector` replaces the settings in the module's header.

    Raises:
        UsageError: the model is missing or is another one, or the compiler is missing.
        Rejection: the model is refused today; says why.
    """
    name, kernels = compiler_and_kernels_of(archive)
    described = bench.compilers.get(name).describe()
    digest, data = archive.manifest.model_digest, load_source_model(archive, model)
    service = service_digest()
    source = ModelSource(sha256(data), model.name if model else "model", lambda: data)
    stages = (service, bench.store, bench.progress)
    inspection = inspect_cached(
        source, asked.shapes, *stages, signature=asked.signature, stream=asked.stream
    )
    own = read_own_arithmetic(archive.members)
    job = make_job(
        Candidate(described, kernels, dict(asked.options)),
        inspection.with_features(asked.features),
        name=asked.name,
        target=asked.target,
        shapes=dict(asked.shapes),
        service=service,
        settings=ModuleSettings(
            classes=asked.classes,
            anomaly=_anomaly_score(archive, asked, inspection.summary),
            sensor=read_module_sensor(archive.members),
            detector=detector or read_module_detector(archive.members),
            logit=LOGIT_PATH in archive.members,
            **asked.build_options(),
        ),
        calibration=own.calibration if own else None,
    )
    if MODEL_PATH not in archive.members:
        return job
    named = archive.members.get(ORIGINAL_PATH, b"").decode(errors="replace")
    original = named if re.fullmatch("[0-9a-f]{64}", named) else digest  # older ones name none
    action = compressed_action_digest(job.action_digest, original)
    return job.model_copy(update={"action_digest": action, "compressed_from": original})


def load_source_model(archive: Archive, model: Path | None) -> bytes:
    """Return the bytes of the model that `archive` was built from.

    They come from the archive if it holds them, or else from the file `model` or from the store.

    Raises:
        UsageError: the model is missing, or is another one.
    """
    digest, held = archive.manifest.model_digest, archive.members.get(MODEL_PATH)
    if held is not None and sha256(held) != digest:
        raise UsageError(f"{MODEL_PATH} is not the model that the module was built from")
    return held or _read_model_by_digest(digest, model, from_environment())


def _anomaly_score(
    archive: Archive, asked: ExternalParameters, summary: ModelSummary
) -> AnomalyScore | None:
    """Return the anomaly-score settings for a rebuild, reusing the module's threshold.

    The threshold cannot be computed again, because the samples are not kept.
    """
    if asked.normal_samples is None:
        return None
    try:
        known = parse_stored(archive.members.get(THRESHOLD_PATH, b""), AnomalyThreshold)
    except ValidationError:
        raise UsageError(f"the module's {THRESHOLD_PATH} is missing or damaged") from None
    known = known.model_copy(update={"output": find_reconstruction_output(summary)})
    return AnomalyScore(samples=asked.normal_samples, known=known)


def compiler_and_kernels_of(archive: Archive) -> tuple[str, str]:
    """Return the current names of the compiler and kernel library that built a module."""
    (compiler, *others), _ = list_build_components(archive)
    if compiler.name == NATIVE:
        return NATIVE, WITH_TVM if others else PORTABLE
    if compiler.name == TFLM and "tree." not in compiler.version:  # once recorded as "reference"
        return TFLM, TFLM_SOURCE
    return compiler.name, archive.manifest.compiler.kernels.partition(" ")[0]


def _read_model_by_digest(digest: str, path: Path | None, settings: Settings) -> bytes:
    if path is not None:
        data = read_model(path, DEFAULT_LIMITS.file_bytes)
        if sha256(data) != digest:
            raise UsageError(f"{path} is not the model that the module was built from")
        return data
    try:
        return DirectoryStore(settings.store).get(keys.blob(digest))
    except ObjectNotFound:
        raise UsageError(
            f"the store does not have the model {digest[:12]}… any more: give --model FILE"
        ) from None


def differences(before: Archive, now: Archive) -> list[Difference]:
    """List the differences between a module and its rebuild, likely causes first.

    The order is: compiler and flags, the version of tinymlaas, other manifest fields, and files.
    """
    paths = sorted({*before.members, *now.members})
    changed = [path for path in paths if before.members.get(path) != now.members.get(path)]
    found = list(_differences("compiler", before.manifest.compiler, now.manifest.compiler))
    if not found and before.manifest.action_digest != now.manifest.action_digest:
        files = "" if changed else "; all files are the same"
        found += _differences(
            f"the action, because the version of tinymlaas differs{files}",
            before.manifest.action_digest,
            now.manifest.action_digest,
        )
    for fact in _FACTS:
        found += _differences(fact, getattr(before.manifest, fact), getattr(now.manifest, fact))
    for path in changed[:_LISTED]:
        found.append(Difference(what=path, before=_summary(before, path), now=_summary(now, path)))
    if len(changed) > _LISTED:
        rest = str(len(changed) - _LISTED)
        found.append(Difference(what="further files", before=rest, now=rest))
    if not found and before.digest != now.digest:
        found += _differences("manifest.json", before.manifest_digest, now.manifest_digest)
    return found


def _differences(what: str, before: object, now: object) -> Iterator[Difference]:
    """Yield the differences between two values of a manifest field, and of its nested fields."""
    if isinstance(before, Model) and type(before) is type(now):
        for name in type(before).model_fields:
            yield from _differences(f"{what} {name}", getattr(before, name), getattr(now, name))
    elif before != now:
        yield Difference(what=what, before=_format_value(before), now=_format_value(now))


def _format_value(value: object) -> str:
    text = " ".join(map(str, value)) if isinstance(value, tuple) else str(value)
    return text if len(text) <= _MAX_VALUE_CHARS else f"{text[:_MAX_VALUE_CHARS]}…"


def _summary(archive: Archive, path: str) -> str:
    data = archive.members.get(path)
    return "absent" if data is None else f"{len(data):,} B, SHA-256 {sha256(data)[:16]}…"
