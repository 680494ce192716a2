"""Each role may send the probe that needs the majority, and a user who may not still connects."""

from __future__ import annotations

import pytest

from tests.integration.farm.rights.conftest import Broker
from tinymlaas.broker.connection import connect
from tinymlaas.broker.rights import BrokerRights
from tinymlaas.broker.urls import with_probe_queue


@pytest.mark.parametrize("role", ["scheduler", "worker-cc", "tenant-acme"])
def test_role_may_probe_the_majority(broker: Broker, role: str) -> None:
    with broker.connection(role) as connection:
        assert connection._impl.watchdog._may_unbind


@pytest.mark.parametrize(
    ("role", "may_read"), [("scheduler", True), ("worker-cc", True), ("tenant-acme", False)]
)
def test_probe_queue_is_used_by_those_who_may_read_it(
    broker: Broker, role: str, may_read: bool
) -> None:
    url = with_probe_queue(broker.server.url_of(role), broker.names.pool_retry_queue("cc"))
    with connect(url, "test") as connection:
        assert connection._impl.watchdog._queue_probe._was_refused is not may_read


def test_user_with_narrower_rights_connects(broker: Broker) -> None:
    broker.server.grant_roles({"tenant-narrow": BrokerRights()})
    with broker.connection("tenant-narrow") as connection:
        assert not connection._impl.watchdog._may_unbind
        assert connection.channel().is_open
