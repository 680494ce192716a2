"""A RabbitMQ with users for all roles, and an S3 server with their credentials."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.integration.farm.rights.attempts import s3_client
from tests.support import running
from tinymlaas.broker.connection import connect
from tinymlaas.broker.declaration import declare, delete_topology
from tinymlaas.broker.topology import Names, topology
from tinymlaas.farm.roles import build_roles
from tinymlaas.farm.services.rabbitmq import RabbitMQ
from tinymlaas.farm.services.seaweedfs import SeaweedFS
from tinymlaas.system import guardian

POOLS = ("cc", "tvm", "prepare")
TENANTS = ("acme", "rival")


@dataclass
class Broker:
    """The tests' shared broker, with roles on queues of a prefix of its own."""

    server: RabbitMQ
    names: Names

    def connection(self, role: str) -> Any:
        return connect(self.server.url_of(role), role)


@pytest.fixture(scope="package")
def broker() -> Iterator[Broker]:
    names = Names(f"p{secrets.token_hex(4)}.")
    server = running.rabbitmq()
    wanted = topology(POOLS, names)
    server.grant_roles(
        {name: role.broker for name, role in build_roles(POOLS, TENANTS, names).items()}
    )
    found = Broker(server, names)
    with found.connection("scheduler") as connection:
        declare(connection, wanted)  # so the scheduler may
    yield found
    with connect(server.url, "test") as connection:
        delete_topology(connection, wanted)


@pytest.fixture(scope="package")
def store() -> Iterator[SeaweedFS]:
    roles = build_roles(POOLS, TENANTS, Names(), board_pools=["lab"])
    found = {name: role.bucket for name, role in roles.items()}
    with (
        guardian.scratch_folder("powers") as folder,
        SeaweedFS(Path(folder) / "s3", roles=found) as server,
    ):
        yield server


def client(store: SeaweedFS, role: str) -> Any:
    """Return boto3's client for a role; "" is the operator."""
    known = store.environment_of(role) if role else store.environment
    return s3_client(store.endpoint, known["AWS_ACCESS_KEY_ID"], known["AWS_SECRET_ACCESS_KEY"])


@pytest.fixture(scope="package")
def operators(store: SeaweedFS) -> Any:
    return client(store, "")


@pytest.fixture
def bucket(store: SeaweedFS) -> Callable[[str], Any]:
    """Return a maker of boto3 clients, by role."""
    return lambda role: client(store, role)
