"""The sample picture that a report draws boxes on is a user's data, and goes when that goes."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import pytest

from tests.support.storage.tenant_jobs import erase_lab, paths, run_job, upload
from tests.unit.storage.recording_bucket import Bucket
from tinymlaas.contract.digest import sha256
from tinymlaas.storage import keys
from tinymlaas.storage.box_pictures import BoxPicture, box_picture_key
from tinymlaas.storage.retention import sweep

MODULE = sha256(b"netdetector")  # what `run_job` builds


def run_job_with_picture(bucket: Bucket, tenant: str) -> keys.Key:
    run_job(bucket, tenant, b"detector", "net")
    files = (upload(bucket, tenant, f"photos of {tenant}".encode()),)
    picture = BoxPicture(module=MODULE, files=files, width=1, height=1, jpeg="AAAA", boxes=())
    key = box_picture_key(MODULE, files, "v1", "cc")
    assert bucket.put_if_absent(key, picture.model_dump_json().encode())
    return key


def test_erasure_deletes_a_tenants_picture_also_if_another_has_the_same_module() -> None:
    bucket = Bucket()
    run_job_with_picture(bucket, "acme")
    paths_of_acme = paths(bucket)
    run_job_with_picture(bucket, "lab")
    erase_lab(bucket)
    assert paths(bucket) == paths_of_acme


def test_erasure_finds_the_picture_by_its_module_once_the_samples_are_gone() -> None:
    bucket = Bucket()
    run_job_with_picture(bucket, "lab")
    samples = sha256(b"photos of lab")
    assert bucket.delete(keys.blob(samples))
    assert bucket.delete(keys.tenant_blob("lab", samples))
    erase_lab(bucket)
    assert paths(bucket) == set()


@pytest.mark.parametrize(("days", "stays"), [(29, True), (31, False)])
def test_a_module_that_is_still_used_does_not_keep_an_old_picture(days: int, stays: bool) -> None:
    bucket = Bucket()
    picture_key = run_job_with_picture(bucket, "lab")
    now = datetime.now(UTC) + timedelta(days=days)
    bucket._written[keys.job_result("lab", "net")] = now
    sweep(bucket, timedelta(days=30), now)
    assert bucket.head(keys.module_archive(MODULE)) is not None
    assert (bucket.head(picture_key) is not None) == stays
