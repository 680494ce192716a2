"""Runs the RabbitMQ and S3 servers of a private farm.

A farm is *private* if ``farm up`` starts these servers itself, on the same machine.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Collection, Iterator, Mapping, MutableMapping
from dataclasses import dataclass
from pathlib import Path

from tinymlaas.farm.roles import Role
from tinymlaas.farm.services.rabbitmq import AMQP_VARIABLE, RabbitMQ
from tinymlaas.farm.services.room import check_room
from tinymlaas.farm.services.seaweedfs import SeaweedFS, has_objects, read_ballast_bytes
from tinymlaas.storage.s3_options import REGION_VARIABLE
from tinymlaas.system.secret_variables import FILE_SUFFIX, STORE_SECRETS

_STORE_FOLDER = "s3"
# Variables of the user that would point to other servers than the private ones.
_OTHER_SERVER_VARIABLES = (
    "AWS_PROFILE",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
    "AWS_SESSION_TOKEN_FILE",
)

NO_PROXY_VARIABLES = (
    "no_proxy",
    "NO_PROXY",
)  # the variables with the hosts that are reached without a proxy


@dataclass
class SupervisedServer:
    """Adapts a private farm's RabbitMQ or S3 server to the supervisor that restarts it."""

    name: str
    inner: RabbitMQ | SeaweedFS

    @property
    def running(self) -> bool:
        """Whether the server's process is running."""
        return self.inner.pid is not None

    def start(self) -> None:
        """Start the server on the same ports as before, and wait until it answers."""
        self.inner.start()

    def rotate_log(self) -> None:
        """Rotate the server's log file if it has grown too long."""
        self.inner.rotate_log()

    def describe_exit(self) -> str:
        """Return the words that report the server's exit; no details are known."""
        return "has ended"


@dataclass
class PrivateServers:
    """A private farm's RabbitMQ and S3 servers, and the operator's environment variables."""

    servers: tuple[SupervisedServer, ...]
    variables: dict[str, str]
    store: SeaweedFS
    broker: RabbitMQ

    def login_variables_for(self, role: str) -> dict[str, str]:
        """Return the environment variables with which a role logs in to RabbitMQ and S3."""
        return self.store.environment_of(role) | {AMQP_VARIABLE: self.broker.url_of(role)}

    def kill(self) -> None:
        """Kill the RabbitMQ and S3 servers at once. Their data survives until the next start."""
        for server in self.servers:
            server.inner.kill()


def check_private_room(state: Path) -> None:
    """Raise Failure unless the disk of `state` has room for the servers to start."""
    store = state / _STORE_FOLDER
    check_room(state, is_new=not has_objects(store), ballast_bytes=read_ballast_bytes(store))


@contextlib.contextmanager
def run_private_servers(
    state: Path,
    roles: Mapping[str, Role],
    salts: Mapping[str, str] | None = None,
    former: Collection[str] = (),
) -> Iterator[PrivateServers]:
    """Run both servers below `state`, with a user for each of the `roles` besides the operator.

    A role's entry in `salts` replaces its secrets. The `former` roles are locked out.

    Raises:
        Failure: one of them cannot be started.
    """
    in_bucket = {name: role.bucket for name, role in roles.items()}
    on_broker = {name: role.broker for name, role in roles.items()}
    with SeaweedFS(state / _STORE_FOLDER, roles=in_bucket, salts=salts) as store:
        check_room(state, is_new=False)  # a ballast's room may have gone to root's own blocks
        with RabbitMQ(state / "rabbitmq", on_broker, salts, former) as broker:
            servers = (SupervisedServer("S3", store), SupervisedServer("RabbitMQ", broker))
            variables = {**broker.environment, **store.environment}
            yield PrivateServers(servers, variables, store, broker)


def strip_aws(environment: MutableMapping[str, str] = os.environ) -> None:
    """Remove other stores' profiles, endpoints and logins from a private farm's environment.

    They would lead this process or its children to other servers. Any proxy is bypassed for
    127.0.0.1 too.
    """
    of_other_store = (*STORE_SECRETS, *(x + FILE_SUFFIX for x in STORE_SECRETS), REGION_VARIABLE)
    for name in (*_OTHER_SERVER_VARIABLES, *of_other_store):
        environment.pop(name, None)
    environment["AWS_SESSION_TOKEN"] = ""
    direct_hosts = next(
        (environment[name] for name in NO_PROXY_VARIABLES if environment.get(name)), ""
    )
    for name in NO_PROXY_VARIABLES:
        environment[name] = ",".join(filter(None, (direct_hosts, "127.0.0.1")))
