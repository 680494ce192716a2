"""Brings the users of a running RabbitMQ and SeaweedFS up to date, without a restart."""

from __future__ import annotations

import json
import time
from collections.abc import Collection

from deploy.compose.project import Compose, Container
from deploy.compose.state import BROKER_SERVICE, STORE_SERVICE
from tinymlaas.contract.errors import Failure
from tinymlaas.contract.job.delivery import tenant_queue_prefix
from tinymlaas.farm.roles import tenant_role

_DEFINITIONS = "/etc/rabbitmq/definitions/definitions.json"
_START_SECONDS = 300


def reload_logins(compose: Compose, renewed_tenants: Collection[str]) -> None:
    """Have the servers that run read their users again. The others read them when they start.

    Raises:
        Failure: a server does not take them.
    """
    if store := compose.find_running(STORE_SERVICE):
        # Not with the engine's `kill`, after which it would no longer restart the container.
        compose.engine.output("exec", store.id, "sh", "-c", "kill -HUP 1")
    if broker := compose.find_running(BROKER_SERVICE):
        _rabbitmqctl(compose, broker, "import_definitions", _DEFINITIONS)
        # A connection outlives a change of its user's password.
        for user in sorted({*map(tenant_role, renewed_tenants)}):
            _rabbitmqctl(compose, broker, "close_all_user_connections", user, "renewed")


def delete_broker_users(compose: Compose, removed_tenants: Collection[str]) -> None:
    """Delete the users and queues that removed tenants still have on the running broker.

    RabbitMQ keeps a user that its definitions leave out.

    Raises:
        Failure: RabbitMQ does not delete them.
    """
    broker = compose.find_running(BROKER_SERVICE) if removed_tenants else None
    if broker is None:
        return
    users = json.loads(_rabbitmqctl(compose, broker, "list_users", "--formatter=json"))
    for user in sorted({*map(tenant_role, removed_tenants)} & {row["user"] for row in users}):
        _rabbitmqctl(compose, broker, "delete_user", user)  # this also closes its connections
    prefixes = tuple(map(tenant_queue_prefix, removed_tenants))
    columns = ("name", "exclusive")
    queues = json.loads(_rabbitmqctl(compose, broker, "list_queues", *columns, "--formatter=json"))
    for queue in queues:
        # An exclusive queue goes with its connection.
        if queue["name"].startswith(prefixes) and queue["exclusive"] is not True:
            _rabbitmqctl(compose, broker, "delete_queue", queue["name"])


def _rabbitmqctl(compose: Compose, broker: Container, *arguments: str) -> str:
    """Run a command of rabbitmqctl, and return what it prints. A broker that starts is awaited."""
    command = ("exec", broker.id, "rabbitmqctl")
    try:
        return compose.engine.output(*command, *arguments)
    except Failure:
        deadline = time.monotonic() + _START_SECONDS
        while not compose.engine.succeeds(*command, "await_startup"):
            if time.monotonic() > deadline:
                raise Failure(
                    f"RabbitMQ does not answer; for the reason, run "
                    f"{compose.hint(f'logs {BROKER_SERVICE}')}"
                ) from None
            time.sleep(2)
    return compose.engine.output(*command, *arguments)
