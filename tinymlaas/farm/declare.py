"""Implements ``tinymlaas farm declare``: creates or prints RabbitMQ's queues and exchanges."""

from __future__ import annotations

import os
from collections.abc import Sequence

from tinymlaas.broker.topology import Argument, Names, Topology, topology
from tinymlaas.contract.base import Model
from tinymlaas.farm.connections import declare_all
from tinymlaas.farm.environment import POOLS_VARIABLE, board_pools, parse_pools, with_built_in_pools
from tinymlaas.farm.webhooks import hosts
from tinymlaas.farm.webhooks.queues import with_webhook_queues
from tinymlaas.system import settings
from tinymlaas.workers.compilers import registry


class ExchangeReport(Model):
    """An exchange as ``--json`` prints it."""

    name: str
    kind: str
    about: str


class QueueReport(Model):
    """A queue as ``--json`` prints it, with the arguments it is declared with."""

    name: str
    about: str
    arguments: dict[str, Argument]


class BindingReport(Model):
    """A binding as ``--json`` prints it."""

    exchange: str
    queue: str
    key: str


class TopologyReport(Model):
    """What `tinymlaas farm declare --json` prints."""

    declared: bool
    exchanges: tuple[ExchangeReport, ...]
    queues: tuple[QueueReport, ...]
    bindings: tuple[BindingReport, ...]


def broker_names_and_pools(pools: Sequence[str]) -> tuple[Names, tuple[str, ...]]:
    """Return the names of the farm's RabbitMQ objects, and the worker pools to declare.

    The pools are `pools`, else those of the environment, else those of the installed compilers.
    `native` and `prepare` are always included.

    Raises:
        UsageError: a pool's name or the prefix is malformed.
    """
    requested_pools = parse_pools(",".join(pools) or os.environ.get(POOLS_VARIABLE, ""))
    compiler_pools = requested_pools or tuple(
        registry.list_compiler_names(settings.from_environment().compilers)
    )
    names = Names(settings.prefix_from_environment())
    return names, with_built_in_pools(compiler_pools)


def desired_topology(pools: Sequence[str]) -> Topology:
    """Return the topology for `pools` (see `broker_names_and_pools`) and configured board pools.

    Raises:
        UsageError: a pool's name or the prefix is malformed.
    """
    names, worker_pools = broker_names_and_pools(pools)
    farm = topology((*worker_pools, *board_pools()), names)
    return with_webhook_queues(farm, names) if hosts.from_environment(os.environ).origins else farm


def declare_topology(topology: Topology) -> None:
    """Declare the topology on the farm's broker; this can be repeated safely.

    Raises:
        UsageError: the environment names no broker.
        BrokerError: the broker refuses, or is not reached.
    """
    declare_all(settings.farm_from_environment().amqp_url, topology)


def topology_report(topology: Topology, *, declared: bool) -> TopologyReport:
    """Convert the RabbitMQ topology into what ``farm declare --json`` prints."""
    return TopologyReport(
        declared=declared,
        exchanges=tuple(
            ExchangeReport(name=e.name, kind=e.kind, about=e.about) for e in topology.exchanges
        ),
        queues=tuple(
            QueueReport(name=q.name, about=q.about, arguments=q.arguments) for q in topology.queues
        ),
        bindings=tuple(
            BindingReport(exchange=b.exchange, queue=b.queue, key=b.key) for b in topology.bindings
        ),
    )
