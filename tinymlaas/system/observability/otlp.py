"""Exports spans by OTLP over HTTP, as OpenTelemetry's environment variables say.

If the collector is away, spans are lost and nothing else happens: a thread of its own exports them,
at most `OTEL_BSP_MAX_QUEUE_SIZE` (2,048) wait, and the error is logged every few minutes.
"""

from __future__ import annotations

import logging
import os
import time
from collections.abc import Mapping, Sequence
from typing import Any, Protocol

from opentelemetry.context import Context
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExporter, SpanExportResult
from opentelemetry.sdk.trace.sampling import Decision, Sampler, SamplingResult
from opentelemetry.trace import Link, SpanKind, TraceState

from tinymlaas import __version__
from tinymlaas.system.observability.trace_settings import export_timeout_seconds
from tinymlaas.system.observability.tracing import Tracing

_LOG_AGAIN_SECONDS = 300.0
_log = logging.getLogger(__name__)


class ExplainingSession(Protocol):
    """A session of the library `requests` that says why its last request has failed."""

    failure: str


def export_by_otlp(
    service: str,
    facts: Mapping[str, str],
    *,
    follow_links: bool = False,
    exporter: SpanExporter | None = None,
    session: ExplainingSession | None = None,
) -> Tracing:
    """Return a `Tracing` that exports by OTLP through `session`, or by `exporter`.

    OTEL_SERVICE_NAME and OTEL_RESOURCE_ATTRIBUTES take precedence over `service` and `facts`.
    """
    _unset_empty_variables()
    default_resource = Resource({"service.name": service, "service.version": __version__, **facts})
    resource = Resource.create(default_resource.merge(OTELResourceDetector().detect()).attributes)
    # Not at exit, where the SDK would wait without a limit: `Tracing.close` has one.
    provider = TracerProvider(resource=resource, shutdown_on_exit=False)
    if follow_links:
        provider.sampler = _LinkSampler(provider.sampler)
    logged = _LoggingExporter(exporter or _make_exporter(session), session)
    provider.add_span_processor(BatchSpanProcessor(logged))
    return Tracing(provider.get_tracer("tinymlaas", __version__), provider.shutdown)


def _make_exporter(session: Any) -> SpanExporter:
    seconds: Any = export_timeout_seconds(os.environ)  # declared as int, but fractions work
    return OTLPSpanExporter(timeout=seconds, session=session)


class _LoggingExporter(SpanExporter):
    """Wraps an OpenTelemetry span exporter, and logs its failures every few minutes."""

    def __init__(self, inner: SpanExporter, session: ExplainingSession | None) -> None:
        self._inner = inner
        self._session = session
        self._logged_at = -_LOG_AGAIN_SECONDS
        self._lost = 0

    def export(self, spans: Sequence[ReadableSpan]) -> SpanExportResult:
        """Export `spans`; if that fails, they are lost."""
        reason = "the collector refuses them, or answers with errors"
        try:
            result = self._inner.export(spans)
        except Exception as error:  # no failure of tracing may affect a job
            result, reason = SpanExportResult.FAILURE, f"{type(error).__name__}: {error}"
        if result is not SpanExportResult.SUCCESS:
            self._lost += len(spans)
            self._log_failure((self._session and self._session.failure) or reason)
        return result

    def shutdown(self) -> None:
        """Shut down the wrapped span exporter."""
        self._inner.shutdown()

    def force_flush(self, timeout_millis: int = 30000) -> bool:
        """Report success, since this exporter buffers no spans."""
        return True

    def _log_failure(self, reason: str) -> None:
        now = time.monotonic()
        if now - self._logged_at >= _LOG_AGAIN_SECONDS:
            self._logged_at = now
            _log.warning(
                "spans are not exported", extra={"lost": self._lost, "reason": reason[:500]}
            )


class _LinkSampler(Sampler):
    """Samples a span with links if one of the linked spans was sampled, and others as `inner`."""

    def __init__(self, inner: Sampler) -> None:
        self._inner = inner

    def should_sample(
        self,
        parent_context: Context | None,
        trace_id: int,
        name: str,
        kind: SpanKind | None = None,
        attributes: Any = None,
        links: Sequence[Link] | None = None,
        trace_state: TraceState | None = None,
    ) -> SamplingResult:
        """Decide whether to record a span: if it has links, only if a linked span was sampled."""
        if not links:
            return self._inner.should_sample(
                parent_context, trace_id, name, kind, attributes, links, trace_state
            )
        sampled = any(link.context.trace_flags.sampled for link in links)
        return SamplingResult(Decision.RECORD_AND_SAMPLE if sampled else Decision.DROP, attributes)

    def get_description(self) -> str:
        """Return this sampler's name for OpenTelemetry's diagnostics."""
        return f"AsLinked{{{self._inner.get_description()}}}"


def _unset_empty_variables() -> None:
    """Unset empty variables: the specification ignores them, but the SDK fails on some."""
    for name in [name for name in os.environ if name.startswith("OTEL_")]:
        if not os.environ[name].strip():
            del os.environ[name]
