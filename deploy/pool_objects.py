"""Builds the objects that the components keda and external-secrets have for each pool or Secret."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from deploy import rabbitmq
from tinymlaas.broker.topology import Names
from tinymlaas.contract.job.pool_messages import PREPARE_POOL
from tinymlaas.farm.roles import worker_role


def external_secret(name: str, keys: Iterable[str]) -> dict[str, Any]:
    """Return the ExternalSecret that makes the Secret `name`, which has `keys`."""
    return {
        "apiVersion": "external-secrets.io/v1",
        "kind": "ExternalSecret",
        "metadata": {"name": name, **rabbitmq.labelled(keys)},
        "spec": {
            "refreshInterval": "1h",
            "secretStoreRef": {"kind": "SecretStore", "name": "tinymlaas"},
            "dataFrom": [{"extract": {"key": f"tinymlaas/{name}"}}],
        },
    }


def scaled_object(pool: str) -> dict[str, Any]:
    """Return KEDA's autoscaler for `pool`."""
    # A pool's queue never has more tasks than the pool has workers. It keeps a fifth of them
    # spare, and the busy ones alive while no scheduler answers.
    queue = {
        "protocol": "http",
        "mode": "QueueLength",
        "value": "0.8",
        "queueName": Names().pool_queue(pool),
        "excludeUnacknowledged": "false",
    }
    # All other tasks wait in the scheduler. A new pod takes as long as several tasks.
    backlog = {
        "url": "http://scheduler.tinymlaas.svc:9100/backlog",
        "valueLocation": f"pools.{pool}",
        "targetValue": "4",
    }
    # The autoscaler chooses blindly whom it ends; a busy worker then drains.
    down = {
        "stabilizationWindowSeconds": 300,
        "policies": [{"type": "Percent", "value": 50, "periodSeconds": 60}],
    }
    return {
        "apiVersion": "keda.sh/v1alpha1",
        "kind": "ScaledObject",
        "metadata": {"name": worker_role(pool)},
        "spec": {
            "scaleTargetRef": {"name": worker_role(pool)},
            "pollingInterval": 10,
            "cooldownPeriod": 600,
            # Jobs are planned for a compiler only once one of its workers has described it.
            **({} if pool == PREPARE_POOL else {"initialCooldownPeriod": 1800}),
            "minReplicaCount": 0,
            "maxReplicaCount": 20,
            "advanced": {"horizontalPodAutoscalerConfig": {"behavior": {"scaleDown": down}}},
            "triggers": [
                {"type": "rabbitmq", "authenticationRef": {"name": "rabbitmq"}, "metadata": queue},
                {"type": "metrics-api", "metadata": backlog},
            ],
        },
    }
