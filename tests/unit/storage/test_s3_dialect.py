"""`S3Store` on servers with unusual conditional writes, which none of the tests' real ones has."""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import replace

import pytest

from tests.support.s3_stand_in.client import DirectClient, Response
from tests.support.s3_stand_in.dialects import DIALECTS
from tests.support.s3_stand_in.server import S3Error, S3Request, S3Server
from tinymlaas.contract.job.faults import Cause, StoreFault
from tinymlaas.storage import keys, s3, s3_dialect
from tinymlaas.storage.port import ReplaceRefused, StoreFull
from tinymlaas.storage.s3 import S3Store
from tinymlaas.storage.s3_client import S3ClientFactory
from tinymlaas.storage.s3_dialect import S3Dialect

BUCKET = "tinymlaas"
RECORD = keys.job_result("acme", "job")
Forward = Callable[[S3Request], Response]
Quirk = Callable[[S3Request, Forward], Response]


class QuirkyClient(DirectClient):
    """Reaches the server through `quirk`, which may change each request and each response."""

    def __init__(self) -> None:
        super().__init__(S3Server(DIALECTS["rfc-9110"]))
        self.quirk: Quirk = pass_on
        self.requests: list[S3Request] = []

    def exchange(self, request: S3Request) -> tuple[Response, int]:
        self.requests.append(request)
        exchange = super().exchange
        return self.quirk(request, lambda forwarded: exchange(forwarded)[0]), 0


def pass_on(request: S3Request, forward: Forward) -> Response:
    return forward(request)


def refuse_if_match(status: int, code: str, folder: str = "", times: int = 1 << 30) -> Quirk:
    refusals = iter(range(times))

    def quirk(request: S3Request, forward: Forward) -> Response:
        is_concerned = request.get("IfMatch") and request["Key"].startswith(folder)
        if is_concerned and next(refusals, None) is not None:
            return S3Error(status, code)
        return forward(request)

    return quirk


def change_tags(change: Callable[[str], str | None], folder: str = "") -> Quirk:
    def quirk(request: S3Request, forward: Forward) -> Response:
        response = forward(request)
        if isinstance(response, dict) and "ETag" in response and request["Key"].startswith(folder):
            tag = change(response.pop("ETag"))
            response |= {"ETag": tag} if tag else {}
        return response

    return quirk


def change_412(status: int, code: str) -> Quirk:
    def quirk(request: S3Request, forward: Forward) -> Response:
        response = forward(request)
        is_412 = isinstance(response, S3Error) and response.status == 412
        return S3Error(status, code) if is_412 else response

    return quirk


def ignore_if_match(request: S3Request, forward: Forward) -> Response:
    return forward(replace(request, parameters={**request.parameters, "IfMatch": None}))


def honour_only_bare_tags(request: S3Request, forward: Forward) -> Response:
    tag = request.get("IfMatch") or '"'
    condition = None if tag.startswith('"') else f'"{tag}"'
    return forward(replace(request, parameters={**request.parameters, "IfMatch": condition}))


def lose_first_answer(request: S3Request, forward: Forward) -> Response:
    if request.get("IfMatch"):
        forward(request)
    return forward(request)


@pytest.fixture
def client(monkeypatch: pytest.MonkeyPatch) -> QuirkyClient:
    quirky = QuirkyClient()
    monkeypatch.setattr(S3ClientFactory, "client", lambda _: quirky)
    monkeypatch.setattr(s3, "_CONFLICT_SECONDS", 0.0)
    monkeypatch.setattr(s3_dialect, "_PROBE_PAUSE_SECONDS", 0.0)
    return quirky


def open_with_old_record() -> S3Store:
    store = s3.open_s3(BUCKET)
    store.overwrite(RECORD, b"old")
    return store


QUIRKS: dict[str, tuple[Quirk, S3Dialect]] = {
    "weak tags": (change_tags("W/{}".format), S3Dialect.QUOTED_TAGS),
    "tags sent without quotes": (change_tags(lambda tag: tag.strip('"')), S3Dialect.QUOTED_TAGS),
    "409 in place of 412": (change_412(409, "FileAlreadyExists"), S3Dialect.QUOTED_TAGS),
    "quoted tags ignored": (honour_only_bare_tags, S3Dialect.UNQUOTED_TAGS),
    "no tags": (change_tags(lambda _: None), S3Dialect.NO_TAGS),
    "ignored": (ignore_if_match, S3Dialect.IGNORED),
    "tags changed by a proxy": (change_tags(lambda tag: f'{tag[:-1]}-gzip"'), S3Dialect.REFUSED),
    "always 400": (refuse_if_match(400, "InvalidArgument"), S3Dialect.REFUSED),
    "always 404": (refuse_if_match(404, "NoSuchKey"), S3Dialect.REFUSED),
    "always 409": (refuse_if_match(409, "ConditionalRequestConflict"), S3Dialect.REFUSED),
    "always 412": (refuse_if_match(412, "PreconditionFailed"), S3Dialect.REFUSED),
    "always 501": (refuse_if_match(501, "NotImplemented"), S3Dialect.REFUSED),
}


@pytest.mark.parametrize("name", QUIRKS)
def test_dialect_is_learnt_once_and_a_fallback_is_logged(
    name: str, client: QuirkyClient, caplog: pytest.LogCaptureFixture
) -> None:
    client.quirk, dialect = QUIRKS[name]
    with caplog.at_level(logging.WARNING):
        store = open_with_old_record()
    assert store.dialect is dialect
    assert caplog.messages == ([] if dialect.is_conditional else [f"S3: {dialect.value}"])
    client.requests.clear()
    assert store.replace(RECORD, b"old", b"new")
    assert [request.operation for request in client.requests] == ["get_object", "put_object"]
    assert not store.replace(RECORD, b"old", b"late")
    assert not store.put_if_absent(RECORD, b"late")
    assert list(store.paths("")) == [(RECORD.path, len(b"new"))]


@pytest.mark.parametrize("name", QUIRKS)
def test_replace_follows_a_server_that_changes_its_dialect(name: str, client: QuirkyClient) -> None:
    store = open_with_old_record()
    client.quirk, _ = QUIRKS[name]
    assert store.replace(RECORD, b"old", b"new")
    assert store.get(RECORD) == b"new"
    assert store.dialect.is_conditional, "the fault may pass"


def test_a_fault_during_the_first_probe_does_not_weaken_writes_for_ever(
    client: QuirkyClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(s3, "_DIALECT_RECHECK_SECONDS", 0.0)
    client.quirk = refuse_if_match(409, "ConditionalRequestConflict")
    store = open_with_old_record()
    assert store.dialect is S3Dialect.REFUSED
    client.quirk = pass_on
    assert store.replace(RECORD, b"old", b"new")
    assert client.requests[-1].get("IfMatch")


def test_lost_answers_and_conflicts_do_not_mislead_the_probe(client: QuirkyClient) -> None:
    for client.quirk in (lose_first_answer, refuse_if_match(409, "Conflict", times=2)):
        assert open_with_old_record().dialect is S3Dialect.QUOTED_TAGS


def test_late_copy_of_the_probes_first_write_does_not_mislead_it(client: QuirkyClient) -> None:
    def repeat_first_write(request: S3Request, forward: Forward) -> Response:
        response = forward(request)
        if request.get("IfMatch"):
            forward(next(sent for sent in client.requests if sent.get("Key") == request["Key"]))
        return response

    client.quirk = repeat_first_write
    assert open_with_old_record().dialect is S3Dialect.QUOTED_TAGS


def test_conflicts_that_pass_are_waited_out(client: QuirkyClient) -> None:
    store = open_with_old_record()
    client.quirk = refuse_if_match(409, "ConditionalRequestConflict", "jobs/", times=4)
    assert store.replace(RECORD, b"old", b"new")


@pytest.mark.parametrize(
    ("quirk", "reason"),
    [
        (refuse_if_match(412, "PreconditionFailed", "jobs/"), "has not changed"),
        (refuse_if_match(409, "ConditionalRequestConflict", "jobs/"), "has not changed"),
        (refuse_if_match(404, "NoSuchKey", "jobs/"), "has not changed"),
        (change_tags(lambda _: None, "jobs/"), "no ETag header"),
    ],
)
def test_lasting_refusal_of_an_unchanged_object_is_a_fault_of_its_own(
    quirk: Quirk, reason: str, client: QuirkyClient
) -> None:
    client.quirk = quirk
    store = open_with_old_record()
    with pytest.raises(ReplaceRefused, match=f"{RECORD.path}.*{reason}") as refusal:
        store.replace(RECORD, b"old", b"new")
    assert refusal.value.fault.cause is Cause.STORE_REFUSED
    assert store.get(RECORD) == b"old"


def test_server_that_lacks_if_match_for_some_objects_gets_a_plain_write(
    client: QuirkyClient,
) -> None:
    client.quirk = refuse_if_match(501, "NotImplemented", "jobs/")
    assert open_with_old_record().replace(RECORD, b"old", b"new")


def test_full_store_is_not_taken_for_a_dialect(client: QuirkyClient) -> None:
    client.quirk = refuse_if_match(400, "XMinioAdminBucketQuotaExceeded")
    store = open_with_old_record()
    assert store.dialect.is_conditional
    with pytest.raises(StoreFull):
        store.replace(RECORD, b"old", b"new")


def test_upload_in_parts_names_the_missing_etag(client: QuirkyClient) -> None:
    client.quirk = change_tags(lambda _: None)
    client.create_bucket(Bucket=BUCKET)
    with pytest.raises(StoreFault, match="no ETag header"):
        S3Store(client, BUCKET, part_bytes=2).overwrite(RECORD, b"large")
    uploads = client.list_multipart_uploads(Bucket=BUCKET)["Uploads"]
    assert uploads == []
