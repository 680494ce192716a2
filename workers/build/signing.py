"""Signs a stored module. On a farm the signature also covers its image for devices."""

from __future__ import annotations

from tinymlaas.contract.errors import Failure, VerificationError
from tinymlaas.contract.job.jobs import CandidateJob, Outcome
from tinymlaas.signing import dsse
from tinymlaas.signing.keys import PublicKey
from tinymlaas.signing.provenance import (
    PAYLOAD_TYPE,
    Builder,
    ExternalParameters,
    sign_module,
)
from tinymlaas.storage import keys
from tinymlaas.storage.port import ObjectNotFound, ObjectStore
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.stored_image import StoredImage, store_device_image


def load_module(
    outcome: Outcome, job: CandidateJob, bench: BuildTools, image: StoredImage | None = None
) -> tuple[bytes, bytes]:
    """Return a built candidate's module archive and its signature envelope, signing if needed.

    Envelopes are stored by signer: after a change of key the module is signed again, not compiled
    again. `image` is the module's, if the caller has stored it already.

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
        image = image or store_device_image(archive, job, bench)
        bench.store.put_if_absent(key, _sign(archive, outcome.report.sandbox, image, job, bench))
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


def _sign(
    archive: bytes, contained: str | None, image: StoredImage, job: CandidateJob, bench: BuildTools
) -> bytes:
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
    return sign_module(
        archive,
        asked,
        bench.signer,
        builder,
        sandbox=contained,
        image=image.digest,
        image_layers=image.layers,
    )
