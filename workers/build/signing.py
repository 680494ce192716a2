"""Signs a stored module. On a farm the signature also covers its image for devices."""

from __future__ import annotations

import logging

from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import Failure, Rejection, VerificationError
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
from tinymlaas.storage.keys import LOCAL_POOL
from tinymlaas.storage.port import ObjectNotFound, ObjectStore
from tinymlaas.workers.build.build_tools import BuildTools

_log = logging.getLogger(__name__)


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
