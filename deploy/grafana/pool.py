"""Dashboard of one pool of workers."""

from __future__ import annotations

from deploy.grafana.panel import Dashboard, Panel, Query, Row, Show, Variable, quantiles, rate

_OF = '{pool="$pool"}'
_OF_COMPILER = '{compiler="$pool"}'
_WORK = Row(
    "Work and workers",
    (
        Panel(
            "pool.workers",
            "Workers",
            "Live workers, by their heartbeats. An alert fires if there are none but tasks wait.",
            (
                Query(f"pool_state:tinymlaas_pool_workers:active{_OF}", "{{state}}"),
                Query(f"sum by (cause) (tinymlaas_worker_paused{_OF})", "paused: {{cause}}"),
            ),
            show=Show.STACK,
        ),
        Panel(
            "pool.tasks",
            "Tasks",
            "Tasks waiting in the scheduler, and sent. It sends as many as there are workers.",
            (Query(f"pool_state:tinymlaas_pool_tasks:active{_OF}", "{{state}}"),),
            show=Show.STACK,
            warn=100,
        ),
        Panel(
            "pool.oldest",
            "Oldest waiting task",
            "Waiting time of the oldest task that no worker has started.",
            (Query(f"pool:tinymlaas_oldest_task_seconds:active{_OF}", "oldest"),),
            unit="s",
            warn=300,
            bad=1800,
        ),
        Panel(
            "pool.wait",
            "Wait for a worker (95 %)",
            "By kind of task. The kinds compress and train never get the last of several workers.",
            quantiles("tinymlaas_task_wait_seconds", _OF, "kind")[1:],
            unit="s",
            warn=60,
        ),
        Panel(
            "pool.busy",
            "Time busy",
            "Share of time that the workers spend on tasks.",
            (Query(f"pool:tinymlaas_worker_busy:ratio5m{_OF}", "busy"),),
            unit="percentunit",
            warn=0.9,
        ),
        Panel(
            "pool.ended",
            "Finished tasks by outcome",
            "Counted by the workers. Results of cached tasks were in the store already.",
            (rate("tinymlaas_worker_tasks_total", _OF, "outcome"),),
            unit="ops",
            show=Show.STACK,
        ),
        Panel(
            "pool.stages",
            "Time in each stage (95 %)",
            "For the tasks of this pool.",
            quantiles("tinymlaas_task_stage_seconds", _OF, "stage")[1:],
            unit="s",
        ),
    ),
)
_CANDIDATES = Row(
    "Candidates (none for the pool prepare)",
    (
        Panel(
            "pool.outcomes",
            "Candidates by outcome",
            "Verified candidates ran and computed the right results.",
            (
                Query(
                    f"compiler_outcome:tinymlaas_compile:rate5m{_OF_COMPILER}",
                    "{{outcome}}",
                ),
            ),
            unit="ops",
            show=Show.STACK,
        ),
        Panel(
            "pool.errors",
            "Share of failures",
            "Within an hour. A rejection with a reason is not a failure.",
            (Query(f"compiler:tinymlaas_compile_errors:ratio1h{_OF_COMPILER}", "failed"),),
            unit="percentunit",
            warn=0.05,
            bad=0.1,
        ),
        Panel(
            "pool.seconds",
            "Time for a candidate",
            "From when a worker takes the task until it ends.",
            quantiles("tinymlaas_compile_seconds", _OF_COMPILER),
            unit="s",
        ),
        Panel(
            "pool.sizes",
            "Size of module archives",
            "Size of the modules built, without those found in the store.",
            quantiles("tinymlaas_module_bytes", _OF),
            unit="bytes",
        ),
        Panel(
            "pool.signatures",
            "Signatures",
            "Signatures requested from the pool's signer.",
            (rate("tinymlaas_signatures_total", _OF, "outcome"),),
            unit="ops",
        ),
    ),
)
_TROUBLE = Row(
    "Trouble",
    (
        Panel(
            "pool.retries",
            "Tasks sent again",
            "Within half an hour. Retries: a service was unavailable. Lost: no idle worker began"
            " the task. Doubled: two workers ran it.",
            (
                Query(f"sum(increase(tinymlaas_retries_total{_OF}[30m]))", "retries"),
                Query(f"sum(increase(tinymlaas_tasks_lost_total{_OF}[30m]))", "lost"),
                Query(f"sum(increase(tinymlaas_tasks_doubled_total{_OF}[30m]))", "doubled"),
            ),
            warn=5,
            bad=20,
        ),
        Panel(
            "pool.quarantines",
            "Quarantined tasks",
            "Within an hour. These tasks killed their workers.",
            (Query(f"sum(increase(tinymlaas_quarantines_total{_OF}[1h]))", "quarantined"),),
            bad=0.5,
        ),
        Panel(
            "pool.stops",
            "Stopped sandbox jobs",
            "Within an hour, by step and reason.",
            (
                Query(
                    "sum by (step, reason) (increase("
                    f"tinymlaas_sandbox_stops_total{_OF}[1h])) > 0 or on () label_replace("
                    f"sum(increase(tinymlaas_sandbox_stops_total{_OF}[1h])),"
                    ' "reason", "none", "", "")',
                    "{{step}} {{reason}}",
                ),
            ),
            warn=5,
        ),
        Panel(
            "pool.lost",
            "Candidates that jobs went without",
            "Within an hour, whatever the cause. Such a job may have ended with a worse module.",
            (
                Query(
                    f"sum(increase(tinymlaas_candidates_failed_total{_OF_COMPILER}[1h]))", "failed"
                ),
            ),
            warn=0.5,
            width=24,
        ),
    ),
)
_BOARDS = Row(
    "Real boards (only for their pools)",
    (
        Panel(
            "pool.board_jobs",
            "Jobs that asked for a board",
            "Within an hour: measured, or why their time is only modelled.",
            (
                Query(
                    f"sum by (outcome) (increase(tinymlaas_board_jobs_total{_OF}[1h]))",
                    "{{outcome}}",
                ),
            ),
            show=Show.STACK,
        ),
        Panel(
            "pool.boards",
            "Boards that answer",
            "1 for each worker whose board passed its last check.",
            (Query(f"tinymlaas_board_up{_OF}", "{{instance}}"),),
        ),
        Panel(
            "pool.board_clocks",
            "Clocks",
            "Times are stored for one clock, so boards of a pool should agree.",
            (Query(f"tinymlaas_board_clock_hertz{_OF}", "{{instance}}"),),
            unit="hertz",
        ),
        Panel(
            "pool.board_modules",
            "Modules by outcome",
            "Known ones were measured before. Broken ones crashed or were wrong on the board.",
            (rate("tinymlaas_board_modules_total", _OF, "outcome"),),
            unit="ops",
            show=Show.STACK,
        ),
    ),
)
BOARD = Dashboard(
    "tinymlaas-pool",
    "tinymlaas: a pool",
    "Workers, tasks and results of one pool.",
    (_WORK, _CANDIDATES, _TROUBLE, _BOARDS),
    (Variable("pool", "Pool", "tinymlaas_pool_workers", "pool"),),
)
