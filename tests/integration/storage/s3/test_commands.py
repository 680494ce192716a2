"""`store gc`, `backup`, `restore` and `erase` on real S3 servers."""

from __future__ import annotations

import json
import os
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

import boto3
import pytest
from botocore import UNSIGNED
from botocore.config import Config
from typer.testing import CliRunner

from tests.support.ports import reserved_port
from tests.support.storage.stored_modules import keys_in, store_module, sweep_years_later
from tests.support.storage.tenant_jobs import paths, run_job, upload
from tinymlaas.cli.app import app
from tinymlaas.contract.errors import StoreError
from tinymlaas.farm.services.seaweedfs import SeaweedFS
from tinymlaas.storage import keys
from tinymlaas.storage.pins import PinStore
from tinymlaas.storage.s3 import S3Store, open_s3
from tinymlaas.storage.seaweedfs_compaction import MASTER_VARIABLE
from tinymlaas.system import guardian

ERASE = ("erase", "--tenant", "lab", "--yes")


def command(store: S3Store, *arguments: object, prefix: str = "", **variables: str) -> Any:
    variables["TINYMLAAS_S3_BUCKET"] = store.bucket + prefix
    return CliRunner().invoke(app, ["store", *map(str, arguments)], env=variables)


def before_each(store: S3Store, operation: str, call: Callable[..., None]) -> Callable[[], None]:
    """Have `call` called before each such request; return what ends that."""
    event = f"before-parameter-build.s3.{operation}".removesuffix(".")
    store.client.meta.events.register(event, call)
    return lambda: store.client.meta.events.unregister(event, call)


def test_a_backup_is_restored_under_another_prefix(bucket: S3Store, tmp_path: Path) -> None:
    empty = command(bucket, "backup", tmp_path / "backup")
    assert "is empty" in str(empty.exception)
    assert not (tmp_path / "backup").exists()
    run_job(bucket, "lab", b"model", "net")
    bucket.delete(keys.job_result("lab", "net"))  # with versions, it is still in the bucket
    before = {info.key: bucket.get(info.key) for info in bucket.list()}
    assert command(bucket, "backup", tmp_path / "backup").exit_code == 0
    assert command(bucket, "restore", tmp_path / "backup", prefix="/new").exit_code == 0
    restored = S3Store(bucket.client, f"{bucket.bucket}/new")
    assert {info.key: restored.get(info.key) for info in restored.list()} == before


@pytest.mark.slow
def test_gc_needs_fewer_requests_than_it_deletes_modules(bucket: S3Store) -> None:
    modules = [store_module(bucket, f"job-{number}") for number in range(25)]
    requests: Counter[str] = Counter()
    end = before_each(bucket, "", lambda model, **_: requests.update([model.name]))
    swept = sweep_years_later(bucket)
    end()
    assert (len(swept.removed), keys_in(bucket)) == (9 * 25, set())
    assert requests.total() < len(modules), requests


def test_gc_keeps_what_is_pinned_between_two_batches(bucket: S3Store) -> None:
    late, _ = store_module(bucket, "late"), store_module(bucket, "other")
    pins = PinStore(bucket, "acme")

    def pin_after_the_last_check_of_references(params: dict[str, Any], **_: object) -> None:
        if params.get("Prefix") == keys.TENANTS:
            pins.add(late.digest, None, "")

    end = before_each(bucket, "ListObjectsV2", pin_after_the_last_check_of_references)
    sweep_years_later(bucket)
    end()
    assert keys_in(bucket) == {key for key in late.evidence if not key.path.startswith("actions/")}


@pytest.mark.slow
def test_a_batch_that_is_refused_object_by_object_is_an_error(minio_store: S3Store) -> None:
    """A bucket's policy lets anybody delete only below blobs/."""
    allowed, other = keys.blob_of(b"a"), keys.tenant_blob("lab", upload(minio_store, "lab", b"a"))
    statement = {"Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": ["s3:DeleteObject"]}
    statement["Resource"] = [f"arn:aws:s3:::{minio_store.bucket}/blobs/*"]
    policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    minio_store.client.put_bucket_policy(Bucket=minio_store.bucket, Policy=policy)
    unsigned = Config(signature_version=UNSIGNED)
    client = boto3.client("s3", endpoint_url=minio_store.client.meta.endpoint_url, config=unsigned)
    with pytest.raises(StoreError, match=r"cannot delete 1 objects .* tenants/lab/.*AccessDenied"):
        S3Store(client, minio_store.bucket).delete_all([allowed, other])
    assert keys_in(minio_store) == {other}


@pytest.mark.slow
def test_erase_counts_the_versions_that_remain(minio_store: S3Store) -> None:
    run_job(minio_store, "acme", b"other", "net")
    minio_store.delete(keys.job_result("acme", "net"))
    before = paths(minio_store)
    run_job(minio_store, "lab", b"private", "net")
    sizes = [size for path, size in minio_store.paths("") if path not in before]
    report = json.loads(command(minio_store, *ERASE, "--json").stdout)
    assert paths(minio_store) == before
    assert (
        f"{len(sizes)} earlier versions of these objects, {sum(sizes):,} B" in report["remains"][0]
    )
    assert not report["compacted"]
    again = command(minio_store, *ERASE).stdout
    assert "remains     3 earlier versions" in again, "its own"
    assert "earlier versions of other objects below blobs/" in again


def test_erase_says_that_seaweedfs_keeps_the_bytes_without_its_master(s3_store: S3Store) -> None:
    run_job(s3_store, "lab", b"private", "net")
    (line,) = [each for each in command(s3_store, *ERASE).stdout.splitlines() if "remains" in each]
    assert f"their bytes in SeaweedFS's files: set {MASTER_VARIABLE}" in line


@pytest.mark.slow
def test_erase_removes_the_bytes_from_seaweedfs(monkeypatch: pytest.MonkeyPatch) -> None:
    """The tenant's files are a small share of each volume, and one volume is full."""
    with guardian.scratch_folder("test-erase") as folder, SeaweedFS(folder) as server:
        for name, value in server.environment.items():
            monkeypatch.setenv(name, value)
        store = open_s3("tinymlaas", endpoint=server.endpoint)
        private, others = [os.urandom(size) for size in (32, 40_000, 9 << 20)], []
        for data in private:
            upload(store, "lab", data)
            others += [os.urandom(8 << 20) for _ in range(2)]
            for each in others[-2:]:
                upload(store, "acme", each)
        private.append(os.urandom(100))
        store.client.put_object(Bucket="tinymlaas", Key="fleets/lab/odd name é", Body=private[-1])
        private.append(os.urandom(1000))
        place = {"Bucket": "tinymlaas", "Key": "fleets/lab/unfinished"}
        begun = store.client.create_multipart_upload(**place)["UploadId"]
        store.client.upload_part(**place, UploadId=begun, PartNumber=1, Body=private[-1])

        def on_disk() -> list[bool]:
            files = [path.read_bytes() for path in folder.rglob("*") if path.is_file()]
            return [any(data[-32:] in file for file in files) for data in private]

        assert all(on_disk())
        with reserved_port() as port:
            failed = command(store, *ERASE, **{MASTER_VARIABLE: f"http://127.0.0.1:{port}"})
        assert "their bytes remain" in str(failed.exception)
        assert all(on_disk())
        done = command(store, *ERASE, **server.master_environment)
        assert "compacted" in done.stdout, done.output
        assert "remains" not in done.stdout
        assert not any(on_disk())
        assert all(store.get(keys.blob_of(each)) == each for each in others)
        upload(store, "acme", b"the store still takes writes")
