"""Dashboard of a model's stages, from the request to the signed module."""

from __future__ import annotations

from deploy.grafana.panel import Dashboard, Panel, Query, Row, Show, quantiles, rate

_PREPARE = Row(
    "Wait and prepare",
    (
        Panel(
            "life.wait",
            "Time spent waiting",
            "In all, for a turn and for any worker; and of that, until planning starts.",
            (
                *quantiles("tinymlaas_job_total_wait_seconds", ""),
                Query(quantiles("tinymlaas_job_wait_seconds", "")[1].expr, "for a turn, 95 %"),
            ),
            unit="s",
            width=6,
        ),
        Panel(
            "life.prepared",
            "Models prepared",
            "Refused models are malformed or not supported.",
            (rate("tinymlaas_prepare_seconds_count", "", "kind, outcome"),),
            unit="ops",
            show=Show.STACK,
            width=6,
        ),
        Panel(
            "life.prepare",
            "Time to prepare a model",
            "A worker's time.",
            quantiles("tinymlaas_prepare_seconds", "", "kind"),
            unit="s",
            width=6,
        ),
        Panel(
            "life.models",
            "Size of models",
            "Size of their weights, as stored in the model.",
            quantiles("tinymlaas_model_weight_bytes", ""),
            unit="bytes",
            width=6,
        ),
    ),
)
_PLAN = Row(
    "Plan",
    (
        Panel(
            "life.plan",
            "Time to plan",
            "Until the candidates are known, including preparation and waiting for pools.",
            quantiles("tinymlaas_job_stage_seconds", '{stage="planning"}'),
            unit="s",
        ),
        Panel(
            "life.cache",
            "Found in the store",
            "Share of candidates that need no build.",
            (
                Query("farm:tinymlaas_cache_hits:ratio1h", "last hour"),
                Query("farm:tinymlaas_cache_hits:ratio1d", "last day"),
            ),
            unit="percentunit",
        ),
        Panel(
            "life.hits",
            "Found by",
            "The scheduler while planning, or a worker before building.",
            (rate("tinymlaas_cache_hits_total", "", "found_by"),),
            unit="ops",
        ),
    ),
)
_COMPILE = Row(
    "Compile and evaluate",
    (
        Panel(
            "life.outcomes",
            "Candidates by compiler and outcome",
            "Verified candidates ran and computed the right results.",
            (Query("compiler_outcome:tinymlaas_compile:rate5m", "{{compiler}} {{outcome}}"),),
            unit="ops",
            show=Show.STACK,
            width=6,
        ),
        Panel(
            "life.seconds",
            "Time for a candidate (95 %)",
            "By compiler.",
            quantiles("tinymlaas_compile_seconds", "", "compiler")[1:],
            unit="s",
            width=6,
        ),
        Panel(
            "life.compiling",
            "Time to compile",
            "From the plan to the last candidate, including the wait for workers.",
            quantiles("tinymlaas_job_stage_seconds", '{stage="compiling"}'),
            unit="s",
            width=6,
        ),
        Panel(
            "life.judge",
            "Time to evaluate",
            "Time to run a module on labelled samples.",
            quantiles("tinymlaas_judge_seconds", "", "compiler"),
            unit="s",
            width=6,
        ),
        Panel(
            "life.stages",
            "Time in each stage of a task (95 %)",
            "For all pools.",
            quantiles("tinymlaas_task_stage_seconds", "", "stage")[1:],
            unit="s",
            width=12,
        ),
        Panel(
            "life.judged",
            "Modules evaluated",
            "By outcome.",
            (rate("tinymlaas_judge_seconds_count", "", "compiler, outcome"),),
            unit="ops",
            width=12,
        ),
    ),
)
_PUBLISH = Row(
    "Sign and publish",
    (
        Panel(
            "life.modules",
            "Size of module archives",
            "Size of the modules built.",
            quantiles("tinymlaas_module_bytes", ""),
            unit="bytes",
            width=6,
        ),
        Panel(
            "life.signatures",
            "Signatures",
            "Signatures requested from the pools' signers.",
            (rate("tinymlaas_signatures_total", "", "outcome"),),
            unit="ops",
            width=6,
        ),
        Panel(
            "life.publishing",
            "Time to publish",
            "Time to store a job's record, and to publish its event and reply.",
            quantiles("tinymlaas_job_stage_seconds", '{stage="publishing"}'),
            unit="s",
            width=6,
        ),
        Panel(
            "life.ended",
            "Finished jobs",
            "By state.",
            (rate("tinymlaas_jobs_ended_total", "", "state"),),
            unit="ops",
            show=Show.STACK,
            width=6,
        ),
    ),
)
BOARD = Dashboard(
    "tinymlaas-life",
    "tinymlaas: life of a model",
    "All stages of a model, from the request to the signed module.",
    (_PREPARE, _PLAN, _COMPILE, _PUBLISH),
)
