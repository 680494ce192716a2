"""Defines the queues in which webhooks wait, and the times between attempts.

    ends of jobs and rollouts -> scheduler.webhooks -> one attempt for each of the tenant's webhooks
    -> scheduler.webhooks.due -> after a failure scheduler.webhooks.<seconds>s -> back to .due

RabbitMQ expires only the first message of a queue, so each pause has a queue of its own.
"""

from __future__ import annotations

from tinymlaas.broker.topology import Argument, Binding, Names, Queue, Topology, task_arguments
from tinymlaas.contract.job.client_messages import JobState

PAUSES = (5, 5, 60, 60, 600, 600, *[3600] * 5, *[21_600] * 11)  # seconds; three days in all
_DELIVERIES = 1000  # each restart of a scheduler is one
_ATTEMPTS = 1_000_000


def events(names: Names) -> str:
    """Return the name of the queue of finished jobs and rollouts that may trigger webhooks."""
    return f"{names.prefix}scheduler.webhooks"


def due(names: Names) -> str:
    """Return the name of the queue of webhook requests that are ready to be sent."""
    return f"{events(names)}.due"


def round_up_retry_delay(seconds: float) -> int:
    """Round `seconds` up to one of the fixed webhook retry delays, or return the longest."""
    return next((each for each in PAUSES if each >= seconds), PAUSES[-1])


def delayed(names: Names, seconds: float) -> str:
    """Return the name of the delay queue in which a webhook waits about `seconds` for its retry."""
    return f"{events(names)}.{round_up_retry_delay(seconds)}s"


def with_webhook_queues(farm: Topology, names: Names) -> Topology:
    """Return the topology `farm` with the queues of webhooks."""
    # A full queue that refused ends would keep jobs from ending, as once webhooks are switched off.
    of_events: dict[str, Argument] = {
        "x-queue-type": "quorum",
        "x-delivery-limit": _DELIVERIES,
        "x-max-length-bytes": 1 << 30,
        "x-overflow": "drop-head",
    }
    many: dict[str, Argument] = {"x-max-length": _ATTEMPTS}
    waiting = task_arguments(due(names), _DELIVERIES) | many
    queues = (
        Queue(events(names), "ends of jobs and rollouts, for webhooks", of_events),
        Queue(
            due(names), "webhooks to send", task_arguments(names.dead_letters, _DELIVERIES) | many
        ),
        *(
            Queue(
                delayed(names, each), "webhooks to retry", waiting | {"x-message-ttl": each * 1000}
            )
            for each in sorted(set(PAUSES))
        ),
    )
    bindings = (
        *(Binding(names.results, events(names), f"*.*.{each}") for each in JobState if each.final),
        Binding(
            names.rollout_events, events(names), "#"
        ),  # a halted or overdue rollout has ended too
    )
    return Topology(farm.exchanges, farm.queues + queues, farm.bindings + bindings)
