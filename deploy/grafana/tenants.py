"""Dashboard of the classes of tenants."""

from __future__ import annotations

from deploy.grafana.panel import Dashboard, Panel, Query, Row, Show, Variable, quantiles, rate

_OF = '{tenant_class=~"$tenant_class"}'
_WAITING = Row(
    "Waiting",
    (
        Panel(
            "tenants.jobs",
            "Unfinished jobs",
            "By class and state.",
            (Query(f"state_class:tinymlaas_jobs:active{_OF}", "{{tenant_class}} {{state}}"),),
            show=Show.STACK,
        ),
        Panel(
            "tenants.oldest",
            "Oldest waiting job",
            "Waiting time of the oldest job that is queued or being planned.",
            (
                Query(
                    "max by (tenant_class) (state_class:tinymlaas_oldest_job_seconds:active"
                    '{state=~"queued|planning", tenant_class=~"$tenant_class"})',
                    "{{tenant_class}}",
                ),
            ),
            unit="s",
            warn=300,
            bad=1800,
        ),
        Panel(
            "tenants.wait",
            "Time spent waiting",
            "For a turn and for any worker, of jobs that have ended.",
            quantiles("tinymlaas_job_total_wait_seconds", _OF, "tenant_class"),
            unit="s",
            warn=60,
        ),
    ),
)
_SERVED = Row(
    "Served",
    (
        Panel(
            "tenants.accepted",
            "Incoming jobs",
            "By class.",
            (rate("tinymlaas_jobs_accepted_total", _OF, "tenant_class"),),
            unit="ops",
            show=Show.STACK,
        ),
        Panel(
            "tenants.ended",
            "Finished jobs",
            "By class and state.",
            (rate("tinymlaas_jobs_ended_total", _OF, "tenant_class, state"),),
            unit="ops",
            show=Show.STACK,
        ),
        Panel(
            "tenants.seconds",
            "From request to result",
            "For successful jobs.",
            quantiles(
                "tinymlaas_job_seconds",
                '{state="done", tenant_class=~"$tenant_class"}',
                "tenant_class",
            ),
            unit="s",
        ),
        Panel(
            "tenants.bad",
            "Failed jobs",
            "Failed and quarantined jobs, as a share of all that were not cancelled.",
            (
                Query(
                    "sum by (tenant_class) (rate(tinymlaas_jobs_ended_total"
                    '{state=~"failed|quarantined", tenant_class=~"$tenant_class"}'
                    "[$__rate_interval])) / sum by (tenant_class) (rate("
                    'tinymlaas_jobs_ended_total{state!="cancelled", '
                    'tenant_class=~"$tenant_class"}[$__rate_interval]))',
                    "{{tenant_class}}",
                ),
            ),
            unit="percentunit",
            warn=0.01,
            bad=0.1,
        ),
    ),
)
BOARD = Dashboard(
    "tinymlaas-tenants",
    "tinymlaas: tenants",
    "Figures by class of tenants; single tenants are not shown.",
    (_WAITING, _SERVED),
    (Variable("tenant_class", "Class", "tinymlaas_jobs", "tenant_class", several=True),),
)
