"""Rights of each role on RabbitMQ, as patterns of the topology's names.

A user has three patterns (configure, write, read) of the names of exchanges and queues. On a topic
exchange, two more limit the routing keys that it may publish (write) and receive (read). Only the
scheduler may publish to the default exchange, which leads to every queue.
"""

from __future__ import annotations

import base64
import hashlib
import os
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from tinymlaas.broker.topology import (
    CANCEL_KEY,
    COMPILE_KEY,
    OUTCOME_KEY,
    SEEN_KEY,
    STATUS_KEY,
    Names,
)
from tinymlaas.contract.job.delivery import TENANT_QUEUES, tenant_queue_prefix

NOTHING = "^$"
# The names of reply queues; RabbitMQ itself names a queue ``amq.gen-…``. They are private only if
# they are declared exclusive, which permissions cannot demand.
_REPLIES = r"(reply\.|amq\.gen-).*"
_SALT_BYTES = 4


@dataclass(frozen=True)
class TopicRights:
    """Patterns of the routing keys that may be published to `exchange`, and received from it."""

    exchange: str
    write: str = NOTHING
    read: str = NOTHING


@dataclass(frozen=True)
class BrokerRights:
    """The RabbitMQ permissions of one user. `administrator` lets the user manage the broker."""

    configure: str = NOTHING
    write: str = NOTHING
    read: str = NOTHING
    topics: tuple[TopicRights, ...] = ()
    administrator: bool = False


def operator_rights() -> BrokerRights:
    """Return full RabbitMQ permissions, for the person or process that starts the farm."""
    return BrokerRights(".*", ".*", ".*", administrator=True)


def scheduler_rights(names: Names) -> BrokerRights:
    """Return a scheduler's RabbitMQ permissions.

    It may declare and use the farm's exchanges and queues, and write to every reply queue. It may
    also read its own reply queues, where a standby gets answers from the active scheduler and the
    HTTP API gets the events of jobs.
    """
    name_pattern = f"{_REPLIES}|{_farm_names_pattern(names)}"
    return BrokerRights(
        f"^({name_pattern})$", rf"^(amq\.default|{name_pattern})$", f"^({name_pattern})$"
    )


def _farm_names_pattern(names: Names) -> str:
    return rf"{re.escape(names.prefix)}(tinymlaas|compile|scheduler|dead|pool)\..+"


def worker_rights(pool: str, names: Names) -> BrokerRights:
    """Return a worker's RabbitMQ permissions: take tasks, publish results, get stop requests."""
    # dramatiq keeps the tasks that wait for a retry in a queue with the suffix .DQ.
    tasks = rf"{re.escape(names.pool_queue(pool))}(\.DQ)?"
    keys = f"^({OUTCOME_KEY}|{SEEN_KEY})\\.{re.escape(pool)}$"
    return BrokerRights(
        r"^amq\.gen-.*$",
        rf"^(amq\.gen-.*|{re.escape(names.workers_exchange)})$",
        rf"^(amq\.gen-.*|{tasks}|{re.escape(names.kill_exchange)})$",
        (TopicRights(names.workers_exchange, write=keys),),
    )


def tenant_rights(name: str, names: Names) -> BrokerRights:
    """Return the rights to send requests as the tenant `name`, to receive its events, to
    publish those of its rollouts, to wake its device server, and to have queues that no other
    tenant can use.
    """
    private_queues = f"{re.escape(tenant_queue_prefix(name))}.+"
    if names.prefix.startswith(TENANT_QUEUES):  # the farm's own queues are named alike
        private_queues = f"(?!{_farm_names_pattern(names)}){private_queues}"
    queues = f"{_REPLIES}|{private_queues}"
    tenant_keys = rf"^{re.escape(name)}\."
    tenant_only_key = f"^{re.escape(name)}$"
    fleet_exchanges = f"{re.escape(names.rollout_events)}|{re.escape(names.wakes)}"
    verbs = "|".join((COMPILE_KEY, CANCEL_KEY, STATUS_KEY))
    return BrokerRights(
        f"^({queues})$",
        rf"^({queues}|{re.escape(names.requests)}|{fleet_exchanges})$",
        rf"^({queues}|{re.escape(names.results)}|{fleet_exchanges})$",
        (
            TopicRights(names.requests, write=rf"^({verbs})\.{re.escape(name)}$"),
            TopicRights(names.results, read=tenant_keys),
            TopicRights(names.rollout_events, write=tenant_keys, read=tenant_keys),
            TopicRights(names.wakes, write=tenant_only_key, read=tenant_only_key),
        ),
    )


def permissions(users: Mapping[str, BrokerRights], vhost: str = "/") -> dict[str, Any]:
    """Return the permissions part of RabbitMQ's definitions for `users`."""
    return {
        "permissions": [
            {
                "user": name,
                "vhost": vhost,
                "configure": rights.configure,
                "write": rights.write,
                "read": rights.read,
            }
            for name, rights in users.items()
        ],
        "topic_permissions": [
            {
                "user": name,
                "vhost": vhost,
                "exchange": topic.exchange,
                "write": topic.write,
                "read": topic.read,
            }
            for name, rights in users.items()
            for topic in rights.topics
        ],
    }


def make_definitions(
    users: Mapping[str, tuple[str, BrokerRights]], vhost: str = "/"
) -> dict[str, Any]:
    """Return RabbitMQ's definitions for `users`, each with its password and rights.

    ``rabbitmqctl import_definitions`` and ``load_definitions`` read them.
    """
    definitions = {
        "vhosts": [{"name": vhost}],
        "users": [
            {
                "name": name,
                "password_hash": _hash_password(secret),
                "hashing_algorithm": "rabbit_password_hashing_sha256",
                "tags": "administrator" if rights.administrator else "",
            }
            for name, (secret, rights) in users.items()
        ],
    }
    return definitions | permissions({name: rights for name, (_, rights) in users.items()}, vhost)


def _hash_password(secret: str) -> str:
    """Return RabbitMQ's hash: four bytes of salt, and SHA-256 of salt and password."""
    salt = os.urandom(_SALT_BYTES)
    return base64.b64encode(salt + hashlib.sha256(salt + secret.encode()).digest()).decode()
