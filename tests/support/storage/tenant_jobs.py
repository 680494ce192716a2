"""What tenants' jobs leave in a bucket, for the tests of erasure."""

from __future__ import annotations

import json
from datetime import UTC, datetime

from tinymlaas.contract.digest import sha256
from tinymlaas.storage import keys
from tinymlaas.storage.erasure import erase, plan_erasure
from tinymlaas.storage.s3 import S3Store

SIGNER, CORE = sha256(b"a key"), sha256(b"a core")


def upload(store: S3Store, tenant: str, data: bytes) -> str:
    store.put(keys.tenant_blob(tenant, sha256(data)), data)
    store.put(keys.blob_of(data), data)
    return sha256(data)


def run_job(store: S3Store, tenant: str, model: bytes, name: str, *, ends: bool = True) -> None:
    """Store what a job leaves that quantises `model` and builds a module called `name`."""

    def write(key: keys.Key, *digests: str) -> None:
        store.put_if_absent(key, json.dumps([*digests, SIGNER]).encode())

    source, quantised, archive = (
        upload(store, tenant, model),
        b"int8 " + model,
        name.encode() + model,
    )
    action, module = sha256(b"action " + archive), sha256(archive)
    store.put(keys.blob_of(quantised), quantised)
    write(keys.model_summary(source, "v1"), source)
    write(keys.quantisation_outcome(sha256(b"request " + model)), sha256(quantised))
    write(keys.model_reference("cc", sha256(quantised), CORE))
    write(keys.action_outcome("cc", action), module)
    store.put(keys.module_archive(module), archive)
    write(keys.module_envelope(module, SIGNER), sha256(quantised), source, action)
    write(keys.race_record_key(CORE, source), source)
    if ends:
        store.put(keys.tenant_copy(tenant, keys.module_archive(module)), archive)
        write(keys.job_result(tenant, name), source, action, module, CORE)


def paths(store: S3Store) -> set[str]:
    return {path for path, _ in store.paths("")}


def erase_lab(store: S3Store, now: datetime | None = None) -> None:
    now = now or datetime.now(UTC)
    erase(store, plan_erasure(store, "lab", now), now)
