"""Signed modules in a store, as a farm leaves them there."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from tests.support.module import modules
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.module.module_record import ModuleRecord
from tinymlaas.module.archive_layout import pack
from tinymlaas.module.record import encode_record
from tinymlaas.module.signing import dsse
from tinymlaas.module.signing.keys import LocalSigner, Signer
from tinymlaas.module.signing.provenance import PAYLOAD_TYPE, Builder, pool_builder, sign_module
from tinymlaas.storage import keys
from tinymlaas.storage.keys import Key
from tinymlaas.storage.port import AgedStore, ObjectStore
from tinymlaas.storage.retention import SweepResult, sweep

SIGNER = LocalSigner.generate()
BUILDER = pool_builder("tvm")


@dataclass(frozen=True)
class Stored:
    """A module and its model by digest, its job's record, and all its other objects."""

    digest: str
    model: str
    record: Key | None
    evidence: frozenset[Key]


def store_module(
    store: ObjectStore,
    name: str,
    tenant: str | None = "acme",
    signer: Signer = SIGNER,
    original: str | None = None,
) -> Stored:
    """Store what the job `name` leaves; without a tenant, what it leaves on a laptop."""
    model, action = name.encode(), sha256(f"action {name}".encode())
    facts = encode_record(ModuleRecord(compressed_from=original)) if original else {}
    manifest = modules.manifest(model_digest=sha256(model), action_digest=action)
    archive = pack(manifest, modules.MEMBERS | facts)
    envelope = sign_module(archive, modules.asked(model=sha256(model)), signer, Builder(id=BUILDER))
    digest = sha256(archive)
    files = {
        keys.module_archive(digest): archive,
        keys.module_envelope(digest, signer.public_key.fingerprint): envelope,
        keys.module_image(digest, sha256(b"image")): b"image",
    }
    if tenant is not None:
        files |= {keys.tenant_copy(tenant, key): data for key, data in files.items()}
    files[keys.blob_of(model)] = model
    files[keys.action_outcome("tvm", action)] = b'{"archive_digest": "%s"}' % digest.encode()
    for key, data in files.items():
        store.put_if_absent(key, data)
    record = None if tenant is None else keys.job_result(tenant, name)
    if record is not None:
        store.put_if_absent(record, b'{"module": "%s"}' % digest.encode())
    return Stored(digest, sha256(model), record, frozenset(files))


def sign_any_archive(archive: bytes, signer: Signer = SIGNER, image: bytes | None = None) -> bytes:
    """Return an envelope for `archive`, which need not be a real module, and for its `image`."""
    real = pack(modules.manifest(), modules.MEMBERS)
    envelope = sign_module(real, modules.asked(), signer, Builder(), image=image and sha256(image))
    payload = dsse.parse(envelope).payload.replace(sha256(real).encode(), sha256(archive).encode())
    return dsse.sign(PAYLOAD_TYPE, payload, signer)


def sweep_years_later(store: AgedStore) -> SweepResult:
    return sweep(store, timedelta(days=30), datetime.now(UTC) + timedelta(days=3650))


def keys_in(store: ObjectStore) -> set[Key]:
    """Return the keys of all objects but those of fleets and pins."""
    return {info.key for info in store.list() if not info.key.path.startswith(keys.FLEETS)}
