"""Metrics of a device server.

A rollout is *held* while something keeps it from going on. *Field* statistics are those that
deployed devices report about their inferences.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from prometheus_client import Counter
from prometheus_client.core import GaugeMetricFamily
from prometheus_client.registry import Collector

from tinymlaas.contract.fleets.devices import Fault
from tinymlaas.contract.fleets.field import FieldReport, Verdict
from tinymlaas.contract.fleets.rollout_status import (
    DeviceCounts,
    Hold,
    RolloutDetail,
    RolloutState,
    RolloutSummary,
    Step,
)
from tinymlaas.system.observability.metrics import table
from tinymlaas.system.observability.metrics.page import ProcessMetrics

_EVIDENCE = "evidence"  # the label of a rollout that is held because it waits for evidence


class DeviceMetrics(ProcessMetrics):
    """Metrics of one fleet. No label names a device or a rollout."""

    def __init__(self, version: str) -> None:
        """Create the device server's metrics, without a RabbitMQ connection until one is added."""
        super().__init__(version, "devices", ())
        self._links.clear()
        self._devices = self.gauge(table.DEVICES)
        self._rollouts = self.gauge(table.ROLLOUTS)
        self._steps = self.gauge(table.ROLLOUT_DEVICES)
        self._conditions = self.gauge(table.ROLLOUT_CONDITIONS)
        self._in_memory = self.gauge(table.ROLLOUTS_IN_MEMORY)
        self._held = self.gauge(table.ROLLOUTS_HELD)
        self._verdict = self.gauge(table.ROLLOUT_VERDICT)
        self._faults = self._counters(
            table.DEVICE_FAULTS, *(f for f in Fault if f is not Fault.NONE)
        )
        self._field = _FieldStatsCollector()
        self.registry.register(self._field)
        self._failed = self.counter(table.ROLLOUTS_FAILED)
        self._updates = self._counters(table.DEVICE_UPDATES, "done", "failed", "back")
        self._traffic = self._counters(table.DEVICE_TRAFFIC_BYTES, "sent", "received")
        self._packages = self._counters(table.DEVICE_PACKAGE_BYTES, "image", "delta")
        self._handshakes = self._counters(table.DEVICE_HANDSHAKES, "done", "failed")
        self.set_device_counts(0, 0)
        self.set_rollout_gauges(())

    def _counters(self, metric: table.Metric, *values: str) -> dict[str, Counter]:
        counter = self.counter(metric)
        return {value: counter.labels(value) for value in values}

    def set_device_counts(self, online: int, away: int) -> None:
        """Set the gauges of how many devices are online and offline."""
        self._devices.labels("online").set(online)
        self._devices.labels("away").set(away)

    def set_rollout_gauges(self, rollouts: Sequence[RolloutSummary], in_memory: int = 0) -> None:
        """Set the gauges of rollouts by state, and of the devices in the latest rollout."""
        self._in_memory.set(in_memory)
        for state in RolloutState:
            self._rollouts.labels(state.value).set(
                sum(rollout.state is state for rollout in rollouts)
            )
        details = [rollout.detail or RolloutDetail() for rollout in rollouts] or [RolloutDetail()]
        holds = [
            _EVIDENCE if detail.evidence and detail.evidence.waiting else detail.hold
            for detail in details
        ]
        for hold in (*(kind.value for kind in Hold), _EVIDENCE):
            self._held.labels(hold).set(holds.count(hold))
        newest = details[-1].evidence
        for verdict in Verdict:
            self._verdict.labels(verdict.value).set(bool(newest and newest.verdict is verdict))
        for step, count in rollouts[-1].devices if rollouts else DeviceCounts():
            self._steps.labels(step).set(count)
        for condition in ("running", "unreachable", "on_trial", "excluded"):
            self._conditions.labels(condition).set(getattr(details[-1], condition))

    def set_field_reports(self, reports: Sequence[FieldReport]) -> None:
        """Export the inference statistics that devices have reported, for each module version."""
        self._field.reports = reports

    def count_module_fault(self, fault: Fault) -> None:
        """Count a module that a device has abandoned because of `fault`."""
        self._faults[fault].inc()

    def count_failed_rollouts(self, count: int) -> None:
        """Count rollouts that have failed and begun to roll back automatically."""
        self._failed.inc(count)

    def count_finished_update(self, step: Step) -> None:
        """Count a device's update or rollback that has ended."""
        self._updates[step.value].inc()

    def count_bytes(self, direction: str, size: int) -> None:
        """Count the bytes of a datagram."""
        self._traffic[direction].inc(size)

    def count_delivered_bytes(self, size: int, *, delta: bool) -> None:
        """Count the bytes of a package that a device has accepted."""
        self._packages["delta" if delta else "image"].inc(size)

    def count_handshake(self, succeeded: bool) -> None:
        """Count a DTLS handshake."""
        self._handshakes["done" if succeeded else "failed"].inc()


class _FieldStatsCollector(Collector):
    """Exports devices' statistics for current module versions only, to bound the series."""

    reports: Sequence[FieldReport] = ()

    def collect(self) -> Iterator[GaugeMetricFamily]:
        series: dict[table.Metric, list[tuple[list[str], float]]] = {}
        for report in self.reports:
            for metric, labels, value in _report_series(report):
                series.setdefault(metric, []).append(([str(report.version), *labels], value))
        for metric in table.METRICS:
            if metric.name.startswith("tinymlaas_field_"):
                family = GaugeMetricFamily(metric.name, metric.about, labels=metric.labels)
                for names, value in series.get(metric, ()):
                    family.add_metric(names, value)
                yield family


def _report_series(report: FieldReport) -> Iterator[tuple[table.Metric, Iterable[str], float]]:
    yield table.FIELD_DEVICES, (), report.devices
    yield table.FIELD_INFERENCES, (), report.inferences
    yield table.FIELD_ERRORS, (), report.errors
    yield table.FIELD_SATURATED, (), report.saturated
    yield table.FIELD_RESETS, (), report.resets
    yield table.FIELD_CRASHES, (), report.crashes
    yield table.FIELD_SECONDS, (), report.mean_us / 1e6
    for index, share in enumerate(report.class_shares):
        yield table.FIELD_CLASSES, [str(index)], share
    for index, share in enumerate(report.confidence_shares, 1):
        yield table.FIELD_CONFIDENCE, [str(index / len(report.confidence))], share
