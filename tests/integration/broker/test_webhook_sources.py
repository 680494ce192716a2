"""Which events on a real RabbitMQ the dispatcher of webhooks takes for a tenant's."""

from __future__ import annotations

import contextlib
from unittest.mock import MagicMock

from tests.support.waiting import until
from tinymlaas.broker.connection import connect
from tinymlaas.broker.declaration import declare, delete_topology
from tinymlaas.broker.topology import Names, Topology
from tinymlaas.farm.webhooks.dispatcher import Dispatcher
from tinymlaas.farm.webhooks.queues import with_webhook_queues


def test_an_event_that_came_through_another_exchange_calls_no_webhook(
    amqp_url: str, names: Names
) -> None:
    queues, registry = with_webhook_queues(Topology((), (), ()), names), MagicMock()
    with connect(amqp_url, "test") as connection:
        declare(connection, queues)
        channel, own = connection.channel(), f"tenant.rival.{names.prefix}events"
        channel.confirm_delivery()
        channel.exchange_declare(own, "fanout")
        channel.exchange_bind(names.rollout_events, own)
        channel.basic_publish(own, "acme.net-1.done", b"{}")
        channel.basic_publish(names.rollout_events, "rival.net-1.done", b"{}")
        channel.exchange_delete(own)
    with contextlib.closing(Dispatcher(amqp_url, names, registry, print)) as dispatcher:
        dispatcher.open()
        until(lambda: registry.method_calls)
    with connect(amqp_url, "test") as connection:
        delete_topology(connection, queues)
    assert [call.args for call in registry.method_calls] == [("rival",)]
