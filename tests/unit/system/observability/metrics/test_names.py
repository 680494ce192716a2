"""What dashboards and rules ask for is exported, and what is exported is asked for."""

from __future__ import annotations

import re
from collections.abc import Iterator

from tests.support.observability.metrics.shipped import dashboards, panels, recordings, rules
from tests.unit.system.observability.metrics.promql import names, selectors
from tinymlaas.system.observability.metrics import METRICS, Kind

# Exported for people who look at a single process; no dashboard or rule needs it.
UNUSED: dict[str, str] = {}
# Prometheus' own, and what prometheus_client says of the process.
OTHERS = {
    "ALERTS": {"alertname", "alertstate"},
    "process_resident_memory_bytes": set[str](),
    "process_cpu_seconds_total": set[str](),
    "up": set[str](),
    "SeaweedFS_volumeServer_resource": {"type"},
    # RabbitMQ's; test_stall_alert.py gets them from a real one.
    "rabbitmq_alarms_free_disk_space_watermark": set[str](),
    "rabbitmq_alarms_memory_used_watermark": set[str](),
    "rabbitmq_unreachable_cluster_peers_count": set[str](),
    "rabbitmq_detailed_queue_messages": {"queue"},
    "rabbitmq_detailed_queue_consumers": {"queue"},
    "rabbitmq_detailed_channel_messages_acked_total": {"queue"},
}
EVERYWHERE = {"job", "instance", "le"}


def exprs() -> Iterator[tuple[str, str]]:
    """Where it stands, and the expression."""
    for rule in rules():
        yield rule.get("record") or rule["alert"], rule["expr"]
    for shown in panels():
        for expr in shown.exprs:
            yield shown.name, expr


def exported() -> dict[str, set[str]]:
    """Name of each series that the code exports, to its labels."""
    return {name: set(each.labels) for each in METRICS for name in each.series}


def test_every_queried_metric_is_exported() -> None:
    known = {*exported(), *recordings(), *OTHERS}
    missing = {(where, name) for where, expr in exprs() for name in names(expr) - known}
    assert not missing


def test_every_queried_label_exists_on_its_metric() -> None:
    known = exported() | OTHERS
    wrong = {
        (where, name, label)
        for where, expr in exprs()
        for name, labels in selectors(expr)
        if name in known
        for label in labels - known[name] - EVERYWHERE
    }
    assert not wrong


def test_every_exported_metric_is_queried() -> None:
    asked = {name for _, expr in exprs() for name in names(expr)}
    unasked = {each.exposed for each in METRICS if not asked & set(each.series)}
    assert unasked == set(UNUSED), "use it in deploy/, or say in UNUSED why it is exported"


def test_every_recording_rule_is_queried() -> None:
    asked = {name for _, expr in exprs() for name in names(expr)}
    assert set(recordings()) <= asked


def test_counters_are_queried_as_rates() -> None:
    """A counter by itself says how long its process has lived."""
    counters = {each.exposed for each in METRICS if each.kind is Kind.COUNTER}
    for where, expr in exprs():
        for name in names(expr) & counters:
            for found in re.finditer(rf"\b{name}\b", expr):
                before = expr[: found.start()]
                assert before.endswith(("rate(", "increase(")), (where, name)


def test_dashboard_variables_use_existing_labels() -> None:
    known = exported()
    for dashboard in dashboards():
        for variable in dashboard["templating"]["list"]:
            if variable["type"] == "query":
                inside = variable["query"].removeprefix("label_values(").removesuffix(")")
                metric, label = inside.split(", ")
                assert label in known[metric]
