"""Signs a stored module. On a farm the signature also covers its image for devices."""

from __future__ import annotations

from tinymlaas import sandbox
from tinymlaas.contract.errors import Failure
from tinymlaas.contract.job.jobs import CandidateJob, Outcome
from tinymlaas.module.signing.provenance import (
    Builder,
    ExternalParameters,
    Statement,
    sign_module,
)
from tinymlaas.module.signing.stored_module import find_envelope
from tinymlaas.storage import keys
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.delivery.stored_image import StoredImage, store_device_image


def ensure_signed(
    outcome: Outcome, job: CandidateJob, tools: BuildTools, image: StoredImage | None = None
) -> tuple[bytes, bytes]:
    """Return a built candidate's module archive and its signature envelope, signing if needed.

    Envelopes are stored by signer: after a change of key the module is signed again, not compiled
    again. `image` is the module's, if the caller has stored it already.

    Raises:
        StoreError: the archive is missing from the store, or damaged.
    """
    digest = outcome.archive_digest
    if digest is None:
        raise Failure(f"{job.compiler} produced no module. Please report this bug")
    archive = tools.store.get(keys.module_archive(digest))
    signer = tools.signer.public_key
    stored = find_envelope(tools.store, digest, signer)
    if stored is not None and not _says_less(stored.statement, outcome, image):
        return archive, stored.data
    image = image or store_device_image(archive, job, tools)
    envelope = _sign(archive, outcome.report.sandbox, image, job, tools)
    tools.store.overwrite(keys.module_envelope(digest, signer.fingerprint), envelope)
    return archive, envelope


def _says_less(statement: Statement, outcome: Outcome, image: StoredImage | None) -> bool:
    """Return whether a signed provenance omits the device image or sandbox that its module has."""
    if statement.image_digest is None and image is not None and image.digest is not None:
        return True
    signed_sandbox = statement.predicate.build_definition.internal_parameters.sandbox
    return signed_sandbox == sandbox.NONE and outcome.report.sandbox != sandbox.NONE


def _sign(
    archive: bytes,
    sandbox_kind: str | None,
    image: StoredImage,
    job: CandidateJob,
    tools: BuildTools,
) -> bytes:
    build_options = job.task.build_options()
    # Verifiers refuse a parameter that they do not know. The module's record has these.
    build_options.pop("box_layout", None)
    build_options.pop("heads", None)
    parameters = ExternalParameters(
        model=job.source_digest,
        name=job.task.name,
        target=job.task.target,
        compiler=job.compiler,
        shapes=job.shapes,
        signature=job.signature,
        stream=stream.asked if (stream := job.task.summary.stream) else None,
        classes=job.classes,
        features=front_end.features if (front_end := job.task.summary.front_end) else None,
        options=job.task.options,
        normal_samples=job.anomaly and job.anomaly.samples,
        **build_options,
    )
    builder = Builder(id=tools.builder)
    return sign_module(
        archive,
        parameters,
        tools.signer,
        builder,
        sandbox=sandbox_kind,
        image=image.digest,
        image_layers=image.layers,
        micropython_glue=image.micropython_glue,
    )
