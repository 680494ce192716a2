"""What the S3 adapter owes beyond the port, on a real server."""

from __future__ import annotations

import base64
import contextlib
import hashlib
import io
from typing import Any

import pytest

from tests.support import running
from tinymlaas.contract.errors import StoreError
from tinymlaas.farm.services.seaweedfs import SeaweedFS
from tinymlaas.storage import keys
from tinymlaas.storage.port import ObjectDamaged, ObjectNotFound, StoreUnavailable
from tinymlaas.storage.s3 import S3Store, open_s3
from tinymlaas.storage.s3_probe import check_conditional_writes

OUTCOME = keys.action_outcome("cc", "1" * 64)
BLOB = keys.blob_of(b"data")


def overwrite(store: S3Store, key: keys.Key, data: bytes) -> None:
    store.client.put_object(Bucket=store.bucket, Key=key.path, Body=data)


class Wrapped:
    """An S3 client of which some calls are ours."""

    def __init__(self, client: Any, **calls: Any) -> None:
        self.__dict__.update(calls)
        self._client = client

    def __getattr__(self, name: str) -> Any:
        return getattr(self._client, name)


def test_damage_is_noticed_on_read_and_repaired_by_put(s3_store: S3Store) -> None:
    s3_store.put(BLOB, b"data")
    overwrite(s3_store, BLOB, b"dat4")
    with pytest.raises(ObjectDamaged, match=BLOB.path):
        s3_store.get(BLOB)
    s3_store.put(BLOB, b"data")
    assert s3_store.get(BLOB) == b"data"


def test_write_with_a_lost_response_is_recognised_as_our_own(s3_store: S3Store) -> None:
    """The driver repeats what got no answer, and is then told that the object is there."""
    client = s3_store.client

    def put_object(**named: Any) -> Any:
        client.put_object(**named)
        try:
            return client.put_object(**named)
        except client.exceptions.ClientError as error:
            error.response["ResponseMetadata"]["RetryAttempts"] = 1
            raise

    store = S3Store(Wrapped(client, put_object=put_object), s3_store.bucket)
    assert store.put_if_absent(OUTCOME, b"same") is True
    assert store.put_if_absent(OUTCOME, b"same") is False


def test_foreign_objects_in_the_bucket_are_ignored(s3_store: S3Store) -> None:
    s3_store.put(BLOB, b"data")
    for name in ("README", "blobs/notes.txt", ".hidden/x"):
        s3_store.client.put_object(Bucket=s3_store.bucket, Key=name, Body=b"mine")
    assert [info.key for info in s3_store.list()] == [BLOB]


def test_wrong_s3_credentials_are_not_retryable_and_say_what_to_check(
    s3_store: S3Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "wrong")
    with pytest.raises(StoreError, match="AWS_SECRET_ACCESS_KEY") as caught:
        open_s3(s3_store.bucket, endpoint=running.s3_variables()["TINYMLAAS_S3_ENDPOINT"])
    assert not caught.value.retryable


def test_missing_s3_credentials_are_not_retryable(
    s3_store: S3Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
        monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", "/nonexistent")
    with pytest.raises(StoreError, match="credentials") as caught:
        open_s3("bucket", endpoint=running.s3_variables()["TINYMLAAS_S3_ENDPOINT"])
    assert not caught.value.retryable


def test_missing_bucket_is_created_or_reported(s3_store: S3Store) -> None:
    endpoint = running.s3_variables()["TINYMLAAS_S3_ENDPOINT"]
    with pytest.raises(StoreError, match="no S3 bucket test-missing"):
        open_s3("test-missing", endpoint=endpoint, create=False)
    assert open_s3(s3_store.bucket, endpoint=endpoint, create=False).head(BLOB) is None


def test_invalid_s3_endpoint_is_reported() -> None:
    with pytest.raises(StoreError, match="not an endpoint"):
        open_s3("bucket", endpoint="not an endpoint")


def test_s3_server_without_conditional_writes_is_refused(s3_store: S3Store) -> None:
    """The probe sees a server that ignores If-None-Match, and one that lets late writers in."""

    def ignoring(**named: Any) -> Any:
        named.pop("IfNoneMatch", None)
        return s3_store.client.put_object(**named)

    with pytest.raises(StoreError, match="conditional writes"):
        check_conditional_writes(Wrapped(s3_store.client, put_object=ignoring), s3_store.bucket)
    found = s3_store.client.list_objects_v2(Bucket=s3_store.bucket, Prefix=".probe/")
    assert not found.get("Contents")


def test_lost_response_in_the_conditional_write_probe_is_retryable(s3_store: S3Store) -> None:
    """The driver repeats what got no answer, so even the winner is told that it was too late."""

    def losing(**named: Any) -> Any:
        with contextlib.suppress(s3_store.client.exceptions.ClientError):
            s3_store.client.put_object(**named)
        return s3_store.client.put_object(**named)

    with pytest.raises(StoreUnavailable, match="try again"):
        check_conditional_writes(Wrapped(s3_store.client, put_object=losing), s3_store.bucket)


def test_unreachable_s3_server_is_a_retryable_error(
    own_seaweedfs: SeaweedFS,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for name, value in own_seaweedfs.environment.items():
        monkeypatch.setenv(name, value)
    store = open_s3("tinymlaas", endpoint=own_seaweedfs.endpoint)
    store.put(BLOB, b"data")
    own_seaweedfs.kill()
    for call in (
        lambda: store.get(BLOB),
        lambda: store.put(BLOB, b"data"),
        lambda: store.put_if_absent(OUTCOME, b"{}"),
        lambda: store.head(BLOB),
        lambda: list(store.list()),
        lambda: store.delete(BLOB),
    ):
        with pytest.raises(StoreUnavailable) as caught:
            call()
        assert caught.value.retryable
    own_seaweedfs.start()
    assert store.get(BLOB) == b"data"  # it survived, and so did our connections
    assert store.delete(BLOB) is True
    with pytest.raises(ObjectNotFound):
        store.get(BLOB)


def test_every_kind_of_write_has_the_checksum_that_object_lock_requires(s3_store: S3Store) -> None:
    """S3 API reference, PutObject and UploadPart: Content-MD5 is the base64 of the body's MD5."""
    sent: list[tuple[str, object, bytes]] = []

    def by_boto3(request: Any, **_: object) -> None:
        if request.method == "PUT":
            body = request.body or b""
            if not isinstance(body, bytes):
                body = request.body.read()
                request.body.seek(0)
            kind = "part" if "partNumber" in request.url else "whole"
            sent.append((kind, request.headers["Content-MD5"].decode(), body))

    client, large = s3_store.client, b"large" * (1 << 20) + b"!"
    client.meta.events.register("before-send.s3", by_boto3)
    try:
        check_conditional_writes(client, s3_store.bucket)
        s3_store.put(BLOB, b"data")
        s3_store.put_if_absent(OUTCOME, b"")
        s3_store.put_file(keys.blob_of(b"file"), io.BytesIO(b"file"))
        S3Store(client, s3_store.bucket, part_bytes=5 << 20).put(keys.blob_of(large), large)
    finally:
        client.meta.events.unregister("before-send.s3", by_boto3)
    assert {kind for kind, _, _ in sent} == {"whole", "part"}
    for _, header, body in sent:
        assert header == base64.b64encode(hashlib.md5(body).digest()).decode()
    assert s3_store.get(keys.blob_of(b"file")) == b"file"
    assert s3_store.get(keys.blob_of(large)) == large
