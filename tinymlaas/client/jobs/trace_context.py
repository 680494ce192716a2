"""Provides the W3C trace context that a client sends with a compile request."""

from __future__ import annotations

import re
import secrets
import sys

_API = "opentelemetry.trace"
_TRACEPARENT = re.compile(r"00-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}")


def is_valid_traceparent(traceparent: str | None) -> bool:
    """Return whether `traceparent` is a well-formed W3C trace context of a known version."""
    return traceparent is not None and _TRACEPARENT.fullmatch(traceparent) is not None


def current_traceparent() -> str:
    """Return the W3C trace context of the caller's OpenTelemetry span, or else a random one.

    A random, unsampled context still gives the farm's logs and traces of this job a common id. See
    https://www.w3.org/TR/trace-context-1/#traceparent-header.
    """
    api = sys.modules.get(_API)  # a caller with a span has loaded it
    if api is not None:
        span_context = api.get_current_span().get_span_context()
        if span_context.is_valid:
            return (
                f"00-{span_context.trace_id:032x}-{span_context.span_id:016x}-"
                f"{span_context.trace_flags & 1:02x}"
            )
    return f"00-{secrets.token_hex(16)}-{secrets.token_hex(8)}-00"
