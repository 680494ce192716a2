"""One tenant against the queues, exchanges and objects of another, on the real servers.

`processes/test_tenant_life.py` adds the API, webhooks, devices, and tenants that were removed.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from tests.integration.farm.rights import attempts
from tests.integration.farm.rights.conftest import Broker

OF_THE_OWNER = {
    *(
        f"{use} tinymlaas.{to} acme.#"
        for use in ("listen", "relay")
        for to in ("results", "fleets")
    ),
    *(f"publish tinymlaas.requests {verb}.acme" for verb in ("compile", "cancel", "status")),
    *(
        f"{verb} {kind} queue"
        for verb in ("get", "consume", "bind", "unbind", "purge", "delete")
        for kind in ("classic", "quorum")
    ),
    "publish tinymlaas.fleets acme.job.done",
    "listen tinymlaas.wakes acme",
    "publish tinymlaas.wakes acme",
    "take a name",
    "delete exchange",
}


def test_no_tenant_uses_the_queues_or_events_of_another(broker: Broker) -> None:
    acme, rival = map(broker.server.url_of, ("tenant-acme", "tenant-rival"))
    with attempts.queues_of(acme, "acme", broker.names):
        assert attempts.allowed_on_broker(rival, "acme", broker.names) == set()
        assert attempts.allowed_on_broker(acme, "acme", broker.names) >= OF_THE_OWNER


@pytest.mark.parametrize("owner", ["acme", "rival-2", "riva"])
def test_no_tenant_uses_the_objects_of_another(
    bucket: Callable[[str], Any], operators: Any, owner: str
) -> None:
    assert attempts.allowed_in_bucket(bucket("tenant-rival"), "rival", owner, operators) == set()


def test_each_kind_of_request_succeeds_on_a_tenants_own_fleet(
    bucket: Callable[[str], Any], operators: Any
) -> None:
    found = attempts.allowed_in_bucket(bucket("tenant-acme"), "acme", "acme", operators)
    assert sum(each.endswith(" fleets/acme/tried") for each in found) == 9
    assert not [each for each in found if "webhooks/" in each]
