"""Base of a process's metrics: those of broker and store, and the page that Prometheus reads."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Protocol

from prometheus_client import (
    CollectorRegistry,
    Counter,
    Gauge,
    Histogram,
    Info,
    ProcessCollector,
    disable_created_metrics,
)
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.core import Metric as Family
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from tinymlaas import __version__
from tinymlaas.contract.job.faults import PAUSE_CAUSES, Cause, Fault
from tinymlaas.system.observability.metrics import table
from tinymlaas.system.observability.metrics.table import Metric

OPERATIONS = ("put", "put_if_absent", "get", "head", "list", "delete")
STORE_FAULTS = ("unavailable", "credentials", "refused", "damaged")
UNUSABLE_REASONS = ("missing", "damaged", "unauthenticated")
PUBLISH_OUTCOMES = ("taken", "returned", "refused")


class BrokerLink(Protocol):
    """A connection to RabbitMQ that reconnects when it is lost."""

    @property
    def standing(self) -> tuple[bool, int]:
        """Whether the RabbitMQ connection is open, and how many times it has been opened."""
        ...


class ProcessMetrics:
    """Metrics of a process. Any thread may call the methods."""

    def __init__(self, version: str, process: str, publishes: Iterable[str]) -> None:
        """Create a process's Prometheus metrics. `publishes` lists the message kinds it sends."""
        disable_created_metrics()  # type: ignore[no-untyped-call]  # they would double the number of series
        self.registry = CollectorRegistry()
        ProcessCollector(registry=self.registry)
        build = Info(table.BUILD.name, table.BUILD.about, registry=self.registry)
        build.info({"version": __version__, "service": version[:16], "process": process})
        self._loop_age = self.gauge(table.LOOP_AGE_SECONDS)
        # Until the process has a publisher, it is shown as not connected.
        self._links: dict[str, BrokerLink] = {"publisher": _UnopenedLink()}
        self.registry.register(_BrokerLinkCollector(self._links))
        self._publishes = self.counter(table.BROKER_PUBLISHES)
        self._store = self.histogram(table.STORE_SECONDS)
        self._store_errors = self.counter(table.STORE_ERRORS)
        self._unusable = self.counter(table.STORE_UNUSABLE_OBJECTS)
        for reason in UNUSABLE_REASONS:
            self._unusable.labels(reason)
        for to in publishes:
            for outcome in PUBLISH_OUTCOMES:
                self._publishes.labels(to, outcome)
        for operation in OPERATIONS:
            self._store.labels(operation)
            for fault in STORE_FAULTS:
                self._store_errors.labels(operation, fault)

    def render_page(self, accept: str) -> tuple[str, bytes]:
        """Return content type and body for a request with the Accept header `accept`."""
        encode, kind = choose_encoder(accept)
        return kind, encode(self.registry)

    def export_loop_age(self, age: Callable[[], float]) -> None:
        """Export `age()`, the seconds since the process last ran its main loop."""
        self._loop_age.set_function(age)

    def export_broker_link(self, name: str, link: BrokerLink) -> None:
        """Export the state of the RabbitMQ connection `link` under the label `name`."""
        self._links[name] = link

    def count_publish(self, to: str, outcome: str) -> None:
        """Count RabbitMQ's answer to a message; `outcome` is one of `PUBLISH_OUTCOMES`."""
        self._publishes.labels(to, outcome).inc()

    def record_store_request(self, operation: str, fault: str | None, seconds: float) -> None:
        """Record a request to the store; `fault` is one of `STORE_FAULTS` if it failed."""
        self._store.labels(operation).observe(seconds)
        if fault is not None:
            self._store_errors.labels(operation, fault).inc()

    def count_unusable_object(self, reason: str) -> None:
        """Count a stored object that has to be made again, for one of `UNUSABLE_REASONS`."""
        self._unusable.labels(reason).inc()

    def counter(self, metric: Metric) -> Counter:
        """Create a Prometheus counter for `metric` in this process's registry."""
        return Counter(metric.name, metric.about, metric.labels, registry=self.registry)

    def gauge(self, metric: Metric) -> Gauge:
        """Create a Prometheus gauge for `metric` in this process's registry."""
        return Gauge(metric.name, metric.about, metric.labels, registry=self.registry)

    def histogram(self, metric: Metric) -> Histogram:
        """Create a Prometheus histogram with the buckets of `metric` in this process's registry."""
        return Histogram(
            metric.name,
            metric.about,
            metric.labels,
            registry=self.registry,
            buckets=metric.buckets,
        )


class FarmMetrics(ProcessMetrics):
    """Metrics of a process whose work waits while the broker or the store is away."""

    def __init__(
        self, version: str, process: str, publishes: Iterable[str], pool: str | None = None
    ) -> None:
        """Create the metrics for outages and faults. A worker passes its `pool`."""
        super().__init__(version, process, publishes)
        self._blocked = self.gauge(table.BROKER_BLOCKED)
        self._store_away = self.gauge(table.STORE_AWAY)
        self._cut_off = self.gauge(table.STORE_CUT_OFF)
        self._fault = self.gauge(table.FAULT)
        self._fault_labels = {
            (pool or "scheduler", cause.value) for cause in Cause if cause not in PAUSE_CAUSES
        }
        self.export_faults(())

    def export_faults(self, present: Iterable[tuple[str | None, Fault]]) -> None:
        """Export the faults that are `present`, each of a pool or (None) of the scheduler."""
        present_labels = {(pool or "scheduler", fault.cause.value) for pool, fault in present}
        self._fault_labels |= present_labels
        for labels in self._fault_labels:
            self._fault.labels(*labels).set(labels in present_labels)

    def export_cut_off(self, is_cut_off: Callable[[], bool]) -> None:
        """Export whether a peer has the store that this process lacks."""
        self._cut_off.set_function(is_cut_off)

    def set_outages(self, blocked: Callable[[], object], store_away: Callable[[], object]) -> None:
        """Export whether RabbitMQ is blocked and whether the store is down, as the
        callbacks say.
        """
        self._blocked.set_function(lambda: bool(blocked()))
        self._store_away.set_function(lambda: bool(store_away()))


class _UnopenedLink:
    """A placeholder in the metrics for a RabbitMQ connection that is not created yet."""

    standing = (False, 0)


class _BrokerLinkCollector(Collector):
    """Reads the state of the connections when Prometheus asks."""

    def __init__(self, links: dict[str, BrokerLink]) -> None:
        self._links = links

    def collect(self) -> Iterator[Family]:
        state = table.BROKER_CONNECTED
        opened = table.BROKER_CONNECTIONS
        connected = GaugeMetricFamily(state.name, state.about, labels=state.labels)
        connections = CounterMetricFamily(opened.name, opened.about, labels=opened.labels)
        for name, link in list(self._links.items()):  # a starting process adds to them
            is_connected, count = link.standing
            connected.add_metric([name], is_connected)
            if count:  # zero would make each start of a process look like a lost connection
                connections.add_metric([name], count)
        yield connected
        yield connections
