"""Defines the alerts. Each has a runbook in docs/observability.md and a panel."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from deploy.grafana.book import BOOK
from deploy.prometheus import slo, stall
from deploy.prometheus.rule import Group
from deploy.prometheus.slo import Slo

CRITICAL = "critical"
WARNING = "warning"


@dataclass(frozen=True)
class Links:
    """Addresses of documentation and Grafana; the generated files in git have examples."""

    docs: str = "https://docs.example.com/tinymlaas"
    grafana: str = "https://grafana.example.com"


@dataclass(frozen=True)
class Alert:
    """An alert that fires once `expr` has been true for the duration `wait`.

    `panel` is the key of the dashboard panel that the alert links to. `choice` sets a variable of
    that dashboard, as ``name=value``. The only templates allowed in `summary`, `description` and
    `choice` are labels, such as ``{{ $labels.pool }}``.
    """

    name: str
    expr: str
    wait: str
    severity: str
    summary: str
    description: str
    panel: str
    choice: str = ""

    @property
    def anchor(self) -> str:
        """The anchor of the alert's runbook on the documentation site."""
        return self.name.lower()

    def annotations(self, links: Links) -> dict[str, str]:
        """Return the alert's Prometheus annotations."""
        uid, number = BOOK.panel(self.panel)
        chosen = f"&var-{self.choice}" if self.choice else ""
        return {
            "summary": self.summary,
            "description": self.description,
            "runbook_url": f"{links.docs}/observability.html#{self.anchor}",
            "dashboard_url": f"{links.grafana}/d/{uid}?viewPanel={number}{chosen}",
        }

    def data(self, links: Links) -> dict[str, Any]:
        """Return the rule in the format of a rule file."""
        return {
            "alert": self.name,
            "expr": self.expr,
            "for": self.wait,
            "labels": {"severity": self.severity},
            "annotations": self.annotations(links),
        }


_POOL = "pool={{ $labels.pool }}"
# An alarm of RabbitMQ stops heartbeats and tasks too, and more workers would not help.
_NO_ALARM = "\nunless on () max(tinymlaas_broker_blocked) == 1"
_STORE_AWAY = "max(tinymlaas_store_away unless tinymlaas_store_cut_off == 1) == 1"
_CLASS = "tenant_class={{ $labels.tenant_class }}"


def _burn(each: Slo, windows: tuple[tuple[float, str, str], ...]) -> str:
    def pair(factor: float, long: str, short: str) -> str:
        most = round(factor * each.budget, 6)
        ratio = "slo:tinymlaas_errors:ratio_rate"
        which = f'{{slo="{each.name}"}}'
        return (
            f"({ratio}{long}{which} > {most} and {ratio}{short}{which} > {most}\n"
            f"  and on () {each.events(long)} >= {slo.MIN_EVENTS})"
        )

    return "\nor\n".join(pair(*window) for window in windows)


def _burns(each: Slo, name: str) -> list[Alert]:
    promised = f"{each.title}: {each.objective:.0%} within {slo.PERIOD}"
    return [
        Alert(
            f"Tinymlaas{name}BudgetBurnsFast",
            _burn(each, slo.FAST),
            "2m",
            CRITICAL,
            f"The error budget of '{each.name}' is burning fast",
            f"{promised}. At this rate, a month's budget lasts only days.",
            "slo.burn",
        ),
        Alert(
            f"Tinymlaas{name}BudgetBurnsSlowly",
            _burn(each, slo.SLOW),
            "15m",
            WARNING,
            f"The error budget of '{each.name}' is running out",
            f"{promised}. At this rate, it is used up before the month ends.",
            "slo.burn",
        ),
    ]


SCHEDULING = (
    Alert(
        "TinymlaasNoActiveScheduler",
        "(sum(tinymlaas_scheduler_active) or vector(0)) < 1",
        "2m",
        CRITICAL,
        "No scheduler is active",
        "Requests wait in RabbitMQ and no job starts, or Prometheus cannot reach the farm.",
        "slo.active",
    ),
    Alert(
        "TinymlaasTwoActiveSchedulers",
        "sum(tinymlaas_scheduler_active) > 1",
        "2m",
        CRITICAL,
        "More than one scheduler is active",
        "They interfere with each other's jobs. The lock in RabbitMQ should prevent this.",
        "slo.active",
    ),
    Alert(
        "TinymlaasNeedsOperator",
        "max by (part, cause) (tinymlaas_fault) == 1",
        "2m",
        CRITICAL,
        "The farm has a fault that waiting does not cure: {{ $labels.cause }}",
        "It is in {{ $labels.part }}. Jobs that meet it wait, and go on once it is mended.",
        "slo.faults",
    ),
    Alert(
        "TinymlaasLoopStuck",
        "tinymlaas_loop_age_seconds > 30",
        "0m",  # it is a duration, and Kubernetes restarts such a process soon
        CRITICAL,
        "A process of the farm is stuck",
        "The main loop of {{ $labels.instance }} does not run; its /healthz returns 503.",
        "slo.loop",
    ),
    Alert(
        "TinymlaasSchedulerNearItsLimit",
        "max by (instance, part) (rate(tinymlaas_scheduler_busy_seconds_total[5m])) > 0.7",
        "15m",
        WARNING,
        "A scheduler is near its limit: {{ $labels.part }}",
        "{{ $labels.instance }} is busy over 70% of the time. Soon more workers will not help.",
        "slo.load",
    ),
)
QUEUES = (
    Alert(
        "TinymlaasFarmStalled",
        stall.STALLED,
        "2m",
        CRITICAL,
        "The farm is stalled: {{ $labels.waiting }} wait, and none ends",
        "RabbitMQ holds work that nobody does. One of its nodes may be cut off from the others.",
        "farm.requests",
    ),
    Alert(
        "TinymlaasBrokerNotScraped",
        "absent(farm:rabbitmq_requests:max)",
        "15m",
        WARNING,
        "Prometheus has no metrics of RabbitMQ's queues",
        "Without them, the alert on a stalled farm cannot fire.",
        "farm.requests",
    ),
    Alert(
        "TinymlaasPoolWithoutWorkers",
        "sum by (pool) (pool_state:tinymlaas_pool_tasks:active) > 0\nand\n"
        "sum by (pool) (pool_state:tinymlaas_pool_workers:active) == 0"
        # Jobs do not wait long for a board, so that is only a warning: TinymlaasBoardsAway.
        "\nunless on (pool) tinymlaas_board_pool"
        f"\nunless on () {_STORE_AWAY}" + _NO_ALARM,
        "10m",
        CRITICAL,
        "Pool {{ $labels.pool }} has tasks but no worker",
        "Tasks of pool {{ $labels.pool }} wait, and no worker sends heartbeats.",
        "pool.workers",
        _POOL,
    ),
    Alert(
        "TinymlaasQueueGrows",
        'pool_state:tinymlaas_pool_tasks:active{state="waiting"} > 100\nand\n'
        'deriv(pool_state:tinymlaas_pool_tasks:active{state="waiting"}[30m]) > 0',
        "30m",
        WARNING,
        "The queue of pool {{ $labels.pool }} grows",
        "For half an hour, it has received more tasks than its workers finish.",
        "pool.tasks",
        _POOL,
    ),
    Alert(
        "TinymlaasOldestJobWaits",
        "max by (tenant_class) "
        '(state_class:tinymlaas_oldest_job_seconds:active{state=~"queued|planning"}) > 1800',
        "5m",
        WARNING,
        "A job of class {{ $labels.tenant_class }} has waited for half an hour",
        "It is still queued, or cannot be planned before a pool has its first worker.",
        "tenants.oldest",
        _CLASS,
    ),
    Alert(
        "TinymlaasOldestTaskWaits",
        "pool:tinymlaas_oldest_task_seconds:active > 1800\nand on (pool)\n"
        "sum by (pool) (pool_state:tinymlaas_pool_workers:active) > 0" + _NO_ALARM,
        "5m",
        WARNING,
        "A task of pool {{ $labels.pool }} has waited for half an hour",
        "Pool {{ $labels.pool }} has workers, but none has started it.",
        "pool.oldest",
        _POOL,
    ),
)
WORK = (
    Alert(
        "TinymlaasQuarantine",
        "sum by (pool) (increase(tinymlaas_quarantines_total[1h])) > 0",
        "0m",
        WARNING,
        "A task has killed workers of pool {{ $labels.pool }}",
        "Its jobs are quarantined. Replay them when the cause is fixed.",
        "pool.quarantines",
        _POOL,
    ),
    Alert(
        "TinymlaasCompilerFails",
        "compiler:tinymlaas_compile_errors:ratio1h > 0.1\nand on (compiler)\n"
        "sum by (compiler) (increase(tinymlaas_compile_seconds_count[1h])) >= 10",
        "10m",
        WARNING,
        "Compiler {{ $labels.compiler }} fails often",
        "More than a tenth of the candidates of {{ $labels.compiler }} failed within an hour.",
        "pool.errors",
        "pool={{ $labels.compiler }}",
    ),
    Alert(
        "TinymlaasOwnCompilerDefect",
        "sum(increase(tinymlaas_own_compiler_defects_total[1h])) > 0",
        "0m",
        WARNING,
        "A candidate of our own compiler or adapters did not build, or gave wrong numbers",
        "That is a bug in tinymlaas. Its job may have ended with a slower module.",
        "farm.errors",
    ),
    Alert(
        "TinymlaasCacheCollapse",
        "farm:tinymlaas_cache_hits:ratio1h < 0.5 * farm:tinymlaas_cache_hits:ratio1d\n"
        "and farm:tinymlaas_cache_hits:ratio1d > 0.2\n"
        "and on () (sum(increase(tinymlaas_cache_hits_total[1h]))"
        " + sum(increase(tinymlaas_compile_seconds_count[1h]))) >= 50",
        "15m",
        WARNING,
        "Far fewer candidates are found in the store than before",
        "The share of the last hour is less than half of that of the last day.",
        "life.cache",
    ),
    Alert(
        "TinymlaasBoardsAway",
        'sum by (pool) (increase(tinymlaas_board_jobs_total{outcome=~"no-board|failed"}[1h])) > 0',
        "0m",
        WARNING,
        "Jobs have gone without a board of pool {{ $labels.pool }}",
        "They asked to be measured, found no working board, and ended with modelled times.",
        "pool.board_jobs",
        _POOL,
    ),
    Alert(
        "TinymlaasWorkerPaused",
        "max by (pool, instance, cause) (tinymlaas_worker_paused) == 1",
        "2m",
        WARNING,
        "A worker of pool {{ $labels.pool }} takes no tasks: {{ $labels.cause }}",
        "The machine of {{ $labels.instance }} has a fault. Other workers get its tasks.",
        "pool.workers",
        _POOL,
    ),
    Alert(
        "TinymlaasTasksRetried",
        "sum by (pool) (increase(tinymlaas_retries_total[30m])) > 20",
        "5m",
        WARNING,
        "Tasks of pool {{ $labels.pool }} are retried often",
        "Workers of pool {{ $labels.pool }} cannot reach the store, the signer or RabbitMQ.",
        "pool.retries",
        _POOL,
    ),
    Alert(
        "TinymlaasSandboxStops",
        "sum by (pool, step, reason) (increase(tinymlaas_sandbox_stops_total"
        '{reason=~"memory|time|cpu|processes|threads|answer|sandbox"}[1h])) > 5',
        "0m",
        WARNING,
        "Step {{ $labels.step }} of pool {{ $labels.pool }} is stopped: {{ $labels.reason }}",
        "More than five sandbox jobs were stopped for this reason within an hour.",
        "pool.stops",
        _POOL,
    ),
    Alert(
        "TinymlaasSigningFails",
        'sum by (pool) (increase(tinymlaas_signatures_total{outcome="failed"}[15m])) > 0',
        "0m",
        CRITICAL,
        "Modules of pool {{ $labels.pool }} cannot be signed",
        "Unsigned modules are not delivered. Each task is retried five times.",
        "slo.signatures",
    ),
)
SERVICES = (
    Alert(
        "TinymlaasUnroutable",
        "sum by (to) (increase(tinymlaas_broker_publishes_total"
        '{outcome="returned", to=~"task|outcome|dead_letter"}[15m])) > 0',
        "0m",
        CRITICAL,
        "RabbitMQ has no queue for messages of kind {{ $labels.to }}",
        "A queue or a binding is missing. No message is lost: they are sent again.",
        "slo.publishes",
    ),
    Alert(
        "TinymlaasPublishesRefused",
        'sum by (to) (increase(tinymlaas_broker_publishes_total{outcome="refused"}[15m])) > 0',
        "5m",
        WARNING,
        "RabbitMQ refuses messages of kind {{ $labels.to }}",
        "A queue is full, or RabbitMQ has been unavailable for a long time.",
        "slo.publishes",
    ),
    Alert(
        "TinymlaasDeadLetters",
        'sum(increase(tinymlaas_broker_publishes_total{to="dead_letter"}[1h])) > 0',
        "0m",
        WARNING,
        "There are new dead letters",
        "These messages were malformed, or could not be answered. Each contains the reason.",
        "slo.publishes",
    ),
    Alert(
        "TinymlaasBrokerAway",
        'tinymlaas_broker_connected{link=~"publisher|kills"} == 0',
        "5m",
        CRITICAL,
        "{{ $labels.instance }} has no connection to RabbitMQ",
        "It cannot work, and keeps trying. After its start it may be waiting for the store.",
        "slo.broker",
    ),
    Alert(
        "TinymlaasBrokerAlarm",
        "max(tinymlaas_broker_blocked) == 1",
        "1m",
        CRITICAL,
        "RabbitMQ is short of memory or disk, and takes no messages",
        "Requests are refused, and jobs wait until the alarm ends.",
        "slo.outages",
    ),
    Alert(
        "TinymlaasStoreAway",
        _STORE_AWAY,
        "5m",
        CRITICAL,
        "The farm waits for the object store",
        "It, or the service that gives its credentials, does not answer; jobs wait for it.",
        "slo.outages",
    ),
    Alert(
        "TinymlaasCutOffFromStore",
        "max by (instance) (tinymlaas_store_cut_off) == 1",
        "2m",
        WARNING,
        "{{ $labels.instance }} cannot reach the object store",
        "Its peers can, and do its work. Check the network of its machine.",
        "slo.outages",
    ),
    Alert(
        "TinymlaasBrokerFlaps",
        # A standby scheduler reconnects its link "control" often, to ask for the lock.
        'increase(tinymlaas_broker_connections_total{link!="control"}[15m]) > 5',
        "0m",
        WARNING,
        "{{ $labels.instance }} often loses its connection {{ $labels.link }}",
        "More than five new connections within a quarter of an hour.",
        "slo.broker",
    ),
    Alert(
        "TinymlaasStoreFails",
        "operation:tinymlaas_store_errors:ratio10m > 0.05\nand on (operation)\n"
        "sum by (operation) (increase(tinymlaas_store_errors_total[10m])) > 2",
        "5m",
        CRITICAL,
        "{{ $labels.operation }} requests to the object store fail",
        "More than 5 % of these requests failed within ten minutes.",
        "slo.store_errors",
    ),
    Alert(
        "TinymlaasStoreAlmostFull",
        "instance:seaweedfs_room:ratio < 0.1",
        "2m",
        WARNING,
        "The disk of the farm's SeaweedFS is almost full",
        "Less than a tenth of it is left for new objects. When nothing is left, jobs wait.",
        "slo.store_room",
    ),
    Alert(
        "TinymlaasStoreSlow",
        "operation:tinymlaas_store_seconds:p95_5m > 2.5",
        "15m",
        WARNING,
        "{{ $labels.operation }} requests to the object store are slow",
        "5 % of these requests take longer than 2.5 s.",
        "slo.store_seconds",
    ),
)
_ONLINE = 'tinymlaas_devices{state="online"}'
FLEETS = (
    Alert(
        "TinymlaasRolloutFailed",
        "increase(tinymlaas_rollouts_failed_total[15m]) > 0",
        "0m",
        WARNING,
        "A rollout on {{ $labels.instance }} was rolled back",
        "More devices failed than the rollout allows; the others return to their previous module.",
        "fleet.updates",
    ),
    Alert(
        "TinymlaasRolloutHalted",
        'tinymlaas_rollouts_held{reason="halted"} > 0',
        "1m",
        WARNING,
        "A rollout on {{ $labels.instance }} is halted",
        "Its module has failed on devices, and it waits for a command.",
        "fleet.held",
    ),
    Alert(
        "TinymlaasDevicesAway",
        f"{_ONLINE} < 0.8 * max_over_time({_ONLINE}[2h])\nand max_over_time({_ONLINE}[2h]) >= 10",
        "15m",
        WARNING,
        "Many devices of {{ $labels.instance }} are offline",
        "More than a fifth of the devices that were online in the last two hours are now offline.",
        "fleet.devices",
    ),
)
ALERTS = (
    *SCHEDULING,
    *QUEUES,
    *WORK,
    *SERVICES,
    *FLEETS,
    *_burns(slo.JOBS, "Jobs"),
    *_burns(slo.WAIT, "Wait"),
)


def groups(links: Links = Links()) -> list[Group]:
    """Return the groups of alerts, with their links."""
    return [Group("tinymlaas-alerts", [each.data(links) for each in ALERTS])]
