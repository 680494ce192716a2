"""What erasing a tenant deletes and keeps; integration/storage/s3 does it in a real bucket."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta

import pytest

from tests.support.storage.tenant_jobs import CORE, erase_lab, paths, run_job, upload
from tests.unit.storage.recording_bucket import Bucket
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import StoreError
from tinymlaas.contract.patterns import TENANT
from tinymlaas.storage import keys
from tinymlaas.storage.erasure import erase, find_remains, plan_erasure


@pytest.fixture
def bucket() -> Bucket:
    return Bucket()


def test_erasure_deletes_what_it_shows_and_nothing_of_other_tenants(bucket: Bucket) -> None:
    run_job(bucket, "lab-2", b"common", "net")
    before = paths(bucket)
    for model, name in ((b"common", "net"), (b"common", "product"), (b"private", "own")):
        run_job(bucket, "lab", model, name)
    added, now = paths(bucket) - before, datetime.now(UTC)
    plan = plan_erasure(bucket, "lab", now)
    assert {*plan.own, *(info.key.path for info in plan.shared)} == added
    kept = {info.key for info in plan.kept}
    assert {keys.module_archive(sha256(b"netcommon")), keys.blob_of(b"common")} <= kept
    assert {key.path for key in kept} <= before
    assert (erase(bucket, plan, now), paths(bucket)) == (plan, before)


def test_a_job_record_alone_keeps_what_another_tenant_has_used(bucket: Bucket) -> None:
    """Its upload and its copy of the module may have expired before the record."""
    run_job(bucket, "acme", b"common", "net")
    bucket.delete_prefix("tenants/acme/")
    before = paths(bucket)
    run_job(bucket, "lab", b"common", "net")
    erase_lab(bucket)
    assert paths(bucket) == before


def test_a_job_record_alone_leads_to_all_that_is_to_be_erased(bucket: Bucket) -> None:
    run_job(bucket, "lab", b"private", "net")
    bucket.delete_prefix("tenants/lab/")
    erase_lab(bucket)
    assert paths(bucket) == set()


def test_an_upload_leads_to_its_results_after_the_shared_copy_has_expired(bucket: Bucket) -> None:
    samples = upload(bucket, "lab", b"samples")
    bucket.delete(keys.blob(samples))
    bucket.put_if_absent(keys.accuracy("cc", sha256(b"asked")), json.dumps([samples]).encode())
    erase_lab(bucket)
    assert paths(bucket) == set()


def test_an_unfinished_job_of_another_tenant_does_not_keep_this_tenants_samples(
    bucket: Bucket,
) -> None:
    model, samples = upload(bucket, "acme", b"common"), upload(bucket, "lab", b"samples")
    bucket.put_if_absent(keys.job_result("lab", "1"), json.dumps([model, samples]).encode())
    erase_lab(bucket)
    assert paths(bucket) == {keys.blob(model).path, keys.tenant_blob("acme", model).path}


@pytest.mark.parametrize(("hours", "stays"), [(1, True), (0, False), (-1, False)])
def test_an_upload_counts_as_unfinished_if_it_is_later_than_the_last_job(
    bucket: Bucket, hours: int, stays: bool
) -> None:
    run_job(bucket, "acme", b"common", "earlier")
    ended = bucket.last_modified(keys.job_result("acme", "earlier"))
    bucket._written[keys.tenant_blob("acme", sha256(b"common"))] = ended + timedelta(hours=hours)
    run_job(bucket, "lab", b"common", "net")
    erase_lab(bucket)
    assert bool(bucket.head(keys.module_archive(sha256(b"netcommon")))) == stays


def test_erasure_deletes_no_shared_object_that_it_has_not_shown(bucket: Bucket) -> None:
    shown = plan_erasure(bucket, "lab", now := datetime.now(UTC))
    late = keys.blob(upload(bucket, "lab", b"late"))
    assert (erase(bucket, shown, now).shared, paths(bucket)) == ((), {late.path})


def test_races_of_other_models_on_the_same_core_stay(bucket: Bucket) -> None:
    run_job(bucket, "acme", b"foreign", "net")
    bucket.delete_prefix("jobs/acme/")
    run_job(bucket, "lab", b"private", "net")
    erase_lab(bucket, datetime.now(UTC) + timedelta(days=2))
    races = {info.key for info in bucket.list("races/")}
    assert races == {keys.race_record_key(CORE, sha256(b"foreign"))}


def test_an_unfinished_job_on_another_model_keeps_nothing_of_the_tenant(bucket: Bucket) -> None:
    upload(bucket, "acme", b"foreign")
    for tenant in ("acme", "lab"):  # keys without a digest
        bucket.put_if_absent(keys.usage_ledger_key(tenant, 1), b"{}")
    before = paths(bucket) - {keys.usage_ledger_key("lab", 1).path}
    run_job(bucket, "lab", b"private", "net")
    erase_lab(bucket)
    assert paths(bucket) == before


def test_a_signed_module_is_followed_by_its_provenance_alone(bucket: Bucket) -> None:
    """Its archive is large, and its weights may look like the digest of anything."""
    bucket.put(unrelated := keys.blob_of(b"unrelated"), b"unrelated")
    run_job(bucket, "lab", b" " + sha256(b"unrelated").encode(), "net")
    erase_lab(bucket)
    assert paths(bucket) == {unrelated.path}


def test_what_a_versioned_bucket_still_holds_is_reported(bucket: Bucket) -> None:
    upload(bucket, "lab", b"12345")
    plan = plan_erasure(bucket, "lab", now := datetime.now(UTC))
    assert [*find_remains(bucket, plan)] == []
    bucket.versions += [(keys.blob_of(b"old").path, 3), (keys.job_result("acme", "1").path, 9)]
    own, others = find_remains(bucket, erase(bucket, plan, now))
    assert own.startswith("2 earlier versions of these objects, 10 B")
    assert others.startswith("1 earlier versions of other objects")


def test_versions_that_cannot_be_listed_are_reported_as_uncounted(bucket: Bucket) -> None:
    def refuse() -> None:
        raise StoreError("access denied")

    bucket.earlier_versions = refuse
    (sentence,) = find_remains(bucket, plan_erasure(bucket, "lab", datetime.now(UTC)))
    assert sentence.endswith("could not be counted: access denied")


def test_erasure_deletes_the_shared_steps_of_all_models_that_the_tenant_has_built(
    bucket: Bucket,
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
    bucket: Bucket, has_image: bool
) -> None:
    archive = json.dumps([upload(bucket, "lab", b"private")]).encode()
    bucket.put(keys.module_archive(sha256(archive)), archive)
    if has_image:  # it has won, but its signer was away
        bucket.put(keys.module_image(sha256(archive), sha256(b"weights")), b"weights")
    erase_lab(bucket)
    assert paths(bucket) == set()


@pytest.mark.parametrize(("days", "stays"), [(0.9, True), (1.1, False)])
def test_results_stay_while_a_job_of_another_tenant_may_be_using_them(
    bucket: Bucket, days: float, stays: bool
) -> None:
    run_job(bucket, "acme", b"common", "net", ends=False)
    before = paths(bucket)
    run_job(bucket, "lab", b"common", "net")
    erase_lab(bucket, datetime.now(UTC) + timedelta(days=days))
    assert (paths(bucket) == before) == stays
    assert bucket.get(keys.blob_of(b"common")) == b"common"


def test_erasure_keeps_objects_another_tenant_used_after_the_preview(bucket: Bucket) -> None:
    run_job(bucket, "lab", b"common", "net")
    shown = plan_erasure(bucket, "lab", datetime.now(UTC))
    run_job(bucket, "acme", b"common", "net")
    assert shown.shared
    assert erase(bucket, shown, datetime.now(UTC)).shared == ()


def test_repeatedly_interrupted_erasure_eventually_removes_everything(
    bucket: Bucket, monkeypatch: pytest.MonkeyPatch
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
