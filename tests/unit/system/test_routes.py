"""Every kind of HTTP connection against the same certificates, proxies and ingresses."""

from __future__ import annotations

import logging
import os
import socket
import ssl
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.support.certificates import REFUSALS, Authority
from tests.support.gateways import fixed_answer, forward_proxy
from tinymlaas.client.jobs.http.requests import Requests
from tinymlaas.contract.errors import TinymlaasError
from tinymlaas.farm.spans import open_tracing
from tinymlaas.farm.trace_session import TraceSession
from tinymlaas.farm.web.api import oidc
from tinymlaas.farm.web.api.access_file import OidcRule
from tinymlaas.farm.webhooks import hosts, sending
from tinymlaas.storage import attempts, s3_client
from tinymlaas.system.settings.traces import route_to_collector

HOST, ADDRESS, PASSWORD = "farm.test", "198.51.100.7", "hunter/2@secret"
NGINX = {"Server": "nginx/1.22.1", "Content-Type": "text/html"}
SLOW = pytest.mark.slow
Connect = Callable[[str], str]
"""Sends one request to a URL, and returns the error that the user sees, or ""."""


def http_client(url: str) -> str:
    try:
        Requests(url, "t" * 20, patience=0).call("GET", "/v1/jobs")
    except TinymlaasError as error:
        return str(error)
    return ""


def s3(url: str) -> str:
    try:
        with s3_client.translate_errors("write", "a"):
            s3_client.S3ClientFactory(url, None).client().put_object(Bucket="b", Key="a")
    except TinymlaasError as error:
        return str(error)
    return ""


def sign_in_keys(url: str) -> str:
    try:
        oidc._fetch_json(url, OidcRule.model_construct())
    except oidc._READ_ERRORS as error:
        return str(error)
    return ""


def traces(url: str) -> str:
    reasons: list[str] = []
    handler, log = logging.Handler(), logging.getLogger("tinymlaas.system.observability.otlp")
    handler.emit = lambda record: reasons.append(record.reason)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", url)
        patch.setenv("OTEL_EXPORTER_OTLP_TIMEOUT", "780")  # ms: less than the pause before a retry
        patch.setattr(log, "handlers", [handler])
        tracing = open_tracing(True, "test", {})
        tracing._tracer.start_span("span").end()
        tracing.close()
    return "".join(reasons)


def webhook(url: str) -> str:
    allowed = hosts.from_environment({hosts.HOSTS_VARIABLE: f"{url},127.0.0.1"})
    return sending.post(allowed, url, {}, b"").problem


ALL = [http_client, s3, sign_in_keys, traces, webhook]
# A new client of boto3 or OpenTelemetry takes long to make.
PROXIED = [http_client, sign_in_keys, *(pytest.param(each, marks=SLOW) for each in (s3, traces))]


@pytest.fixture(autouse=True)
def ca(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Authority:
    """Trust one private CA, name no proxy, and find the tests' host and address on loopback."""
    for name in list(os.environ):
        if name.upper().endswith(("_PROXY", "_CA_BUNDLE")) or name.startswith(("AWS_", "OTEL_")):
            monkeypatch.delenv(name)
    made, resolve = Authority(tmp_path), socket.getaddrinfo
    monkeypatch.setenv("TINYMLAAS_CA_FILE", str(made.file))
    # Small sets of public CAs, because the real ones take long to load.
    public = str(Authority(tmp_path).file)
    monkeypatch.setenv("SSL_CERT_FILE", public)
    monkeypatch.setattr("tinymlaas.storage.s3_session._PUBLIC_CAS", public)
    monkeypatch.setattr("requests.certs.where", lambda: public)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "user")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
    monkeypatch.setattr(attempts, "ANSWER_SECONDS", (3.0,))
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *a, **k: resolve("127.0.0.1", *a, **k))
    return made


@pytest.fixture
def secure_url(ca: Authority) -> Iterator[str]:
    with fixed_answer(200, b"{}", tls=ca.issue(HOST, ADDRESS).server_context()) as server:
        yield f"https://{HOST}:{server.server_port}"


def use_proxy(monkeypatch: pytest.MonkeyPatch, port: int, scheme: str = "http") -> None:
    for name in ("HTTP_PROXY", "HTTPS_PROXY"):
        monkeypatch.setenv(name, f"{scheme}://me:{PASSWORD}@127.0.0.1:{port}")


@pytest.mark.parametrize("connect", ALL)
@pytest.mark.parametrize(
    "variable",
    ["TINYMLAAS_CA_FILE", "SSL_CERT_FILE", pytest.param("REQUESTS_CA_BUNDLE", marks=SLOW)],
)
def test_private_ca_is_trusted(
    connect: Connect, variable: str, secure_url: str, ca: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("TINYMLAAS_CA_FILE")
    monkeypatch.setenv(variable, str(ca.file))
    assert connect(secure_url) == ""


@pytest.mark.parametrize(
    ("connect", "variable"), [(s3, "AWS_CA_BUNDLE"), (traces, "OTEL_EXPORTER_OTLP_CERTIFICATE")]
)
def test_ca_of_one_service_replaces_the_public_ones(
    connect: Connect, variable: str, secure_url: str, ca: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    other = os.environ["SSL_CERT_FILE"]
    monkeypatch.delenv("TINYMLAAS_CA_FILE")
    monkeypatch.setenv(variable, str(ca.file))
    assert connect(secure_url) == ""
    monkeypatch.setenv(variable, other)
    monkeypatch.setenv("SSL_CERT_FILE", str(ca.file))
    assert "not trusted" in connect(secure_url)


@pytest.mark.parametrize("connect", ALL)
@pytest.mark.parametrize("kind", REFUSALS)
def test_bad_certificate_is_refused_with_the_reason(
    connect: Connect, kind: str, ca: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    tls = ca.issue_refused(kind, HOST).server_context()
    with fixed_answer(tls=tls) as server, forward_proxy(f"me:{PASSWORD}") as proxy:
        assert REFUSALS[kind] in connect(f"https://{HOST}:{server.server_port}")
        use_proxy(monkeypatch, proxy.server_port)
        said = connect(f"https://{HOST}:{server.server_port}")
    assert REFUSALS[kind] in said
    assert "correct HTTPS_PROXY" not in said
    assert server.requests == []


@pytest.mark.parametrize("connect", [*PROXIED, webhook])
def test_only_the_farm_gets_the_client_certificate(
    connect: Connect, ca: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    with fixed_answer(200, b"{}", tls=ca.issue(HOST).server_context(client_ca=ca)) as server:
        url = f"https://{HOST}:{server.server_port}"
        assert "asks for a client certificate" in connect(url)
        for name, value in ca.issue("acme").client_variables().items():
            monkeypatch.setenv(name, value)
        assert (connect(url) == "") == (connect is http_client)


def test_collector_gets_the_certificate_of_opentelemetry(
    ca: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    own = ca.issue("acme")
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", str(own.certificate))
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_CLIENT_KEY", str(own.key))
    with fixed_answer(tls=ca.issue(HOST).server_context(client_ca=ca)) as server:
        assert traces(f"https://{HOST}:{server.server_port}") == ""
    assert len(server.requests) == 1


def test_running_s3_client_reads_a_renewed_ca(ca: Authority, tmp_path: Path) -> None:
    renewed = Authority(tmp_path)
    with fixed_answer(tls=renewed.issue(HOST).server_context()) as server:
        client = s3_client.S3ClientFactory(f"https://{HOST}:{server.server_port}", None).client()
        renewed.file.replace(ca.file)
        client.put_object(Bucket="b", Key="a")
    assert len(server.requests) == 1


def test_token_service_follows_the_same_rules(
    ca: Authority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "token").write_text("identity")
    monkeypatch.delenv("AWS_ACCESS_KEY_ID")
    monkeypatch.setenv("AWS_ROLE_ARN", "arn:aws:iam::123456789012:role/farm")
    monkeypatch.setenv("AWS_WEB_IDENTITY_TOKEN_FILE", str(tmp_path / "token"))
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    with fixed_answer(403, b"", NGINX, ca.issue(HOST).server_context()) as server:
        url = f"https://{HOST}:{server.server_port}"
        monkeypatch.setenv("AWS_ENDPOINT_URL_STS", url)
        assert "an ingress or a web server answers 403" in s3(url)
    assert server.requests[0].startswith("POST / ")


@pytest.mark.parametrize("connect", PROXIED)
@pytest.mark.parametrize("proxy_scheme", ["http", "https"])
@pytest.mark.parametrize("scheme", ["http", "https"])
def test_request_passes_a_proxy_with_a_login(
    connect: Connect, proxy_scheme: str, scheme: str, ca: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    tls = {"http": None, "https": ca.issue(HOST, "127.0.0.1").server_context()}
    with (
        fixed_answer(200, b"{}", tls=tls[scheme]) as server,
        forward_proxy(f"me:{PASSWORD}", tls[proxy_scheme]) as proxy,
    ):
        use_proxy(monkeypatch, proxy.server_port, proxy_scheme)
        assert connect(f"{scheme}://{HOST}:{server.server_port}") == ""
    assert len(proxy.requests) == len(server.requests) == 1
    assert "proxy-authorization" not in server.requests[0].lower()


@pytest.mark.parametrize("connect", PROXIED)
@pytest.mark.parametrize("kind", REFUSALS)
@pytest.mark.parametrize("scheme", ["http", "https"])
def test_bad_certificate_of_a_proxy_is_refused(
    connect: Connect, kind: str, scheme: str, ca: Authority, monkeypatch: pytest.MonkeyPatch
) -> None:
    with fixed_answer(tls=ca.issue_refused(kind).server_context()) as proxy:
        use_proxy(monkeypatch, proxy.server_port, "https")
        said = connect(f"{scheme}://{HOST}")
    assert REFUSALS[kind] in said
    assert "_PROXY) fails" in said
    assert proxy.requests == []


@pytest.mark.parametrize("connect", PROXIED)
def test_network_in_no_proxy_is_reached_directly(
    connect: Connect, secure_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with fixed_answer(403) as proxy:
        use_proxy(monkeypatch, proxy.server_port)
        monkeypatch.setenv("NO_PROXY", "198.51.100.0/24")
        assert connect(secure_url.replace(HOST, ADDRESS)) == ""
        assert "proxy" in connect(secure_url)


def test_redirect_of_traces_does_not_get_the_login_of_a_bypassed_proxy(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Older versions of OpenTelemetry's exporter let their session follow redirects."""
    with fixed_answer(403) as proxy, fixed_answer() as final:
        monkeypatch.setenv("HTTP_PROXY", f"http://me:hunter2@127.0.0.1:{proxy.server_port}")
        monkeypatch.setenv("NO_PROXY", "*.test")
        moved = {"Location": f"http://{HOST}:{final.server_port}/"}
        with fixed_answer(307, headers=moved) as first:
            url = f"http://{HOST}:{first.server_port}"
            monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", url)
            with TraceSession(route_to_collector()) as session:
                assert session.post(url).ok
    assert "proxy-authorization" not in final.requests[0].lower()


def test_webhook_ignores_the_proxy(secure_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with fixed_answer(403) as proxy:
        use_proxy(monkeypatch, proxy.server_port)
        assert webhook(secure_url) == ""


@pytest.mark.parametrize("connect", PROXIED)
@pytest.mark.parametrize("scheme", ["http", "https"])
def test_failing_proxy_is_named_without_its_password(
    connect: Connect, scheme: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    bypass = f"add {HOST} to NO_PROXY"
    for status, advice in [(403, bypass), (407, "check the login"), (503, bypass), (0, "refused")]:
        with fixed_answer(status, b"<html>", NGINX) as proxy, socket.socket() as closed:
            closed.bind(("127.0.0.1", 0))
            port = proxy.server_port if status else closed.getsockname()[1]
            use_proxy(monkeypatch, port)
            said = connect(f"{scheme}://{HOST}")
        assert f"the proxy http://127.0.0.1:{port} ({scheme.upper()}_PROXY)" in said
        assert advice in said
        assert "AWS_" not in said
        assert "hunter" not in said + caplog.text


@pytest.mark.parametrize("connect", PROXIED)
@pytest.mark.parametrize(
    ("status", "advice"),
    [(413, "client_max_body_size"), (502, "server behind it runs"), (504, "proxy_read_timeout")],
)
def test_ingress_is_named_with_its_setting(connect: Connect, status: int, advice: str) -> None:
    with fixed_answer(status, b"<html>", NGINX) as ingress:
        said = connect(f"http://{HOST}:{ingress.server_port}")
    assert f"an ingress (nginx/1.22.1) answers {status}" in said
    assert advice in said


def test_refusal_of_the_store_behind_a_proxy_is_its_own(monkeypatch: pytest.MonkeyPatch) -> None:
    refusal = b"<Error><Code>InvalidAccessKeyId</Code></Error>"
    with fixed_answer(403, refusal) as store, forward_proxy(f"me:{PASSWORD}") as proxy:
        use_proxy(monkeypatch, proxy.server_port)
        said = s3(f"http://{HOST}:{store.server_port}")
    assert "check AWS_ACCESS_KEY_ID" in said
    assert "proxy" not in said


@pytest.mark.parametrize("no_proxy", ["", "other.test"])
def test_password_with_a_slash_is_not_shown_as_a_port(
    no_proxy: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("NO_PROXY", no_proxy)
    with pytest.raises(TinymlaasError, match="write / as %2F") as refused:
        s3_client.S3ClientFactory(f"https://me:{PASSWORD}@{HOST}", None).route()
    assert "hunter" not in str(refused.value)


def test_description_names_the_public_cas_that_a_library_adds(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", f"https://{HOST}")
    assert "the library's public ones" in route_to_collector().describe()
    monkeypatch.setattr("tinymlaas.system.tls._MIN_PUBLIC_CAS", 1)
    assert "public ones" not in route_to_collector().describe()


def test_dots_in_a_path_stay_a_name() -> None:
    with fixed_answer() as server:
        Requests(f"127.0.0.1:{server.server_port}", "t", 0).call("GET", "/v1/a/../b/.")
    assert server.requests[0].startswith("GET /v1/a/%2E%2E/b/%2E ")


@pytest.mark.parametrize("connect", [*PROXIED, webhook])
@pytest.mark.parametrize(
    "earlier", [FileNotFoundError(2, "not in the cache"), ssl.SSLCertVerificationError("expired")]
)
def test_error_that_the_caller_handles_is_not_taken_for_the_cause(
    connect: Connect, earlier: OSError
) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        try:
            raise earlier
        except OSError:
            said = connect(f"https://{HOST}:{closed.getsockname()[1]}")
    assert "Connection refused" in said
