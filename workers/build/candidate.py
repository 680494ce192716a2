"""Builds one candidate from its task to the stored module, and signs it."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

from tinymlaas import sandbox
from tinymlaas.contract.codes import Message
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import DoesNotFit, Failure, Rejection, VerificationError
from tinymlaas.contract.job.jobs import CandidateJob, Outcome
from tinymlaas.contract.module.chips import Chip
from tinymlaas.contract.module.compiler import Estimate
from tinymlaas.contract.progress import Progress
from tinymlaas.contract.results.report import CandidateReport, CandidateStatus
from tinymlaas.module.figures import footprint_fields, report_module
from tinymlaas.samples.user_files.excerpts import UserFile
from tinymlaas.signing import dsse
from tinymlaas.signing.keys import PublicKey, Signer
from tinymlaas.signing.provenance import (
    LOCAL_BUILDER,
    PAYLOAD_TYPE,
    Builder,
    ExternalParameters,
    sign_module,
)
from tinymlaas.storage import keys
from tinymlaas.storage.finished_work import read_finished
from tinymlaas.storage.keys import LOCAL_POOL
from tinymlaas.storage.port import ObjectNotFound, ObjectStore
from tinymlaas.workers.compilers.registry import Registry

if TYPE_CHECKING:  # the stages and their imports are loaded for a build only
    from tinymlaas.workers.build.build_stages import BuiltModule

_log = logging.getLogger(__name__)


@dataclass(frozen=True)
class BuildTools:
    """What a worker builds with: compilers, the store, the signer, a cache of toolchain objects.

    `builder` is the builder that the provenance names. With `sign_first` a module is signed before
    its outcome is stored, so that whoever finds the outcome finds the signature too. References and
    accuracies are stored separately for each `pool`; a laptop has one pool. `given` holds files, by
    their digests, that are on the user's machine and not in the store.
    """

    compilers: Registry
    store: ObjectStore
    signer: Signer
    toolchain_cache: Path
    progress: Progress
    builder: str = LOCAL_BUILDER
    pool: str = LOCAL_POOL
    sign_first: bool = False
    given: Mapping[str, UserFile] = field(default_factory=dict)


class CompilerVersionChanged(Failure):
    """The compiler's version has changed since the scheduler planned this build."""


def build(job: CandidateJob, bench: BuildTools, expected: tuple[str, str] | None = None) -> Outcome:
    """Build `job` and store its outcome, or return the stored one.

    A candidate that cannot work has an outcome too (`rejected`), which is stored. A failure of ours
    is returned but not stored, so that it is tried again.

    Raises:
        CompilerVersionChanged: the compiler's version and build are not the `expected`.
        Failure: the module has to be signed first, and that failed.
    """
    key = keys.action_outcome(job.compiler, job.action_digest)
    stored = load_cached_outcome(key, bench)
    if stored is not None:
        report = stored.report.model_copy(update={"cached": True})
        return stored.model_copy(update={"report": report})
    try:
        outcome = _run_build(job, bench, expected)
    except CompilerVersionChanged:
        raise
    except Rejection as error:
        outcome = Outcome(report=_error_report(error, job))
    except Failure as error:
        return Outcome(report=_error_report(error, job))
    except OSError as error:  # for example a full disk
        where = f"{error.filename}: " if error.filename else ""
        reason = f"{where}{error.strerror or error}"
        return Outcome(report=_basic_report(job, CandidateStatus.FAILED, (reason,)))
    if bench.sign_first and outcome.archive_digest is not None:
        load_module(outcome, job, bench)
    bench.store.put_if_absent(key, outcome.model_dump_json().encode())
    return outcome


def load_module(outcome: Outcome, job: CandidateJob, bench: BuildTools) -> tuple[bytes, bytes]:
    """Return a built candidate's module archive and its signature envelope, signing if needed.

    Envelopes are stored by signer: after a change of key the module is signed again, not compiled
    again.

    Raises:
        StoreError: the archive is missing from the store, or damaged.
    """
    digest = outcome.archive_digest
    if digest is None:
        raise Failure(f"{job.compiler} produced no module")
    archive = bench.store.get(keys.module_archive(digest))
    envelope = find_signature_envelope(bench.signer.public_key, digest, bench.store)
    if envelope is None:
        key = keys.module_envelope(digest, bench.signer.public_key.fingerprint)
        bench.store.put_if_absent(key, _sign(archive, outcome.report.sandbox, job, bench))
        envelope = bench.store.get(key)
    return archive, envelope


def find_signature_envelope(signer: PublicKey, archive: str, store: ObjectStore) -> bytes | None:
    """Return the stored envelope by `signer` of the module with the digest `archive`.

    None if there is none; a damaged one is deleted, so that the module is signed again.
    """
    key = keys.module_envelope(archive, signer.fingerprint)
    try:
        envelope = store.get(key)
        dsse.verify_envelope(envelope.removesuffix(b"\n"), PAYLOAD_TYPE, (signer,))
    except ObjectNotFound:
        return None
    except VerificationError:
        store.delete(key)
        return None
    return envelope


def load_cached_outcome(key: keys.Key, bench: BuildTools) -> Outcome | None:
    """Return a build's cached outcome, if it and its module archive are intact in the store.

    If there is a sandbox, an outcome made without one is deleted, with its signature.
    """
    store = bench.store
    outcome = read_finished(store, key, Outcome, _archive_keys)
    if outcome is None:
        return None
    if outcome.report.sandbox != sandbox.NONE or sandbox.settings().unsafe:
        return outcome
    store.delete(key)
    if outcome.archive_digest is not None:
        signer = bench.signer.public_key.fingerprint
        store.delete(keys.module_envelope(outcome.archive_digest, signer))
    return None


def _archive_keys(outcome: Outcome) -> list[keys.Key]:
    digest = outcome.archive_digest
    return [] if digest is None else [keys.module_archive(digest)]


def _sign(archive: bytes, contained: str | None, job: CandidateJob, bench: BuildTools) -> bytes:
    asked = ExternalParameters(
        model=job.source_digest,
        name=job.task.name,
        target=job.task.target,
        compiler=job.compiler,
        shapes=job.shapes,
        signature=job.signature,
        stream=stream.asked if (stream := job.task.summary.stream) else None,
        classes=job.classes,
        features=end.features if (end := job.task.summary.front_end) else None,
        options=job.task.options,
        normal_samples=job.anomaly and job.anomaly.samples,
        **job.task.build_options(),
    )
    builder = Builder(id=bench.builder)
    image, layers = (None, "") if bench.pool == LOCAL_POOL else _store_device_image(archive, bench)
    return sign_module(
        archive,
        asked,
        bench.signer,
        builder,
        sandbox=contained,
        image=image,
        image_layers=layers,
    )


def _store_device_image(data: bytes, bench: BuildTools) -> tuple[str | None, str]:
    """Store the module's image for devices.

    Returns its digest and the encoded offsets of its layers, or (None, "") if it can have no image.
    A farm makes it because its clients may have no toolchain. A module is good without one, and
    `tinymlaas image` says why there is none.
    """
    from tinymlaas.module import image
    from tinymlaas.module.archive import read_archive
    from tinymlaas.module.image_layers import encode_entries
    from tinymlaas.workers.build.device_image import make_image

    if bench.pool not in image.COMPILERS:
        return None, ""
    archive = read_archive(data)
    try:
        unsigned = make_image(archive, bench.toolchain_cache)
    except (Rejection, Failure) as error:
        _log.info("the module has no image for devices: %s", error)
        return None, ""
    made = image.encode(unsigned.image)
    bench.store.put(keys.module_image(archive.digest, sha256(made)), made)
    return sha256(made), encode_entries(unsigned.layers)


def _run_build(job: CandidateJob, bench: BuildTools, expected: tuple[str, str] | None) -> Outcome:
    """Run all build stages for a candidate, store its module, and return the outcome."""
    from tinymlaas.workers.build.build_stages import Stages
    from tinymlaas.workers.build.reference_outputs import fetch_model_files

    compiler = bench.compilers.get(job.compiler)
    if expected is not None:  # a user's folder of compilers may change while a worker runs
        found = compiler.describe()
        if (found.version, found.build) != expected:
            raise CompilerVersionChanged(f"{job.compiler} has changed since this worker started")
    files = fetch_model_files(job, bench.store)
    stages = Stages(job, compiler, bench.store, bench.toolchain_cache, bench.progress, bench.pool)
    try:
        calibration = load_samples(job.calibration, bench) if job.calibration else None
        product = stages.run(files, _anomaly_threshold_samples(job, bench), calibration)
    except DoesNotFit as error:
        return Outcome(report=_size_report(job, error, stages.estimate), variants=stages.variants)
    digest = sha256(product.archive)
    bench.store.put(keys.module_archive(digest), product.archive)
    report = _make_report(job, product, digest).model_copy(update=_estimate_fields(stages.estimate))
    if compiler.describe().can.emulates(job.task.summary):
        report = report.model_copy(update={"emulated": True})
    return Outcome(report=report, archive_digest=digest, variants=stages.variants)


def _anomaly_threshold_samples(job: CandidateJob, bench: BuildTools) -> UserFile | None:
    """Return the samples that the threshold of the module's anomaly score is taken from."""
    if job.anomaly is None or job.anomaly.known is not None:
        return None
    return load_samples(job.anomaly.samples, bench)


def load_samples(digest: str, bench: BuildTools) -> UserFile:
    """Return a job's file of samples: from this machine if it is here, else from the store."""
    return bench.given.get(digest) or UserFile.of(bench.store.get(keys.blob(digest)), "calibration")


def _basic_report(
    job: CandidateJob, status: CandidateStatus, reasons: tuple[str, ...]
) -> CandidateReport:
    return CandidateReport(
        compiler=job.compiler,
        kernels=job.task.kernels,
        options=job.task.options,
        status=status,
        reasons=reasons,
        action_digest=job.action_digest,
        sandbox=sandbox.sandbox_kind(),
        chip=Chip(name=chip) if (chip := job.task.target.vendor_chip) else None,
    )


def _error_report(error: Rejection | Failure, job: CandidateJob) -> CandidateReport:
    status = CandidateStatus.REJECTED if isinstance(error, Rejection) else CandidateStatus.FAILED
    return _basic_report(job, status, error.reasons).model_copy(
        update={"reason_code": error.reason_code}
    )


def _size_report(
    job: CandidateJob, error: DoesNotFit, estimate: Estimate | None
) -> CandidateReport:
    from tinymlaas.toolchain.footprint import ModuleDoesNotFit
    from tinymlaas.workers.build.vendor_chip import ChipTooSmall, find_chip

    numbers = footprint_fields(error.footprint) if isinstance(error, ModuleDoesNotFit) else {}
    if isinstance(error, ChipTooSmall):
        compiled = error.compiled
        numbers = {"chip": find_chip(job.task, compiled, None), "own_memory": compiled.own_memory}
    return _error_report(error, job).model_copy(update={**numbers, **_estimate_fields(estimate)})


def _estimate_fields(estimate: Estimate | None) -> dict[str, object]:
    if estimate is None:
        return {}
    return {
        "estimated_flash_bytes": estimate.flash_bytes,
        "estimated_ram_bytes": estimate.ram_bytes,
    }


def _make_report(job: CandidateJob, product: BuiltModule, digest: str) -> CandidateReport:
    report = report_module(product.manifest, product.work, product.coverage, product.own_arithmetic)
    return report.model_copy(
        update={
            "compiler": job.compiler,
            "kernels": job.task.kernels,
            "options": job.task.options,
            "reasons": (Message(product.remark, "candidate-note"),) if product.remark else (),
            "module_digest": digest,
            "built_digest": digest,
            "sandbox": sandbox.sandbox_kind(),
            "own_memory": product.own_memory,
            "anomaly_threshold": product.threshold,
            "sample_work": product.sample_work,
        }
    )
