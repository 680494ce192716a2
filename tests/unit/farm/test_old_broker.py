"""A scheduler warns of an old RabbitMQ once, and only if it has several tenants."""

from __future__ import annotations

import threading

import pytest

from tinymlaas.broker import server_version
from tinymlaas.farm import old_broker
from tinymlaas.farm.old_broker import OldBrokerWarning


@pytest.mark.parametrize(
    ("version", "tenants", "count"),
    [((3, 10, 8), "aaa", 0), ((3, 10, 8), "abcb", 1), ((4, 2, 6), "abc", 0), (None, "ab", 0)],
)
def test_warning_needs_an_old_version_and_a_second_tenant(
    monkeypatch: pytest.MonkeyPatch, version: tuple[int, int, int] | None, tenants: str, count: int
) -> None:
    warnings: list[str] = []
    monkeypatch.setattr(server_version, "read_version", lambda _: version)
    monkeypatch.setattr(old_broker._log, "warning", warnings.append)
    monkeypatch.setattr(threading.Thread, "start", threading.Thread.run)
    warning = OldBrokerWarning("amqp://unused.invalid")
    for tenant in tenants:
        warning.add_tenants([tenant])
    assert len(warnings) == count
    assert all(text.startswith("RabbitMQ 3.10.8 is too old") for text in warnings)
