"""Runs the RabbitMQ and S3 servers of a private farm."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator, Mapping, MutableMapping
from dataclasses import dataclass
from pathlib import Path

from tinymlaas.farm.roles import Role
from tinymlaas.farm.services.rabbitmq import AMQP_VARIABLE, RabbitMQ
from tinymlaas.farm.services.seaweedfs import SeaweedFS

# Variables of the user that would point to other servers than the private ones.
_FOREIGN = ("AWS_PROFILE", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3")

DIRECT = ("no_proxy", "NO_PROXY")


@dataclass
class Server:
    """One of the two servers, as a `supervision.Supervised`."""

    name: str
    inner: RabbitMQ | SeaweedFS

    @property
    def running(self) -> bool:
        """Whether its process runs."""
        return self.inner.pid is not None

    def start(self) -> None:
        """Start it on the same ports as before, and wait until it answers."""
        self.inner.start()

    def shorten_log(self) -> None:
        """See `ServerProcess.shorten_log`."""
        self.inner.shorten_log()

    def how_it_ended(self) -> str:
        """Say that it ended."""
        return "has ended"


@dataclass
class PrivateServers:
    """Both servers, and the operator's variables for them."""

    servers: tuple[Server, ...]
    variables: dict[str, str]
    store: SeaweedFS
    broker: RabbitMQ

    def variables_of(self, role: str) -> dict[str, str]:
        """Return the variables with which a role uses both servers."""
        return self.store.environment_of(role) | {AMQP_VARIABLE: self.broker.url_of(role)}

    def kill(self) -> None:
        """Kill both at once; their data is there again at the next start."""
        for server in self.servers:
            server.inner.kill()


@contextlib.contextmanager
def private_servers(state: Path, roles: Mapping[str, Role]) -> Iterator[PrivateServers]:
    """Run both servers below `state`, with a user for each of the `roles` besides the operator.

    Raises:
        Failure: one of them cannot be started.
    """
    in_bucket = {name: role.bucket for name, role in roles.items()}
    on_broker = {name: role.broker for name, role in roles.items()}
    with (
        SeaweedFS(state / "s3", roles=in_bucket) as store,
        RabbitMQ(state / "rabbitmq", on_broker) as broker,
    ):
        servers = (Server("S3", store), Server("RabbitMQ", broker))
        variables = {**broker.environment, **store.environment}
        yield PrivateServers(servers, variables, store, broker)


def isolate(environment: MutableMapping[str, str] = os.environ) -> None:
    """Remove from our environment what would lead us or our children to other servers: the user's
    own profiles, endpoints and session token, and a proxy for this machine.
    """
    for name in _FOREIGN:
        environment.pop(name, None)
    environment["AWS_SESSION_TOKEN"] = ""
    reached = next((environment[name] for name in DIRECT if environment.get(name)), "")
    for name in DIRECT:
        environment[name] = ",".join(filter(None, (reached, "127.0.0.1")))
