"""A refused certificate, login or virtual host gives its reason, and never the password."""

from __future__ import annotations

import contextlib
import logging
import ssl
import traceback
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote, urlsplit

import pytest

from tests.integration.broker.helpers import SECONDS, opened
from tests.support.certificates import REFUSALS, Authority
from tests.support.faulty_node import FaultyNode
from tests.support.waiting import until
from tinymlaas.broker.connection import connect
from tinymlaas.broker.dramatiq_broker import QuorumBroker
from tinymlaas.broker.errors import BrokerError, BrokerUnavailable
from tinymlaas.broker.topology import Names
from tinymlaas.client.jobs.farms.connection import BrokerConnection
from tinymlaas.contract.errors import UsageError


@pytest.fixture
def authority(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Authority:
    made = Authority(tmp_path)
    monkeypatch.setenv("TINYMLAAS_CA_FILE", str(made.file))
    return made


@pytest.fixture(autouse=True)
def no_password_in_logs(amqp_url: str, caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    caplog.set_level(logging.DEBUG)
    caplog.set_level(logging.DEBUG, "pika")
    yield
    logged = "\n".join(map(logging.Formatter().format, caplog.get_records("call")))
    assert str(urlsplit(amqp_url).password) not in logged


def refusal(url: str) -> BrokerError:
    with pytest.raises(BrokerError) as raised:
        connect(url, "test")
    assert str(urlsplit(url).password) not in "".join(traceback.format_exception(raised.value))
    return raised.value


@pytest.mark.parametrize("kind", REFUSALS)
def test_bad_certificate_is_refused_by_each_kind_of_connection(
    amqp_url: str, names: Names, authority: Authority, kind: str, caplog: pytest.LogCaptureFixture
) -> None:
    with FaultyNode(amqp_url, context=authority.issue_refused(kind).server_context()) as node:
        assert REFUSALS[kind] in str(refusal(node.url))
        with pytest.raises(Exception, match=REFUSALS[kind]):
            QuorumBroker(node.url, "test", limited=True).consume(names.pool_queue("p"))
        with opened(node.url) as link:
            until(lambda: any(REFUSALS[kind] in each for each in caplog.messages))
            assert not link.is_ready
        with (
            contextlib.closing(BrokerConnection(node.url, names.prefix, 0.1)) as client,
            pytest.raises(BrokerUnavailable, match=REFUSALS[kind]),
        ):
            _ = client.reply


def test_node_with_an_expired_certificate_is_passed_over(
    amqp_url: str, authority: Authority
) -> None:
    with (
        FaultyNode(amqp_url, context=authority.issue_refused("expired").server_context()) as bad,
        FaultyNode(amqp_url, context=authority.issue("localhost").server_context()) as good,
    ):
        connect(f"{bad.url},{good.url.replace('127.0.0.1', 'localhost')}", "test").close()
        assert bad.accepted
        assert good.accepted


def test_client_certificate_is_read_again_for_each_connection(
    amqp_url: str, authority: Authority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with FaultyNode(amqp_url, context=authority.issue().server_context(authority)) as node:
        assert "TINYMLAAS_CLIENT_CERT_FILE" in str(refusal(node.url))
        file = tmp_path / "client.pem"
        monkeypatch.setenv("TINYMLAAS_CLIENT_CERT_FILE", str(file))
        old, new = authority.issue("worker", days=-1), authority.issue("worker")
        file.write_bytes(old.certificate.read_bytes() + old.key.read_bytes())
        with opened(node.url) as link:
            until(lambda: link.nodes.failure)
            file.write_bytes(new.certificate.read_bytes() + new.key.read_bytes())
            assert link.await_ready(SECONDS)


def test_missing_ca_file_is_reported_before_connecting(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TINYMLAAS_CA_FILE", "no-such-file")
    with pytest.raises(UsageError, match="TINYMLAAS_CA_FILE: cannot read no-such-file"):
        BrokerConnection("amqps://127.0.0.1:1", "", 1.0)


@pytest.mark.filterwarnings("ignore:ssl.PROTOCOL_TLS is deprecated")
@pytest.mark.parametrize("protocol", [ssl.PROTOCOL_TLS_CLIENT, ssl.PROTOCOL_TLS])
def test_pikas_ssl_options_work_and_cannot_skip_the_checks(
    amqp_url: str, tmp_path: Path, protocol: int
) -> None:
    authority = Authority(tmp_path)
    own = authority.issue("worker")
    options = {"cafile": authority.file, "certfile": own.certificate, "keyfile": own.key}
    texts = {name: str(path) for name, path in options.items()}
    query = f"?ssl_options={quote(repr(texts | {'protocol': int(protocol)}))}"
    with FaultyNode(amqp_url, context=authority.issue().server_context(authority)) as node:
        connect(node.url + query, "test").close()
    context = authority.issue_refused("wrong-name").server_context()
    with FaultyNode(amqp_url, context=context) as node:
        assert REFUSALS["wrong-name"] in str(refusal(node.url + query))


def test_wrong_scheme_is_named(amqp_url: str, authority: Authority) -> None:
    assert "URL's scheme" in str(refusal(amqp_url.replace("amqp:", "amqps:")))


def test_missing_virtual_host_is_named(amqp_url: str) -> None:
    error = refusal(amqp_url.replace("/%2F", "/staging"))
    assert "it has no virtual host 'staging'" in str(error)
    assert not error.retryable


def test_login_by_certificate_needs_rabbitmqs_plugin(amqp_url: str) -> None:
    assert "rabbitmq_auth_mechanism_ssl" in str(refusal(f"{amqp_url}?auth_mechanism=external"))


def test_refused_login_is_final_only_if_all_nodes_refuse_it(amqp_url: str) -> None:
    """A node that is starting may not have its users yet."""
    wrong = amqp_url.replace("@", "x@")
    connect(f"{wrong},{amqp_url}", "test").close()
    with FaultyNode(wrong) as node:
        with pytest.raises(BrokerError, match="wrong user or password") as raised:
            connect(f"{wrong},{node.url}", "test")
        assert not raised.value.retryable
        node.fail("refuses")
        with pytest.raises(BrokerUnavailable, match="wrong user or password"):
            connect(f"{wrong},{node.url}", "test")
