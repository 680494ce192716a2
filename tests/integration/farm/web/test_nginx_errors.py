"""The errors of a real nginx, as the HTTP client and the store report them."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.certificates import Authority
from tests.support.nginx import run_nginx
from tinymlaas.client.jobs.http.requests import RequestBody, Requests
from tinymlaas.contract.client_errors import FarmUnavailable
from tinymlaas.contract.errors import Failure, StoreError
from tinymlaas.storage.s3_client import S3ClientFactory, translate_errors

pytestmark = pytest.mark.slow
LARGE = bytes(30 << 20)  # more than the sockets' buffers, so the answer comes during the upload


@pytest.fixture
def ca(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Authority:
    made = Authority(tmp_path)
    monkeypatch.setenv("TINYMLAAS_CA_FILE", str(made.file))
    return made


@pytest.fixture
def url(ca: Authority, request: pytest.FixtureRequest) -> Iterator[str]:
    own = ca.issue()
    with socket.create_server(("127.0.0.1", 0)) as silent, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        server = f"""server {{
            listen ADDRESS ssl; ssl_certificate {own.certificate}; ssl_certificate_key {own.key};
            ssl_client_certificate {ca.file}; ssl_verify_client {getattr(request, "param", "off")};
            location / {{ proxy_pass http://127.0.0.1:{closed.getsockname()[1]}; }}
            location /slow {{
                proxy_pass http://127.0.0.1:{silent.getsockname()[1]}; proxy_read_timeout 100ms;
            }}
            location /who {{ return 200 $ssl_client_s_dn; }}
        }}"""
        with run_nginx(server) as nginx:
            yield f"https://127.0.0.1:{nginx.port}"


def test_client_names_the_ingress_and_its_setting(url: str) -> None:
    farm = Requests(url, "token", patience=0)
    with pytest.raises(Failure, match=r"an ingress \(nginx.* 413 .*client_max_body_size"):
        farm.call("POST", "/v1/jobs", RequestBody("text/plain", (LARGE,)))
    with pytest.raises(FarmUnavailable, match=r"an ingress \(nginx.* 502 .*server behind it"):
        farm.call("GET", "/v1/jobs")
    with pytest.raises(FarmUnavailable, match=r"an ingress \(nginx.* 504 .*proxy_read_timeout"):
        farm.call("GET", "/slow")


def test_store_names_the_ingress_and_its_limit(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "user")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
    refused = pytest.raises(StoreError, match=r"an ingress \(nginx.* 413 .*client_max_body_size")
    with refused, translate_errors("write", "a"):
        S3ClientFactory(url, None).client().put_object(Bucket="farm", Key="a", Body=LARGE)


@pytest.mark.parametrize("url", ["on"], indirect=True)
def test_client_certificate_opens_an_ingress_that_demands_one(
    url: str, ca: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    def ask_with(variables: dict[str, str]) -> bytes:
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        return Requests(url, "token", patience=0).call("GET", "/who")

    for refused in ({}, ca.issue_refused("expired").client_variables()):
        with pytest.raises(Failure, match=r"an ingress .* 400 .*TINYMLAAS_CLIENT_CERT_FILE"):
            ask_with(refused)
    assert ask_with(ca.issue("acme").client_variables()) == b"CN=acme"
