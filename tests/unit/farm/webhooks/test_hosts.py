"""The operator's list decides alone: nothing here looks up a name or connects."""

from __future__ import annotations

import socket
from ipaddress import ip_address

import pytest

from tinymlaas.contract.errors import UsageError
from tinymlaas.farm.webhooks.hosts import HOSTS_VARIABLE, AllowedHosts, from_environment
from tinymlaas.farm.webhooks.sending import post


def hosts(text: str) -> AllowedHosts:
    return from_environment({HOSTS_VARIABLE: text})


LIST = hosts("CI.example.com, *.example.org http://build:8080,xn--bcher-kva.example:* [fd00::1]")


@pytest.fixture(autouse=True)
def no_network(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("getaddrinfo", "create_connection"):
        monkeypatch.setattr(socket, name, lambda *_, **__: pytest.fail("it used the network"))


@pytest.mark.parametrize(
    ("url", "host", "port", "path"),
    [
        ("HTTPS://ci.Example.com.", "ci.example.com", 443, "/"),
        ("https://a.b.example.org/x%20y/ü?k=v#part", "a.b.example.org", 443, "/x%20y/%C3%BC?k=v"),
        ("http://build:8080/hook", "build", 8080, "/hook"),
        ("https://bücher.example:8443/", "xn--bcher-kva.example", 8443, "/"),
        ("https://[fd00::1]/", "fd00::1", 443, "/"),
    ],
)
def test_a_listed_host_is_allowed(url: str, host: str, port: int, path: str) -> None:
    found = LIST.check_url(url)
    assert (found.host, found.port, found.path) == (host, port, path)


@pytest.mark.parametrize(
    "url",
    [
        "http://ci.example.com/",
        "https://ci.example.com:8443/",
        "https://ci.example.com.test/",
        "https://ci.example.com@other.test/",
        "https://user:secret@ci.example.com/",
        "https://other.test\\.example.org/",
        "https://notexample.org/",
        "https://example.org/",
        "https://ci.example.com:99999/",
        "https://[/",
        "ftp://ci.example.com/",
    ],
)
def test_unlisted_host_is_refused(url: str) -> None:
    with pytest.raises(UsageError, match="url: "):
        LIST.check_url(url)
    assert post(LIST, url, {}, b"").problem.startswith("url: ")


@pytest.mark.parametrize(
    "address",
    ["127.0.0.1", "10.3.0.1", "100.64.0.1", "::1", "fd00::1", "::ffff:10.3.0.1", "64:ff9b::a03:1"],
)
def test_a_private_address_needs_its_name_or_network_in_the_list(address: str) -> None:
    allowed = hosts("*, named.test, 10.2.0.0/16")
    anyone, named = (allowed.check_url(f"https://{name}.test") for name in ("anyone", "named"))
    assert not allowed.allows_address(anyone, ip_address(address))
    assert allowed.allows_address(named, ip_address(address))
    for other in ("10.2.0.1", "::ffff:10.2.0.1", "93.184.215.14", "2600::1"):
        assert allowed.allows_address(anyone, ip_address(other))
    with pytest.raises(UsageError, match=HOSTS_VARIABLE):
        allowed.check_url(f"https://[{address}]" if ":" in address else f"https://{address}")


@pytest.mark.parametrize("address", ["169.254.0.1", "fe80::1", "fd00:ec2::1", "0.0.0.0", "ff02::1"])
def test_link_local_and_reserved_addresses_are_never_allowed(address: str) -> None:
    allowed = hosts("named.test 0.0.0.0/0 ::/0")
    assert not allowed.allows_address(allowed.check_url("https://named.test"), ip_address(address))


def test_resolved_address_is_checked_at_delivery(monkeypatch: pytest.MonkeyPatch) -> None:
    found = [(0, 0, 0, "", (each, 443)) for each in ("93.184.215.14", "10.0.0.1")]
    monkeypatch.setattr(socket, "getaddrinfo", lambda *_, **__: found)
    assert "has an address that" in post(LIST, "https://a.example.org", {}, b"").problem


@pytest.mark.parametrize("text", ["https://a.test/path", "a.*.test", "10.0.0.0/8"])
def test_malformed_allow_list_is_refused(text: str) -> None:
    with pytest.raises(UsageError, match=HOSTS_VARIABLE):
        hosts(text)
