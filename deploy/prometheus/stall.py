"""Defines when a farm is stalled: work waits at RabbitMQ, and none of it ends.

A request stays in its queue until its job ends, and a task until a worker has done it. So RabbitMQ
knows what waits, and its acknowledgements are the ends. The farm's own metrics only excuse a wait.
"""

from __future__ import annotations

from deploy.prometheus.rule import Recording

_REQUESTS = '{job="tinymlaas-queues", queue=~".*compile[.]requests"}'
_TASKS = '{job="tinymlaas-queues", queue=~".*pool[.][^.]+"}'
_UNREACHABLE = 'rabbitmq_unreachable_cluster_peers_count{job="tinymlaas-rabbitmq"}'


def _gauge(name: str, queues: str) -> str:
    """Return a gauge of `queues`, but not from a cut-off node, which repeats its last values."""
    cut_off = f"{_UNREACHABLE} > scalar(min({_UNREACHABLE}))"
    return f"rabbitmq_detailed_queue_{name}{queues}\nunless on (instance) {cut_off}"


def _acks(queues: str) -> str:
    # By channel, since older servers have no such counter for a queue.
    return f"rate(rabbitmq_detailed_channel_messages_acked_total{queues}[90s])"


def _by_pool(operator: str, expr: str) -> str:
    return f'{operator} by (pool) (label_replace({expr},\n"pool", "$1", "queue", ".*pool[.](.+)"))'


RECORDINGS = (
    Recording("farm:rabbitmq_requests:max", f"max({_gauge('messages', _REQUESTS)})"),
    # Not only "ready" ones: RabbitMQ also delivers requests into a frozen connection.
    Recording(
        "farm:rabbitmq_requests:unread",
        "clamp_min(farm:rabbitmq_requests:max - on ()\n"
        "(max(tinymlaas_requests_held and on (job, instance) tinymlaas_scheduler_active == 1)"
        " or vector(0)), 0)",
    ),
    Recording("farm:rabbitmq_request_acks:rate90s", f"sum({_acks(_REQUESTS)})"),
    Recording("pool:rabbitmq_tasks:max", _by_pool("max", _gauge("messages", _TASKS))),
    Recording("pool:rabbitmq_consumers:max", _by_pool("max", _gauge("consumers", _TASKS))),
    Recording("pool:rabbitmq_task_acks:rate90s", _by_pool("sum", _acks(_TASKS))),
)

_JOBS_END = "farm:rabbitmq_request_acks:rate90s > 0"
_POOL_HAS_TASKS = "(pool:rabbitmq_tasks:max > 0 or pool_state:tinymlaas_pool_tasks:active > 0)"
_POOL_HAS_WORKERS = (
    "(pool:rabbitmq_consumers:max > 0 or pool_state:tinymlaas_pool_workers:active > 0)"
)
_POOL_WORKS = (
    "(pool:rabbitmq_task_acks:rate90s > 0 or tinymlaas_worker_busy == 1"
    ' or pool_state:tinymlaas_pool_workers:active{state="busy"} > 0)'
)
# If it does not wake, TinymlaasPoolWithoutWorkers fires.
_POOL_WAKES = f"(pool_state:tinymlaas_pool_tasks:active > 0 unless on (pool) {_POOL_HAS_WORKERS})"

# By the alert's label `waiting`. A long task elsewhere hides neither of the first two.
_CONDITIONS = {
    "requests": f"farm:rabbitmq_requests:unread > 0\n  unless on () {_JOBS_END}",
    "tasks": (
        f"max by (pool) {_POOL_HAS_TASKS}\n"
        "  and on () farm:rabbitmq_requests:max > 0\n"
        f"  and on (pool) {_POOL_HAS_WORKERS}\n"
        f"  unless on (pool) {_POOL_WORKS}"
    ),
    "jobs": (
        "farm:rabbitmq_requests:max > 0\n"
        f"  unless on () {_JOBS_END}\n"
        f"  unless on () {_POOL_WORKS}\n"
        f"  unless on () {_POOL_WAKES}"
    ),
}
STALLED = "\nor\n".join(
    f'label_replace({condition},\n  "waiting", "{waiting}", "", "")'
    for waiting, condition in _CONDITIONS.items()
)
