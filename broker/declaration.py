"""Declares, finds and removes the topology's queues and exchanges."""

from __future__ import annotations

from typing import Any

from tinymlaas.broker.errors import BrokerError, BrokerUnavailable, NotAllowed, wrap_errors
from tinymlaas.broker.topology import Topology


def declare(connection: Any, topology: Topology) -> None:
    """Create the RabbitMQ exchanges, queues and bindings of `topology` that are missing.

    Raises:
        BrokerError: a queue or exchange exists with other arguments; the message names it.
        BrokerUnavailable: the connection is gone.
    """
    import pika

    persistent = pika.BasicProperties(delivery_mode=pika.DeliveryMode.Persistent)
    for exchange in topology.exchanges:
        with wrap_errors(f"declare the exchange {exchange.name}"), connection.channel() as channel:
            channel.exchange_declare(exchange.name, exchange.kind, durable=True)
    for queue in topology.queues:
        with wrap_errors(f"declare the queue {queue.name}"), connection.channel() as channel:
            channel.queue_declare(queue.name, durable=True, arguments=dict(queue.arguments))
            # `first` is a message that each declaration publishes, such as the scheduler's lock.
            if queue.first is not None:
                channel.basic_publish("", queue.name, queue.first, persistent)
    for binding in topology.bindings:
        with wrap_errors(f"bind the queue {binding.queue}"), connection.channel() as channel:
            channel.queue_bind(binding.queue, binding.exchange, binding.key)


def check_topology_exists(connection: Any, topology: Topology) -> None:
    """Check that all exchanges and queues of `topology` exist, as far as this user may ask.

    RabbitMQ 4.2.6 and 4.3.0 answer only users who may declare, later releases those with any right
    on the name (release notes 4.2.6, 4.2.7, 4.3.0, 4.3.1). What this user may not ask about is
    taken to exist.

    Raises:
        BrokerUnavailable: one is missing, or the connection is gone.
    """
    for kind, name in (
        *(("exchange", exchange.name) for exchange in topology.exchanges),
        *(("queue", queue.name) for queue in topology.queues),
    ):
        try:
            with wrap_errors(f"find the {kind} {name}"), connection.channel() as channel:
                getattr(channel, f"{kind}_declare")(name, passive=True)
        except BrokerUnavailable:
            raise
        except NotAllowed:
            continue
        except BrokerError as error:
            raise BrokerUnavailable(
                f"RabbitMQ has no {kind} {name} yet, and this user may not declare it: start a "
                "scheduler, or run 'tinymlaas farm declare' as operator"
            ) from error


def delete_topology(connection: Any, unwanted: Topology) -> None:
    """Delete all queues and exchanges of `unwanted`, with the messages in them.

    Raises:
        BrokerUnavailable: the connection is gone.
    """
    with wrap_errors("remove the topology"), connection.channel() as channel:
        for queue in unwanted.queues:
            channel.queue_delete(queue.name)
        for exchange in unwanted.exchanges:
            channel.exchange_delete(exchange.name)
