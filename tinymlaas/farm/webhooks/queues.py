"""Defines the queues in which webhooks wait, and the times between attempts.

    ends of jobs and rollouts -> scheduler.webhooks -> one attempt for each of the tenant's webhooks
    -> scheduler.webhooks.due -> after a failure scheduler.webhooks.<seconds>s -> back to .due

RabbitMQ expires only the first message of a queue, so each pause has a queue of its own.
"""

from __future__ import annotations

from tinymlaas.broker.topology import Argument, Binding, Names, Queue, Topology, task_arguments
from tinymlaas.contract.job.client_messages import JobState

PAUSES = (5, 5, 60, 60, 600, 600, *[3600] * 5, *[21_600] * 11)  # seconds; three days in all
_MAX_DELIVERIES = 1000  # of one message by RabbitMQ; each restart of a scheduler uses one
_MAX_QUEUED_REQUESTS = 1_000_000  # in each queue of webhooks to send or to retry


def events(names: Names) -> str:
    """Return the name of the queue of finished jobs and rollouts that may trigger webhooks."""
    return f"{names.prefix}scheduler.webhooks"


def due(names: Names) -> str:
    """Return the name of the queue of webhook requests that are ready to be sent."""
    return f"{events(names)}.due"


def round_up_retry_delay(seconds: float) -> int:
    """Round `seconds` up to one of the fixed webhook retry delays, or return the longest."""
    return next((pause for pause in PAUSES if pause >= seconds), PAUSES[-1])


def delayed(names: Names, seconds: float) -> str:
    """Return the name of the delay queue in which a webhook waits about `seconds` for its retry."""
    return f"{events(names)}.{round_up_retry_delay(seconds)}s"


def with_webhook_queues(farm: Topology, names: Names) -> Topology:
    """Return the topology `farm` with the queues of webhooks."""
    # A job ends only when all bound queues have accepted its event. So a full queue must drop its
    # oldest event, and not refuse the new one. It fills up if webhooks are switched off later.
    event_arguments: dict[str, Argument] = {
        "x-queue-type": "quorum",
        "x-delivery-limit": _MAX_DELIVERIES,
        "x-max-length-bytes": 1 << 30,
        "x-overflow": "drop-head",
    }
    length_limit: dict[str, Argument] = {"x-max-length": _MAX_QUEUED_REQUESTS}
    # A message that expires in a delay queue is dead-lettered to the queue of due webhooks.
    delay_arguments = task_arguments(due(names), _MAX_DELIVERIES) | length_limit
    queues = (
        Queue(events(names), "ends of jobs and rollouts, for webhooks", event_arguments),
        Queue(
            due(names),
            "webhooks to send",
            task_arguments(names.dead_letters, _MAX_DELIVERIES) | length_limit,
        ),
        *(
            Queue(
                delayed(names, pause),
                "webhooks to retry",
                delay_arguments | {"x-message-ttl": pause * 1000},
            )
            for pause in sorted(set(PAUSES))
        ),
    )
    bindings = (
        *(
            Binding(names.results, events(names), f"*.*.{state}")
            for state in JobState
            if state.final
        ),
        # Every event of a rollout counts as an end, also that it is halted or overdue.
        Binding(names.rollout_events, events(names), "#"),
    )
    return Topology(farm.exchanges, farm.queues + queues, farm.bindings + bindings)
