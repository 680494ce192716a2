"""Starts and ends the spans of jobs and tasks, using OpenTelemetry's API."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from opentelemetry.context import Context
from opentelemetry.trace import (
    INVALID_SPAN,
    Link,
    Span,
    SpanContext,
    SpanKind,
    Status,
    StatusCode,
    TraceFlags,
    Tracer,
    TraceState,
    set_span_in_context,
)
from opentelemetry.util.types import AttributeValue

FLUSH_SECONDS = 5.0
_log = logging.getLogger(__name__)


class SpanRef(NamedTuple):
    """A W3C trace context that identifies a span, perhaps one of another process."""

    traceparent: str
    tracestate: str | None = None

    @property
    def ids(self) -> dict[str, str]:
        """The ids of trace and span, under the names that log lines have for them."""
        _, trace_id, span_id, _ = self.traceparent.split("-")
        return {"trace_id": trace_id, "span_id": span_id}

    @property
    def context(self) -> SpanContext:
        """The referenced span as an OpenTelemetry `SpanContext`, for linking to it."""
        _, trace_id, span_id, flags = self.traceparent.split("-")
        return SpanContext(
            int(trace_id, 16),
            int(span_id, 16),
            is_remote=True,
            trace_flags=TraceFlags(int(flags, 16)),
            trace_state=TraceState.from_header([self.tracestate] if self.tracestate else []),
        )


class Tracing:
    """Starts the spans of a process. Without a tracer, it returns `INVALID_SPAN`, which records
    nothing.
    """

    def __init__(
        self, tracer: Tracer | None = None, shut_down: Callable[[], None] = lambda: None
    ) -> None:
        """Create spans with `tracer`. `shut_down` exports those that remain at the end."""
        self._tracer = tracer
        self._shut_down = shut_down

    def begin(
        self,
        name: str,
        *,
        parent: Span | None = None,
        links: Sequence[SpanRef] = (),
        kind: SpanKind = SpanKind.INTERNAL,
        facts: Mapping[str, AttributeValue] | None = None,
        ago: float = 0.0,
    ) -> Span:
        """Start a span, or record one that started `ago` seconds before. Without a `parent` it
        starts a new trace.
        """
        if self._tracer is None:
            return INVALID_SPAN
        return self._tracer.start_span(
            name,
            context=Context() if parent is None else set_span_in_context(parent, Context()),
            kind=kind,
            attributes=facts,
            links=[Link(link.context) for link in links],
            start_time=time.time_ns() - int(ago * 1e9) if ago else None,
        )

    def close(self, seconds: float = FLUSH_SECONDS) -> None:
        """Export the remaining spans, within `seconds`."""
        # The SDK waits for its thread however long the collector takes: so we wait, and no longer.
        ending = threading.Thread(target=self._shut_down, name="traces", daemon=True)
        ending.start()
        ending.join(seconds)
        if ending.is_alive():
            _log.warning("the last spans are not exported", extra={"seconds": seconds})


def reference_to(span: Span) -> SpanRef | None:
    """Return the W3C trace context of `span`, or None if tracing is off."""
    context = span.get_span_context()
    if not context.is_valid:
        return None
    flags = f"{context.trace_flags & 1:02x}"  # Trace Context Level 1 knows only "sampled"
    return SpanRef(f"00-{context.trace_id:032x}-{context.span_id:016x}-{flags}")


def end_span(span: Span, error: str = "") -> None:
    """End `span` now, as failed if there is an `error`."""
    if error:
        span.set_status(Status(StatusCode.ERROR, error[:500]))
    span.end()
