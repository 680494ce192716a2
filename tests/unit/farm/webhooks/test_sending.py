"""One attempt against servers on the loopback.

Source: the Standard Webhooks specification, "Signature scheme" and "Delivery success and failure".
"""

from __future__ import annotations

import contextlib
import socket
import ssl
import subprocess
import threading
import time
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime
from pathlib import Path

import pytest
from standardwebhooks import Webhook, WebhookVerificationError

from tests.support.receiver import receiving
from tinymlaas.broker.topology import Names
from tinymlaas.contract.webhooks import WebhookOrder
from tinymlaas.farm.webhooks import queues
from tinymlaas.farm.webhooks.hosts import HOSTS_VARIABLE, from_environment
from tinymlaas.farm.webhooks.registry import MAX_PER_TENANT, TooManyWebhooks, WebhookRegistry
from tinymlaas.farm.webhooks.sending import post, signed_headers
from tinymlaas.storage.directory import DirectoryStore
from tinymlaas.storage.retention import sweep

OWN = from_environment({HOSTS_VARIABLE: "http://127.0.0.1:* 127.0.0.1:* localhost:*"})


def test_standard_webhooks_library_verifies_deliveries(tmp_path: Path) -> None:
    registry = WebhookRegistry(DirectoryStore(tmp_path), OWN)
    with receiving() as server:
        ours, other = (registry.add("acme", WebhookOrder(url=server.url)) for _ in range(2))
        body = '{"name": "größe"}'.encode()
        assert not post(OWN, ours.url, signed_headers([ours.secret], "msg_1", body), body).problem
    ((_, headers, got),) = server.calls
    assert Webhook(ours.secret).verify(got, headers) == {"name": "größe"}
    with pytest.raises(WebhookVerificationError):
        Webhook(other.secret).verify(got, headers)


def test_webhooks_are_per_tenant_limited_and_never_swept(tmp_path: Path) -> None:
    store = DirectoryStore(tmp_path)
    registry, order = WebhookRegistry(store, OWN), WebhookOrder(url="https://localhost/")
    made = [registry.add("acme", order) for _ in range(MAX_PER_TENANT)]
    with pytest.raises(TooManyWebhooks):
        registry.add("acme", order)
    assert not registry.list_for_tenant("acm")
    assert not registry.remove("lab", made[0].id)
    sweep(store, timedelta(hours=1), datetime.now(UTC) + timedelta(days=999))
    assert registry.list_for_tenant("acme") == made


@pytest.mark.parametrize("status", [301, 302, 307, 308])
def test_a_redirect_is_a_failure_and_is_not_followed(status: int) -> None:
    with receiving() as server:
        server.answer = lambda _: (status, {"Location": f"{server.url}/elsewhere"})
        assert "redirects are not followed" in post(OWN, server.url, {}, b"").problem
    assert [each.path for each in server.calls] == ["/"]


def test_retry_after_header_sets_the_retry_delay() -> None:
    later = format_datetime(datetime.now(UTC) + timedelta(minutes=50), usegmt=True)
    with receiving() as server:
        for text, pause in {"120": 600, later: 3600, "9" * 400: 21600, "soon": 5}.items():
            server.answer = lambda _, text=text: (429, {"Retry-After": text})
            asked = post(OWN, server.url, {}, b"").retry_after
            assert queues.delayed(Names(), asked) == f"scheduler.webhooks.{pause}s"
    assert 2.9 < sum(queues.PAUSES) / 86_400 < 3.1


def test_slowly_responding_webhook_server_is_cut_off() -> None:
    def drip() -> None:
        with listener.accept()[0] as peer, contextlib.suppress(OSError):
            while True:
                peer.send(b"H")
                time.sleep(0.02)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=drip, daemon=True).start()
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        assert post(OWN, url, {}, b"", 0.3).problem == "it gave no HTTP answer within 0.3 s"


def test_the_certificate_must_be_trusted_and_for_the_host(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    command = "openssl req -x509 -newkey ed25519 -nodes -keyout key -out crt -subj /CN=localhost"
    more = ("-addext", "subjectAltName=DNS:localhost")
    subprocess.run([*command.split(), *more], cwd=tmp_path, check=True, capture_output=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "crt", tmp_path / "key")
    monkeypatch.setattr(socket, "getaddrinfo", only_ipv4(socket.getaddrinfo))
    with receiving(tls) as server:
        named, other = (
            f"https://{host}:{server.server_port}" for host in ("localhost", "127.0.0.1")
        )
        assert "not trusted" in post(OWN, named, {}, b"").problem
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "crt"))
        assert "not trusted" in post(OWN, other, {}, b"").problem
        assert not post(OWN, named, {}, b"").problem
    assert [each.headers["Host"] for each in server.calls] == [named.removeprefix("https://")]


def only_ipv4(resolve):
    """The same port of ::1 is not ours."""
    return lambda host, port, *_, **__: resolve(host, port, socket.AF_INET, socket.SOCK_STREAM)
