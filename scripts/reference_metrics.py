"""Writes the reference page of metrics, from the table that defines them."""

from __future__ import annotations

from tinymlaas.system.observability.metrics import METRICS, ExportingProcess

HEAD = """\
# Metrics

Each process of a farm shows these at `/metrics`, for Prometheus.
Labels name classes of tenants, never a single tenant or job.
A histogram has the series `…_bucket`, `…_sum` and `…_count`.
The usual `process_…` metrics of memory and processor time are there too.
"""
TITLES = {
    ExportingProcess.SCHEDULER: "Scheduler",
    ExportingProcess.WORKER: "Workers",
    ExportingProcess.DEVICES: "Device server",
}


def page() -> str:
    """Return the page: metrics by process, those of all first."""
    groups = [("All processes", [metric for metric in METRICS if len(metric.of) > 1])]
    for process, title in TITLES.items():
        groups.append((title, [metric for metric in METRICS if metric.of == (process,)]))
    parts = [HEAD]
    for title, metrics in groups:
        parts.append(f"\n## {title}\n\n| metric | type | labels | |\n| --- | --- | --- | --- |\n")
        for metric in metrics:
            labels = ", ".join(f"`{label}`" for label in metric.labels) or "–"
            unit = f" ({metric.unit})" if metric.unit else ""
            parts.append(
                f"| `{metric.exposed}` | {metric.kind}{unit} | {labels} | {metric.about} |\n"
            )
    return "".join(parts)
