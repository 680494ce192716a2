"""Erasing a tenant from a real bucket; `processes/test_tenant_life.py` does it on a farm."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta

import pytest

from tests.support.waiting import until
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import StoreError
from tinymlaas.contract.patterns import TENANT
from tinymlaas.storage import keys
from tinymlaas.storage.erasure import erase, plan_erasure
from tinymlaas.storage.pins import PinStore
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


def test_erasure_leaves_no_trace_of_the_tenant_in_the_bucket(bucket: S3Store) -> None:
    run_job(bucket, "lab-2", b"common", "net")
    bucket.put_if_absent(keys.pool_description("cc"), b"{}")
    run_job(bucket, "lab-2", b"old", "pinned")
    PinStore(bucket, "lab-2").add(sha256(b"pinnedold"), None, "")
    for expired in (keys.job_result("lab-2", "pinned"), keys.tenant_blob("lab-2", sha256(b"old"))):
        bucket.delete(expired)
    before = paths(bucket)
    run_job(bucket, "lab", b"common", "net")
    run_job(bucket, "lab", b"common", "product")
    run_job(bucket, "lab", b"old", "pinned")
    PinStore(bucket, "lab").add(sha256(b"productcommon"), "product", "")
    run_job(bucket, "lab", b"private", "own")
    samples, module = upload(bucket, "lab", b"samples"), sha256(b"netcommon")
    bucket.put_if_absent(
        keys.accuracy("cc", sha256(b"asked")), json.dumps([module, samples]).encode()
    )
    place = {"Bucket": bucket.bucket}
    for prefix in keys.tenant_prefixes("lab"):
        bucket.client.put_object(**place, Key=f"{prefix}Outside the layout", Body=b"x")
    bucket.client.create_multipart_upload(**place, Key="fleets/lab/unfinished")
    everything = paths(bucket)

    plan = plan_erasure(bucket, "lab", datetime.now(UTC))
    assert paths(bucket) == everything
    assert {*plan.own, *(info.key.path for info in plan.shared)} == everything - before
    assert keys.module_archive(module) in {info.key for info in plan.kept}
    assert erase(bucket, plan, datetime.now(UTC)) == plan
    assert paths(bucket) == before
    assert not bucket.client.list_multipart_uploads(**place).get("Uploads")


def test_erasure_deletes_the_shared_steps_of_all_models_that_the_tenant_has_built(
    bucket: S3Store,
) -> None:
    users = {b"private": ["lab"], b"common": ["lab", "acme"], b"foreign": ["acme"]}
    steps = {model: keys.step_result("cc", sha256(b"int8 " + model), CORE) for model in users}
    for model, tenants in users.items():
        for tenant in tenants:
            run_job(bucket, tenant, model, model.decode())
        bucket.put_if_absent(steps[model], b"a library with the name of a product")
    erase_lab(bucket)
    assert [model for model, key in steps.items() if bucket.head(key)] == [b"foreign"]
    assert bucket.head(keys.model_reference("cc", sha256(b"int8 common"), CORE))


@pytest.mark.parametrize("has_image", [False, True])
def test_erasure_finds_an_unsigned_module_that_no_record_names(
    bucket: S3Store, has_image: bool
) -> None:
    archive = json.dumps([upload(bucket, "lab", b"private")]).encode()
    bucket.put(keys.module_archive(sha256(archive)), archive)
    if has_image:  # it has won, but its signer was away
        bucket.put(keys.module_image(sha256(archive), sha256(b"weights")), b"weights")
    erase_lab(bucket)
    assert paths(bucket) == set()


@pytest.mark.parametrize(("days", "stays"), [(0, True), (2, False)])
def test_results_stay_while_a_job_of_another_tenant_may_be_using_them(
    bucket: S3Store, days: int, stays: bool
) -> None:
    run_job(bucket, "acme", b"common", "net", ends=False)
    before = paths(bucket)
    run_job(bucket, "lab", b"common", "net")
    erase_lab(bucket, datetime.now(UTC) + timedelta(days=days))
    assert (paths(bucket) == before) == stays
    assert bucket.get(keys.blob_of(b"common")) == b"common"


def test_an_earlier_job_with_the_same_model_does_not_hide_an_unfinished_one(
    bucket: S3Store,
) -> None:
    run_job(bucket, "acme", b"common", "earlier")
    ended = bucket.last_modified(keys.job_result("acme", "earlier"))
    until(lambda: datetime.now(UTC) > ended + timedelta(seconds=1))  # S3's times are in seconds
    run_job(bucket, "acme", b"common", "net", ends=False)
    before = paths(bucket)
    run_job(bucket, "lab", b"common", "net")
    erase_lab(bucket)
    assert paths(bucket) == before


def test_erasure_keeps_objects_another_tenant_used_after_the_preview(bucket: S3Store) -> None:
    run_job(bucket, "lab", b"common", "net")
    shown = plan_erasure(bucket, "lab", datetime.now(UTC))
    run_job(bucket, "acme", b"common", "net")
    assert shown.shared
    assert erase(bucket, shown, datetime.now(UTC)).shared == ()


def test_repeatedly_interrupted_erasure_eventually_removes_everything(
    bucket: S3Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    run_job(bucket, "lab", b"private", "net")
    delete, runs = bucket.delete, 0

    def delete_and_fail(key: keys.Key) -> None:
        delete(key)
        raise StoreError("interrupted")

    monkeypatch.setattr(bucket, "delete", delete_and_fail)
    while plan_erasure(bucket, "lab", datetime.now(UTC)).shared:
        with pytest.raises(StoreError, match="interrupted"):
            erase_lab(bucket)
        runs += 1
    erase_lab(bucket)
    assert (runs, paths(bucket)) == (9, set())


def test_every_key_of_the_layout_with_a_tenants_name_is_under_its_prefixes() -> None:
    own = [pattern for pattern in keys._LAYOUT if TENANT in pattern]
    plain = (
        each.replace(TENANT, "lab").replace("\\.", ".").replace("(lab)", "lab").lstrip("(")
        for each in own
    )
    assert len(own) > 10
    assert [each for each in plain if not each.startswith(keys.tenant_prefixes("lab"))] == []
