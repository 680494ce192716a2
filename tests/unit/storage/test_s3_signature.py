"""Our signatures are those of botocore, which shares no code with ours."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import ReadOnlyCredentials

from tinymlaas.storage.s3_signature import signed_headers

ENCRYPTED = {"x-amz-server-side-encryption": "aws:kms", "X-Amz-Meta-Writer": " two  blanks "}


@pytest.mark.parametrize("now", [1_790_000_000.0, 1_790_086_400.0])
@pytest.mark.parametrize(("secret", "token"), [("one/+", None), ("two", ""), ("one/+", "t==")])
@pytest.mark.parametrize(
    ("method", "path", "body", "extra"),
    [
        ("GET", "/bucket/jobs/a/b-C_1/result.json", b"", {}),
        ("HEAD", "/a%20prefix/%C3%A4/blobs/0f", b"", {}),
        ("PUT", "/bucket/a", b"data", {"If-None-Match": "*", **ENCRYPTED}),
    ],
)
def test_a_signature_is_botocores(monkeypatch, now, secret, token, method, path, body, extra):
    host, credentials = "127.0.0.1:1234", ReadOnlyCredentials("user", secret, token)
    headers = {"host": host, **extra}
    ours = signed_headers(credentials, "eu-west-3", method, path, headers, body, now)
    request = AWSRequest(method, f"http://{host}{path}", headers=extra, data=body)
    moment = datetime.fromtimestamp(now, UTC).replace(tzinfo=None)
    monkeypatch.setattr("botocore.auth.get_current_datetime", lambda *_: moment)
    S3SigV4Auth(credentials, "s3", "eu-west-3").add_auth(request)
    assert ours["authorization"] == request.headers["authorization"]
