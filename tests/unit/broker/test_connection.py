"""Whom a URL leads to, and what is said when that is no RabbitMQ."""

from __future__ import annotations

import socket
import threading
import traceback
from collections.abc import Iterator

import pytest

from tinymlaas.broker import nodes
from tinymlaas.broker.connection import connect
from tinymlaas.broker.errors import BrokerError, BrokerUnavailable
from tinymlaas.broker.urls import parse_node_urls, strip_secrets, with_probe_queue


@pytest.mark.parametrize("url", ["http://x", "foo", "amqp://:port/x", ""])
def test_invalid_amqp_url_is_refused_with_the_expected_format(url: str) -> None:
    with pytest.raises(BrokerError, match="write it like amqp://user:secret@host:port/%2F"):
        parse_node_urls(url, "test")


@pytest.fixture
def mute() -> Iterator[int]:
    """Port of a server that lets one connect and says nothing."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        kept: list[socket.socket] = []

        def accept() -> None:
            while True:
                try:
                    kept.append(server.accept()[0])
                except OSError:
                    return

        threading.Thread(target=accept, daemon=True).start()
        yield server.getsockname()[1]
        server.shutdown(socket.SHUT_RDWR)
    for each in kept:
        each.close()


def test_non_amqp_server_is_reported(mute: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(nodes, "LONG_SECONDS", 0.3)
    with pytest.raises(BrokerUnavailable, match="does not speak AMQP"):
        connect(f"amqp://127.0.0.1:{mute}", "test")


@pytest.mark.parametrize(
    ("url", "host", "virtual"),
    [
        ("amqp://localhost/farm@home", "localhost", "farm@home"),
        ("amqp://mq:5673/farm@home", "mq", "farm@home"),
    ],
)
def test_at_sign_after_the_host_belongs_to_the_virtual_host(
    url: str, host: str, virtual: str
) -> None:
    found = parse_node_urls(url, "test")[0].parameters

    assert (found.host, found.virtual_host) == (host, virtual)


@pytest.mark.parametrize("between", [",", ";", " ", ", ", "\n"])
def test_url_list_names_the_nodes_of_a_cluster(between: str) -> None:
    listed = parse_node_urls(
        f" amqp://u:a,b;c@one/%2F{between}amqps://u:d@two:5671/farm{between}", "test"
    )
    found = [each.parameters for each in listed]
    assert [(each.host, each.credentials.password, each.virtual_host) for each in found] == [
        ("one", "a,b;c", "/"),
        ("two", "d", "farm"),
    ]


@pytest.mark.parametrize("url", ["amqp://u:p@one,two/%2F", "amqp://one:5672,two:5672"])
def test_several_hosts_in_one_url_are_refused(url: str) -> None:
    with pytest.raises(BrokerError, match="a whole URL for each host"):
        parse_node_urls(url, "test")


@pytest.mark.parametrize(
    ("query", "remedy"),
    [
        ("certfile=c.pem&keyfile=k.pem", "set TINYMLAAS_CLIENT_CERT_FILE"),
        ("cacertfile=ca.pem", "set TINYMLAAS_CA_FILE"),
        ("auth_mechanism=amqplain", "plain or external"),
        ("ssl_options={'cafile':'no-such-file'}", "ssl_options cannot be used"),
    ],
)
def test_unusable_tls_parameter_names_the_next_step(query: str, remedy: str) -> None:
    with pytest.raises(BrokerError, match=remedy):
        parse_node_urls(f"amqps://u:p@mq/%2F?{query}", "test")


@pytest.mark.parametrize(
    "url",
    [
        "amqp://user:hush",
        "amqp://user:hush/4242@mq.invalid/%2F",
        "amqp://user:4242/hush@mq.invalid/%2F",
        "amqp://user:a@hush.invalid/4242@mq.invalid/%2F",
        "amqp://user:hush#4242@mq.invalid",
        "amqp://user:hush@mq.invalid:port",
        "amqp://user:hush@mq.invalid,amqp://user:4242@other.invalid",
        "amqps://user:hush@mq.invalid/?ssl_options={'password':'4242",
        "amqps://user:hush@mq.invalid/?ssl_options={'password':'a@4242','cafile':'none'}",
    ],
)
def test_no_part_of_a_password_is_shown(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def unknown(host: str, *_: object, **__: object) -> None:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", unknown)
    with pytest.raises(BrokerError) as raised:
        connect(url, "test")
    shown = "".join(traceback.format_exception(raised.value))
    shown += strip_secrets(url) if "@" in url else ""
    assert "hush" not in shown
    assert "4242" not in shown


def test_each_node_gets_the_probe_queue_and_keeps_its_other_parameters() -> None:
    urls = "amqp://me:a%3Fb@one/%2F?channel_max=7, amqp://me:a%3Fb@two"
    first, second = parse_node_urls(with_probe_queue(urls, "my farm.pool.cc.DQ"), "test")
    assert (first.probe_queue, second.probe_queue) == ("my farm.pool.cc.DQ",) * 2
    assert (first.parameters.channel_max, first.parameters.virtual_host) == (7, "/")
    assert (second.label, second.parameters.credentials.password) == ("two:5672", "a?b")
