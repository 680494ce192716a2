"""Writes the commands that end a tenant's former access on a cluster, as a shell script.

New Secrets alone end nothing: the servers read their users when they start, RabbitMQ keeps a user
that its definitions leave out, and a connection outlives a change of its password.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from tinymlaas.contract.job.delivery import TENANT_QUEUES, tenant_queue_prefix
from tinymlaas.farm.roles import tenant_role


@dataclass(frozen=True)
class Cluster:
    """Where a farm runs. `secrets` and `users` are the files with its Secrets, and with the users
    of RabbitMQ's operator.
    """

    secrets: Path
    users: Path
    namespace: str
    prefix: str
    external_broker: bool
    external_store: bool


def steps(cluster: Cluster, removed: Sequence[str], renewed: Sequence[str]) -> Iterator[str]:
    """Yield the lines of the script for the tenants that were `removed` or `renewed`."""
    kubectl = f"kubectl -n {cluster.namespace}"
    yield "# Only the files have changed. The former credentials work until you have run:"
    yield f"kubectl apply --server-side -f {shlex.quote(str(cluster.secrets))}"
    for tenant in removed:
        yield f"{kubectl} delete secret {tenant_role(tenant)} --ignore-not-found"
        yield f"{kubectl} delete deployment,service devices-{tenant} --ignore-not-found"
    for tenant in renewed:
        yield f"{kubectl} delete pods -l tinymlaas.dev/tenant={tenant}"
    servers = ["deployment/scheduler"]
    if renewed and not cluster.external_broker:
        servers.append("statefulset/rabbitmq")
    if not cluster.external_store:
        servers.append("statefulset/seaweedfs")
    if cluster.external_broker:
        yield from _on_external_broker(cluster, removed, renewed)
    else:
        for tenant in removed:
            yield f"{kubectl} exec rabbitmq-0 -- rabbitmqctl delete_user {tenant_role(tenant)}"
        for command in _queue_deletions(cluster, removed):
            yield f"{kubectl} exec rabbitmq-0 -- sh -c {shlex.quote(command)}"
    yield f"{kubectl} rollout restart {' '.join(servers)}"
    yield f"{kubectl} rollout status {' '.join(servers)}"
    if not cluster.external_broker:
        yield from _with_operators(cluster, removed, renewed)
    if cluster.external_store:
        roles = ", ".join(map(tenant_role, (*removed, *renewed)))
        yield f"# At your S3 provider, delete the former keys or IAM role of: {roles}"
    for tenant in removed:
        yield f"# With Helm, also take devices.{tenant} out of your values."
    yield "# docs/farm/tenants.md says what these commands leave, and how to erase a tenant's data."


def _queue_deletions(cluster: Cluster, removed: Sequence[str]) -> Iterator[str]:
    """Yield a command for each tenant that deletes its own queues, whose names may have blanks."""
    if cluster.prefix.startswith(TENANT_QUEUES):  # the farm's own queues are named alike
        return
    for tenant in removed:
        pattern = tenant_queue_prefix(tenant).replace(".", r"\.")
        listed = f'rabbitmqctl -s list_queues name | grep "^{pattern}"'
        yield f'{listed} | xargs -r -d "\\n" -n 1 rabbitmqctl delete_queue'


def _on_external_broker(
    cluster: Cluster, removed: Sequence[str], renewed: Sequence[str]
) -> Iterator[str]:
    yield "# On your RabbitMQ:"
    for tenant in (*removed, *renewed):
        yield f"#   rabbitmqctl delete_user {tenant_role(tenant)}"
    for command in _queue_deletions(cluster, removed):
        yield f"#   {command}"
    if renewed:
        yield "#   and then import the Secret rabbitmq-definitions again"


def _with_operators(
    cluster: Cluster, removed: Sequence[str], renewed: Sequence[str]
) -> Iterator[str]:
    """Yield the comments that say what differs with RabbitMQ's operators.

    They read a password only when they create its user (`importCredentialsSecret` in
    api/v1beta1/user_types.go), so a renewed user is created anew.
    """
    users = " ".join(map(tenant_role, (*removed, *renewed)))
    yield "# With RabbitMQ's operators, skip delete_user and statefulset/rabbitmq, write"
    yield "# rabbitmq-server-0 for rabbitmq-0, and run after the first command:"
    delete = f"kubectl -n {cluster.namespace} delete users.rabbitmq.com {users}"
    yield f"#   {delete} --cascade=foreground"
    if renewed:
        yield f"#   kubectl apply -f {shlex.quote(str(cluster.users))}"
