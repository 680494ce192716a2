"""How the boto3 client is configured, and how its errors are worded."""

from __future__ import annotations

import contextlib
import io
from pathlib import Path
from unittest.mock import Mock

import pytest
from botocore.awsrequest import AWSPreparedRequest, AWSResponse
from botocore.exceptions import ClientError
from botocore.loaders import JSONFileLoader
from urllib3 import HTTPResponse

from tinymlaas.contract.errors import StoreError
from tinymlaas.storage import keys, s3
from tinymlaas.storage.s3_client import S3ClientFactory, preload_service_model, translate_errors


@pytest.fixture(autouse=True)
def credentials(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "user")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")


def url_of_a_key(driver: S3ClientFactory, bucket: str) -> str:
    """Return the URL at which `driver` would look for the key ``a/b``; nothing is sent."""
    client = driver.client()
    asked: list[str] = []

    def seen(request: AWSPreparedRequest, **_: object) -> AWSResponse:
        asked.append(request.url)
        return AWSResponse(request.url, 200, {}, HTTPResponse(io.BytesIO(), preload_content=False))

    client.meta.events.register("before-send.s3.HeadObject", seen)
    client.head_object(Bucket=bucket, Key="a/b")
    return asked[0]


@pytest.mark.parametrize(
    ("style", "endpoint", "bucket", "base"),
    [
        ("", "http://127.0.0.1:1/", "bucket", "http://127.0.0.1:1/bucket/"),
        ("", None, "bucket", "https://bucket.s3.eu-west-3.amazonaws.com/"),
        ("", None, "my.bucket", "https://s3.eu-west-3.amazonaws.com/my.bucket/"),
        ("auto", "https://s3.example", "bucket", "https://s3.example/bucket/"),
        ("path", None, "bucket", "https://s3.eu-west-3.amazonaws.com/bucket/"),
        ("Virtual", "https://s3.example:444/s3", "bucket", "https://bucket.s3.example:444/s3/"),
        ("virtual", "https://s3.example", "my.bucket", "https://s3.example/my.bucket/"),
        ("virtual", "http://127.0.0.1:1", "bucket", "http://127.0.0.1:1/bucket/"),
        ("virtual", "http://[::1]:1", "bucket", "http://[::1]:1/bucket/"),
    ],
)
def test_keys_are_where_the_driver_has_them(
    monkeypatch: pytest.MonkeyPatch, style: str, endpoint: str | None, bucket: str, base: str
) -> None:
    monkeypatch.setenv("TINYMLAAS_S3_ADDRESSING", style)
    assert url_of_a_key(S3ClientFactory(endpoint, "eu-west-3"), bucket) == f"{base}a/b"


def test_a_client_made_after_preloading_parses_no_service_model(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    preload_service_model()
    load, loaded = JSONFileLoader.load_file, []
    monkeypatch.setattr(
        JSONFileLoader, "load_file", lambda self, path: loaded.append(path) or load(self, path)
    )
    S3ClientFactory("http://s3", None).client()
    assert not {Path(path).name for path in loaded} & {
        "service-2",
        "endpoint-rule-set-1",
        "endpoints",
    }


def test_a_profile_that_is_not_there_is_one_line(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_PROFILE", "nonexistent")
    with pytest.raises(StoreError, match="nonexistent"):
        S3ClientFactory(None, None)


CONFIG = """
[default]
services = mine
endpoint_url = http://of-the-profile
[services mine]
s3 =
  endpoint_url = http://of-s3
[profile plain]
endpoint_url = http://of-the-profile
"""


@pytest.mark.parametrize(
    ("variables", "endpoint"),
    [
        ({"AWS_ENDPOINT_URL": "http://all", "AWS_ENDPOINT_URL_S3": "http://s3"}, "http://s3"),
        ({"AWS_ENDPOINT_URL": "http://all"}, "http://all"),
        ({}, "http://of-s3"),
        ({"AWS_PROFILE": "plain"}, "http://of-the-profile"),
        ({"AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "true", "AWS_ENDPOINT_URL": "http://all"}, None),
    ],
)
def test_the_endpoint_is_where_all_of_awss_programs_have_it(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, variables: dict[str, str], endpoint: str | None
) -> None:
    (tmp_path / "config").write_text(CONFIG)
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    base = f"{endpoint}/bucket" if endpoint else "https://bucket.s3.amazonaws.com"
    assert url_of_a_key(S3ClientFactory(None, "us-east-1"), "bucket") == f"{base}/a/b"
    assert url_of_a_key(S3ClientFactory("http://ours", None), "bucket") == "http://ours/bucket/a/b"


def test_a_wrong_clock_is_named() -> None:
    answer = {
        "Error": {"Code": "RequestTimeTooSkewed"},
        "ResponseMetadata": {"HTTPStatusCode": 403},
    }
    with (
        pytest.raises(StoreError, match="this machine's clock is wrong: it says 20"),
        translate_errors("a", "b"),
    ):
        raise ClientError(answer, "GetObject")


@pytest.mark.parametrize(
    ("code", "failures", "requests", "is_deleted"),
    [("InternalError", 2, 3, True), ("SlowDown", 9, 6, False), ("AccessDenied", 1, 1, False)],
)
def test_a_key_of_a_batch_is_tried_again_after_a_passing_error(
    monkeypatch: pytest.MonkeyPatch, code: str, failures: int, requests: int, is_deleted: bool
) -> None:
    monkeypatch.setattr(s3, "_DELETE_PAUSES", (0,) * len(s3._DELETE_PAUSES))
    first, second = keys.blob_of(b"1"), keys.blob_of(b"2")
    client = Mock()
    failure = {"Errors": [{"Key": f"farm/{second.path}", "Code": code}]}
    client.delete_objects.side_effect = [*[failure] * failures, {}]
    store = s3.S3Store(client, "bucket/farm")
    with contextlib.nullcontext() if is_deleted else pytest.raises(StoreError, match=code):
        store.delete_all([first, second])
    _, *retries = (call.kwargs["Delete"]["Objects"] for call in client.delete_objects.mock_calls)
    assert retries == [[{"Key": f"farm/{second.path}"}]] * (requests - 1)
