"""Erasing a tenant from a real bucket; `processes/test_tenant_life.py` does it on a farm."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta

from tests.support.storage.tenant_jobs import erase_lab, paths, run_job, upload
from tests.support.waiting import until
from tinymlaas.contract.digest import sha256
from tinymlaas.storage import keys
from tinymlaas.storage.erasure import erase, plan_erasure
from tinymlaas.storage.pins import PinStore
from tinymlaas.storage.s3 import S3Store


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
