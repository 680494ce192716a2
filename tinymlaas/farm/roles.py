"""Defines the farm's roles and their rights on the broker and in the bucket.

The scheduler is one role, the workers of each pool are one, and each tenant is one.
`docs/farm/run-a-farm.md` lists them.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from tinymlaas.broker import rights as on_broker
from tinymlaas.broker.topology import Names
from tinymlaas.contract.job.pool_messages import PREPARE_POOL
from tinymlaas.storage import rights as in_bucket

SCHEDULER = "scheduler"
STORE_GC = "store-gc"


@dataclass(frozen=True)
class Role:
    """One user's permissions on the RabbitMQ broker and in the S3 bucket."""

    broker: on_broker.BrokerRights
    bucket: in_bucket.Rights


def worker_role(pool: str) -> str:
    """Return the name of the role of a pool's workers."""
    return f"worker-{pool}"


def tenant_role(tenant: str) -> str:
    """Return the name of a tenant's role."""
    return f"tenant-{tenant}"


def bucket_rights(pool: str) -> in_bucket.Rights:
    """Return the rights of a pool's workers in the bucket."""
    return in_bucket.for_prepare_pool() if pool == PREPARE_POOL else in_bucket.worker_rights(pool)


def build_roles(
    pools: Iterable[str], tenants: Iterable[str], names: Names, board_pools: Iterable[str] = ()
) -> dict[str, Role]:
    """Return all roles but the operator's, by name."""
    roles = {SCHEDULER: Role(on_broker.scheduler_rights(names), in_bucket.scheduler_rights())}
    for pool in pools:
        roles[worker_role(pool)] = Role(on_broker.worker_rights(pool, names), bucket_rights(pool))
    for pool in board_pools:
        roles[worker_role(pool)] = Role(
            on_broker.worker_rights(pool, names), in_bucket.for_board_pool(pool)
        )
    for tenant in tenants:
        bucket = in_bucket.tenant_rights(tenant)
        roles[tenant_role(tenant)] = Role(on_broker.tenant_rights(tenant, names), bucket)
    return roles


def roles_report(roles: Mapping[str, Role], bucket: str) -> dict[str, Any]:
    """Return what `tinymlaas farm roles` prints, without any passwords: RabbitMQ's definitions, and
    for each role an AWS policy and a SeaweedFS identity. A policy for ``store gc`` is among them.
    """
    in_buckets = {name: role.bucket for name, role in roles.items()}
    return {
        "rabbitmq": on_broker.permissions({name: role.broker for name, role in roles.items()}),
        "aws": {
            name: in_bucket.aws_policy(rights, bucket)
            for name, rights in {**in_buckets, STORE_GC: in_bucket.operator_rights()}.items()
        },
        "seaweedfs": {
            "identities": [
                {"name": name, "actions": in_bucket.seaweedfs_actions(rights, bucket)}
                for name, rights in in_buckets.items()
            ]
        },
    }
