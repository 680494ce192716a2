"""Dashboard with an overview of the farm: present state, and rate, errors and duration."""

from __future__ import annotations

from deploy.grafana.panel import Dashboard, Panel, Query, Row, Show, quantiles, rate

_NOW = Row(
    "Now",
    (
        Panel(
            "farm.active",
            "Active schedulers",
            "There must be exactly one; the others are in standby.",
            (Query("sum(tinymlaas_scheduler_active)"),),
            show=Show.NUMBER,
            bad=0.5,
            low=True,
            width=4,
        ),
        Panel(
            "farm.unfinished",
            "Unfinished jobs",
            "Jobs that are queued, being planned or being compiled.",
            (Query("sum(state_class:tinymlaas_jobs:active)"),),
            show=Show.NUMBER,
            warn=10_000,
            bad=40_000,
            width=4,
        ),
        Panel(
            "farm.oldest",
            "Longest wait",
            "Of the oldest queued job, or of the oldest task that no worker has started.",
            (
                Query(
                    'max(state_class:tinymlaas_oldest_job_seconds:active{state="queued"}'
                    " or pool:tinymlaas_oldest_task_seconds:active)"
                ),
            ),
            unit="s",
            show=Show.NUMBER,
            warn=300,
            bad=1800,
            width=4,
        ),
        Panel(
            "farm.busy",
            "Busy workers",
            "Share of workers that run a task.",
            (Query("sum(tinymlaas_worker_busy) / count(tinymlaas_worker_busy)"),),
            unit="percentunit",
            show=Show.NUMBER,
            warn=0.9,
            width=4,
        ),
        Panel(
            "farm.cache",
            "Found in the store",
            "Share of the last hour's candidates that had been built before.",
            (Query("farm:tinymlaas_cache_hits:ratio1h"),),
            unit="percentunit",
            show=Show.NUMBER,
            width=4,
        ),
        Panel(
            "farm.budget",
            "Error budget left",
            "Over 30 days, for the objective with the least budget left.",
            (Query("min(slo:tinymlaas_error_budget:remaining30d)"),),
            unit="percentunit",
            show=Show.NUMBER,
            warn=0.5,
            bad=0.1,
            low=True,
            width=4,
            least=None,
        ),
    ),
)
_RED = Row(
    "Rate, errors and duration of each stage",
    (
        Panel(
            "farm.rate",
            "Rate",
            "Events per second in each stage: requests, starts, plans, tasks, ends.",
            (Query("stage:tinymlaas_stage:rate5m", "{{stage}}"),),
            unit="ops",
        ),
        Panel(
            "farm.errors",
            "Errors",
            "Failures per second in each stage, candidates that jobs went without, tasks sent"
            " again, and failed requests to the store. A refusal with a reason is not a failure.",
            (
                Query("stage:tinymlaas_stage_errors:rate5m", "{{stage}}"),
                rate("tinymlaas_candidates_failed_total", "", "compiler", "lost: {{compiler}}"),
                Query(
                    "sum(rate(tinymlaas_own_compiler_defects_total[$__rate_interval]))",
                    "defects of native",
                ),
                rate("tinymlaas_retries_total", "", "pool", "retried: {{pool}}"),
                rate("tinymlaas_store_errors_total", "", "error", "store: {{error}}"),
            ),
            unit="ops",
            warn=0.1,
        ),
        Panel(
            "farm.duration",
            "Duration (95 %)",
            "The 95th percentile of each stage.",
            (Query("stage:tinymlaas_stage_seconds:p95_5m", "{{stage}}"),),
            unit="s",
        ),
    ),
)
_JOBS = Row(
    "Jobs",
    (
        Panel(
            "farm.jobs",
            "Unfinished jobs by state",
            "Counted by the active scheduler.",
            (Query("sum by (state) (state_class:tinymlaas_jobs:active)", "{{state}}"),),
            show=Show.STACK,
        ),
        Panel(
            "farm.ended",
            "Finished jobs by state",
            "Failed and quarantined jobs are the farm's fault, rejected ones the sender's.",
            (rate("tinymlaas_jobs_ended_total", "", "state"),),
            unit="ops",
            show=Show.STACK,
        ),
        Panel(
            "farm.seconds",
            "From request to result",
            "For successful jobs.",
            quantiles("tinymlaas_job_seconds", '{state="done"}'),
            unit="s",
        ),
        Panel(
            "farm.hits",
            "Saved work",
            "Candidates found in the store, and jobs that joined a running task.",
            (
                rate("tinymlaas_cache_hits_total", "", "found_by", "found by the {{found_by}}"),
                Query("sum(rate(tinymlaas_merges_total[$__rate_interval]))", "merged"),
            ),
            unit="ops",
        ),
        Panel(
            "farm.refused",
            "Requests",
            "Accepted as jobs, refused as malformed, or told to try later.",
            (
                rate("tinymlaas_jobs_accepted_total", "", "tenant_class", "{{tenant_class}}"),
                Query("sum(rate(tinymlaas_requests_refused_total[$__rate_interval]))", "refused"),
                rate("tinymlaas_requests_busy_total", "", "tenant_class", "busy: {{tenant_class}}"),
            ),
            unit="ops",
        ),
        Panel(
            "farm.pages",
            "Requests to the status page",
            "By HTTP status.",
            (rate("tinymlaas_page_requests_total", "", "code"),),
            unit="reqps",
        ),
    ),
)
_POOLS = Row(
    "Pools",
    (
        Panel(
            "farm.tasks",
            "Tasks waiting",
            "Tasks that wait in the scheduler for a worker of their pool.",
            (Query('pool_state:tinymlaas_pool_tasks:active{state="waiting"}', "{{pool}}"),),
            show=Show.STACK,
        ),
        Panel(
            "farm.workers",
            "Workers alive",
            "By their heartbeats.",
            (Query("sum by (pool) (pool_state:tinymlaas_pool_workers:active)", "{{pool}}"),),
        ),
        Panel(
            "farm.ratio",
            "Time busy",
            "Share of time that workers spend on tasks.",
            (Query("pool:tinymlaas_worker_busy:ratio5m", "{{pool}}"),),
            unit="percentunit",
            warn=0.9,
        ),
    ),
)
_PROCESSES = Row(
    "Processes",
    (
        Panel(
            "farm.builds",
            "What runs",
            "Processes by version; during an update there are two versions.",
            (Query("count by (process, version, service) (tinymlaas_build_info)"),),
            show=Show.TABLE,
        ),
        Panel(
            "farm.memory",
            "Memory",
            "Memory of each process; a worker's includes its tasks and sandboxes.",
            (
                Query(
                    "tinymlaas_worker_memory_bytes or on (job, instance)"
                    " (process_resident_memory_bytes and on (job, instance) tinymlaas_build_info)",
                    "{{instance}}",
                ),
            ),
            unit="bytes",
        ),
        Panel(
            "farm.cpu",
            "Processor",
            "Processor time per second; a worker's includes its tasks and sandboxes.",
            (
                Query(
                    "rate(tinymlaas_worker_cpu_seconds_total[$__rate_interval])"
                    " or on (job, instance) (rate(process_cpu_seconds_total[$__rate_interval])"
                    " and on (job, instance) tinymlaas_build_info)",
                    "{{instance}}",
                ),
            ),
            unit="percentunit",
        ),
    ),
)
_NODES = '{job="tinymlaas-rabbitmq"}'
_BROKER = Row(
    "RabbitMQ, by its own metrics",
    (
        Panel(
            "farm.requests",
            "Requests at the broker",
            "A request stays until its job ends. Unread ones are unknown to the active scheduler.",
            (
                Query("farm:rabbitmq_requests:max", "all"),
                Query("farm:rabbitmq_requests:unread", "unread"),
            ),
        ),
        Panel(
            "farm.queued",
            "Tasks at the broker",
            "A task stays until a worker has done it.",
            (Query("pool:rabbitmq_tasks:max", "{{pool}}"),),
        ),
        Panel(
            "farm.acks",
            "Work that ends",
            "Acknowledged requests, and acknowledged tasks of each pool.",
            (
                Query("farm:rabbitmq_request_acks:rate90s", "requests"),
                Query("pool:rabbitmq_task_acks:rate90s", "{{pool}}"),
            ),
            unit="ops",
        ),
        Panel(
            "farm.nodes",
            "Nodes",
            "1 for each node that answers Prometheus.",
            (Query(f"up{_NODES}", "{{instance}}"),),
            show=Show.STACK,
        ),
        Panel(
            "farm.peers",
            "Unreachable peers",
            "How many other nodes each node cannot reach. The one with the most is cut off.",
            (Query(f"rabbitmq_unreachable_cluster_peers_count{_NODES}", "{{instance}}"),),
            bad=0.5,
        ),
        Panel(
            "farm.alarms",
            "Alarms",
            "1 while a node is short of memory or disk, which blocks all publishers.",
            (
                Query(f"rabbitmq_alarms_memory_used_watermark{_NODES}", "{{instance}} memory"),
                Query(f"rabbitmq_alarms_free_disk_space_watermark{_NODES}", "{{instance}} disk"),
            ),
            bad=0.5,
        ),
    ),
)
BOARD = Dashboard(
    "tinymlaas-farm",
    "tinymlaas: the farm",
    "What the farm does now, with rate, errors and duration of each stage.",
    (_NOW, _RED, _JOBS, _POOLS, _PROCESSES, _BROKER),
)
