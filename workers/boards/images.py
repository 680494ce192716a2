"""Obtains a stored module's device image: linked locally, or fetched as the farm signed it."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

from tinymlaas.contract.errors import Rejection, UsageError, VerificationError
from tinymlaas.module import image
from tinymlaas.module.archive import Archive, read_archive
from tinymlaas.module.image import Image
from tinymlaas.module.signing.provenance import LOCAL_BUILDER
from tinymlaas.module.signing.trust import Trust, default_trust
from tinymlaas.module.signing.verify import verify_module
from tinymlaas.storage import keys
from tinymlaas.storage.port import ObjectNotFound, ObjectStore
from tinymlaas.system.settings import KEYRING_VARIABLE, Settings


@dataclass(frozen=True)
class Runnable:
    """A module's archive, together with the device image that runs it on a physical board."""

    archive: Archive
    image: Image


Images = Callable[[str], Runnable]
"""Returns the module with this digest, or raises a `TinymlaasError` that says why it cannot run."""


def link_image_locally(store: ObjectStore, cache: Path, module: str) -> Runnable:
    """Link the image of a module from the user's own store."""
    from tinymlaas.workers.build.delivery.device_image import make_image

    archive = read_archive(store.get(keys.module_archive(module)))
    return Runnable(archive, make_image(archive, cache).image)


def trusted_pool_keys(settings: Settings) -> Trust:
    """Return the keys of the farm's pools, as its keyring has them now. People's keys do not count.

    Raises:
        UsageError: there is no keyring, or it names no pool.
        VerificationError: it is not sound, or older than one seen before.
    """
    no_keyring_error = UsageError(
        "a board runs only modules that the farm has signed: "
        f"set {KEYRING_VARIABLE} to the farm's keyring"
    )
    try:
        trust = default_trust(settings)
    except UsageError:
        if settings.keyring is None:
            raise no_keyring_error from None
        raise
    # A key's `builders` are those for whom it may sign: pools, or `LOCAL_BUILDER` for a person.
    narrowed = (replace(key, builders=key.builders - {LOCAL_BUILDER}) for key in trust.trusted)
    pools = tuple(key for key in narrowed if key.builders)
    if not pools:
        raise no_keyring_error
    return replace(trust, trusted=pools)


def fetch_signed_image(store: ObjectStore, settings: Settings, module: str) -> Runnable:
    """Fetch a module and its device image, after verifying that a farm pool signed them.

    Code on a chip has no sandbox, and every pool can write to the store. So nothing else is run.
    """
    trust = trusted_pool_keys(settings)
    # An envelope holds one key's signature. They are verified together, one to a line.
    envelopes = []
    for fingerprint in sorted({trusted_key.key.fingerprint for trusted_key in trust.trusted}):
        with contextlib.suppress(ObjectNotFound):
            envelopes.append(
                store.get(keys.module_envelope(module, fingerprint)).rstrip(b"\n") + b"\n"
            )
    if not envelopes:
        raise VerificationError(
            "no key in the keyring of the board's worker has signed the module. "
            "Give that worker the farm's current keyring"
        )
    archive_bytes = store.get(keys.module_archive(module))
    verified = verify_module(
        archive_bytes, b"".join(envelopes), trust.trusted, threshold=trust.threshold
    )
    digest = verified.statement.image_digest
    manifest = verified.manifest
    if digest is None:
        obstacle = image.find_module_obstacle(manifest)
        raise Rejection(obstacle or "the farm has made no image of the module")
    # The store compares what it reads with the digest in the key.
    return Runnable(verified.archive, image.decode(store.get(keys.module_image(module, digest))))
