"""Replaces the credentials of the tenant `sales`, removes it and erases it, as the manual says."""

from __future__ import annotations

import contextlib
import json
import re
import subprocess
from collections.abc import Iterator, Mapping

import pika

from tests.integration.deploy.node.farm import Farm, get
from tests.integration.deploy.node.node import TOOLS
from tests.integration.farm.rights.attempts import can_log_in, is_closed_by_broker, s3_client
from tests.integration.farm.rights.attempts import is_allowed_in_bucket as allowed

_QUEUE = "tenant.sales.results of 'all' jobs"
_CONTROL = "kubectl -n tinymlaas exec rabbitmq-0 -- rabbitmqctl"


def _amqp_url(farm: Farm, secret: Mapping[str, str]) -> str:
    return re.sub(r"@[^:]+", f"@{farm.pod_address('rabbitmq-0')}", secret["amqp-url"])


def _accepted_by(farm: Farm, secret: Mapping[str, str]) -> set[str]:
    """Return the servers that accept a tenant's credentials."""
    endpoint = f"http://{farm.pod_address('seaweedfs-0')}:8333"
    s3 = s3_client(endpoint, secret["s3-access-key-id"], secret["s3-secret-access-key"])
    status, text = get(farm.address, "/v1/jobs/job_0/module", secret["api-token"])
    assert status in (200, 401), text
    upload = {"Bucket": "tinymlaas", "Key": "tenants/sales/blobs/probe", "Body": b"x"}
    found = {
        "API": status == 200,
        "RabbitMQ": can_log_in(_amqp_url(farm, secret)),
        "S3": allowed(lambda: s3.put_object(**upload)),
    }
    return {name for name, accepted in found.items() if accepted}


@contextlib.contextmanager
def _access_ends(farm: Farm) -> Iterator[None]:
    """Check that the tenant's present credentials work before the context, and nowhere after it."""
    secret = farm.secret("sales")
    assert _accepted_by(farm, secret) == {"API", "RabbitMQ", "S3"}
    # Without heartbeats, which nobody would answer meanwhile: only the manual's steps can close it.
    connection = pika.BlockingConnection(
        pika.URLParameters(f"{_amqp_url(farm, secret)}?heartbeat=0")
    )
    connection.channel().queue_declare(_QUEUE, durable=True)
    yield
    farm.await_rollouts()
    assert is_closed_by_broker(connection)
    assert _accepted_by(farm, secret) == set()


def replace_credentials(farm: Farm) -> None:
    with _access_ends(farm):
        farm.follow("Replace credentials on Kubernetes")
    assert _QUEUE in farm.shell(f"{_CONTROL} list_queues name")
    farm.say("the API, RabbitMQ and S3 refuse the former credentials of sales")


def remove(farm: Farm) -> None:
    with _access_ends(farm):
        farm.follow("Remove a tenant on Kubernetes")
    assert _QUEUE not in farm.shell(f"{_CONTROL} list_queues name")
    farm.say("the API, RabbitMQ and S3 refuse the removed tenant sales")


def erase(farm: Farm) -> None:
    def stored() -> list[str]:
        command = ". farm-secrets/operator.env; tinymlaas store erase --tenant sales --json"
        return json.loads(farm.shell(command))["keys"]

    forward = [TOOLS / "bin" / "kubectl", "--kubeconfig", farm.node.folder / "kubeconfig"]
    forward += ["-n", "tinymlaas", "port-forward", "service/seaweedfs", "8333"]
    with subprocess.Popen(forward, stdout=subprocess.PIPE) as forwarding:
        try:
            assert forwarding.stdout.readline().startswith(b"Forwarding")
            assert "jobs/sales/job_0/result.json" in stored()
            print(farm.follow("Erase data on Kubernetes"))
            assert stored() == []
        finally:
            forwarding.kill()
