"""Metrics of the farm.

`table` defines them all. A process creates its own, such as `WorkerMetrics`, calls its methods
when something happens, and serves its page to Prometheus. No label names a single job, and tenants
are labelled by their class (`tinymlaas.farm.policy`), so that the number of series stays small.
"""

from tinymlaas.system.observability.metrics.devices import DeviceMetrics
from tinymlaas.system.observability.metrics.scheduler import SchedulerMetrics
from tinymlaas.system.observability.metrics.table import METRICS, ExportingProcess, Kind, Metric
from tinymlaas.system.observability.metrics.worker import WorkerMetrics, task_outcome_label

__all__ = [
    "METRICS",
    "DeviceMetrics",
    "Kind",
    "Metric",
    "ExportingProcess",
    "SchedulerMetrics",
    "WorkerMetrics",
    "task_outcome_label",
]
