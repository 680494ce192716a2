"""Each role may send the probe that needs the majority, and a user who may not still connects."""

from __future__ import annotations

import pytest

from tests.integration.farm.rights.conftest import Broker
from tinymlaas.broker.rights import Rights


@pytest.mark.parametrize("role", ["scheduler", "worker-cc", "tenant-acme"])
def test_role_may_probe_the_majority(broker: Broker, role: str) -> None:
    with broker.connection(role) as connection:
        assert connection._impl.watchdog._may_unbind


def test_user_with_narrower_rights_connects(broker: Broker) -> None:
    broker.server.grant_roles({"tenant-narrow": Rights()})
    with broker.connection("tenant-narrow") as connection:
        assert not connection._impl.watchdog._may_unbind
        assert connection.channel().is_open
