"""Dashboard of objectives, error budgets, alerts, RabbitMQ and the object store."""

from __future__ import annotations

from deploy.grafana.panel import Dashboard, Panel, Query, Row, Show, quantiles, rate
from deploy.prometheus import slo

_BUDGET = "on (slo) group_left () (1 - slo:tinymlaas_objective:ratio)"
_PROMISES = Row(
    "Promises: " + "; ".join(f"{each.objective:.0%}: {each.title}" for each in slo.SLOS),
    (
        Panel(
            "slo.budget",
            "Error budget left",
            f"Of {slo.PERIOD}; below zero the objective is missed.",
            (Query("slo:tinymlaas_error_budget:remaining30d", "{{slo}}"),),
            unit="percentunit",
            warn=0.5,
            bad=0.1,
            low=True,
            least=None,
        ),
        Panel(
            "slo.burn",
            "Burn rate",
            "Speed at which the budget is spent: 1 spends all of it in 30 days.",
            tuple(
                Query(
                    f"slo:tinymlaas_errors:ratio_rate{window} / {_BUDGET}", f"{{{{slo}}}} {window}"
                )
                for window in ("5m", "1h", "6h", "3d")
            ),
            warn=1,
            bad=14.4,
        ),
        Panel(
            "slo.alerts",
            "Alerts",
            "Pending and firing alerts; each has a runbook.",
            (Query('ALERTS{alertname=~"Tinymlaas.+"}'),),
            show=Show.TABLE,
        ),
    ),
)
_PROCESSES = Row(
    "Processes",
    (
        Panel(
            "slo.active",
            "Active schedulers",
            "There must be exactly one.",
            (Query("sum(tinymlaas_scheduler_active)", "active"),),
        ),
        Panel(
            "slo.loop",
            "Age of the last loop",
            "Time since each process last ran its main loop; over 30 s it is stuck.",
            (Query("tinymlaas_loop_age_seconds", "{{instance}}"),),
            unit="s",
            bad=30,
        ),
        Panel(
            "slo.signatures",
            "Signatures by pool",
            "Modules without a signature are not delivered.",
            (rate("tinymlaas_signatures_total", "", "pool, outcome"),),
            unit="ops",
        ),
        Panel(
            "slo.load",
            "Load of the schedulers",
            "Share of the time that each part is busy; at 100% more workers do not help.",
            (rate("tinymlaas_scheduler_busy_seconds_total", "", "instance, part"),),
            unit="percentunit",
            warn=0.7,
            bad=0.9,
        ),
        Panel(
            "slo.finishers",
            "Finishers",
            "Standby replicas that take work from the active scheduler; with none it does all.",
            (Query("sum(tinymlaas_scheduler_finishers)", "finishers"),),
        ),
        Panel(
            "slo.finished",
            "Copies and writes by replica",
            "While there are finishers, the active scheduler writes only repeated jobs' records.",
            (rate("tinymlaas_finisher_work_total", "", "instance"),),
            unit="ops",
        ),
    ),
)
_SERVICES = Row(
    "RabbitMQ and the object store",
    (
        Panel(
            "slo.broker",
            "Connections to RabbitMQ",
            "1 while it is open. A standby scheduler waits for the lock over"
            " 'control', and has no connection 'requests'.",
            (
                Query("tinymlaas_broker_connected", "{{instance}} {{link}}"),
                Query(
                    "increase(tinymlaas_broker_connections_total[15m])",
                    "{{instance}} {{link}}: new within 15 min",
                ),
            ),
            width=12,
        ),
        Panel(
            "slo.publishes",
            "Messages published",
            "By kind and RabbitMQ's answer. A reply or result is returned if its client is gone.",
            (rate("tinymlaas_broker_publishes_total", "", "to, outcome"),),
            unit="ops",
            width=12,
        ),
        Panel(
            "slo.store",
            "Requests to the store",
            "By operation.",
            (rate("tinymlaas_store_seconds_count", "", "operation"),),
            unit="reqps",
        ),
        Panel(
            "slo.store_errors",
            "Share of requests that fail",
            "Within ten minutes. A missing object is not a failure.",
            (Query("operation:tinymlaas_store_errors:ratio10m", "{{operation}}"),),
            unit="percentunit",
            bad=0.05,
        ),
        Panel(
            "slo.store_seconds",
            "Time of a request (95 %)",
            "By operation.",
            (Query("operation:tinymlaas_store_seconds:p95_5m", "{{operation}}"),),
            unit="s",
            bad=2.5,
        ),
        Panel(
            "slo.store_faults",
            "Failures of the store",
            "By cause: the store was unavailable, it refused, or an object had to be made again.",
            (
                rate("tinymlaas_store_errors_total", "", "error"),
                rate(
                    "tinymlaas_store_unusable_objects_total", "", "reason", "made again: {{reason}}"
                ),
            ),
            unit="ops",
            width=12,
        ),
        Panel(
            "slo.store_all",
            "Time of all requests",
            "For all operations.",
            quantiles("tinymlaas_store_seconds", ""),
            unit="s",
            width=12,
        ),
        Panel(
            "slo.store_room",
            "Room in SeaweedFS",
            "The share of its disk that new objects may still take. Empty with another store.",
            (Query("instance:seaweedfs_room:ratio", "{{instance}}"),),
            unit="percentunit",
            bad=0.1,
            low=True,
            width=24,
        ),
        Panel(
            "slo.outages",
            "Processes that wait for a service",
            "Blocked by an alarm of RabbitMQ, or waiting for the store or its credentials.",
            (
                Query("sum(tinymlaas_broker_blocked)", "alarm of RabbitMQ"),
                Query("sum(tinymlaas_store_away)", "store away"),
                Query("sum(tinymlaas_store_cut_off)", "cut off from the store"),
            ),
            bad=0.5,
            width=24,
        ),
        Panel(
            "slo.faults",
            "Faults that need the operator",
            "Waiting does not cure these; the scheduler's /readyz and the logs say more.",
            (
                Query("max by (part, cause) (tinymlaas_fault)", "{{part}}: {{cause}}"),
                Query(
                    "max by (pool, kernels, variable) (tinymlaas_pool_missing_kernels"
                    " and on (job, instance) tinymlaas_scheduler_active == 1)"
                    " or on () 0 * max(tinymlaas_scheduler_active)",
                    "missing kernels {{pool}} {{kernels}} {{variable}}",
                ),
            ),
            bad=0.5,
            width=24,
        ),
    ),
)
_WEBHOOKS = Row(
    "Webhooks",
    (
        Panel(
            "slo.webhooks",
            "Requests to tenants' servers",
            "A failed one is retried for three days, then abandoned. The log says why it failed.",
            (rate("tinymlaas_webhook_attempts_total", "", "outcome"),),
            unit="reqps",
            width=24,
        ),
    ),
)
BOARD = Dashboard(
    "tinymlaas-reliability",
    "tinymlaas: reliability",
    "Objectives, error budgets, alerts, and the services that the farm needs.",
    (_PROMISES, _PROCESSES, _SERVICES, _WEBHOOKS),
)
