"""Sets up tracing for a farm process, and names the attributes of its spans."""

from __future__ import annotations

import os
from collections.abc import Mapping

from opentelemetry.util.types import AttributeValue

from tinymlaas.contract.errors import UsageError
from tinymlaas.system.observability.tracing import Tracing
from tinymlaas.system.settings.traces import route_to_collector

# Besides those of OpenTelemetry's conventions for messaging.
JOB = "tinymlaas.job_id"
TENANT = "tinymlaas.tenant"
ACTION = "tinymlaas.action"
TASK = "tinymlaas.task_id"
POOL = "tinymlaas.pool"
WORKER = "tinymlaas.worker"
COMPILER = "tinymlaas.compiler"
CANDIDATE = "tinymlaas.candidate"
WORK = "tinymlaas.work"
OUTCOME = "tinymlaas.outcome"
CACHED = "tinymlaas.cached"
STATE = "tinymlaas.state"
MERGED = "tinymlaas.jobs_waiting"
ATTEMPT = "tinymlaas.attempt"
CANDIDATES = "tinymlaas.candidates"
PRIORITY = "tinymlaas.priority"
_CREDENTIAL_PROVIDERS = (
    "OTEL_PYTHON_EXPORTER_OTLP_HTTP_CREDENTIAL_PROVIDER",
    "OTEL_PYTHON_EXPORTER_OTLP_HTTP_TRACES_CREDENTIAL_PROVIDER",
)


def open_tracing(
    is_enabled: bool, service: str, facts: Mapping[str, str], *, follow_links: bool = False
) -> Tracing:
    """Return a `Tracing` that exports by OTLP if `is_enabled`, else one that records none.

    All spans get the attributes `facts`. With `follow_links`, a trace is sampled if a span that it
    links to was, so that all traces of a job are kept or none.

    Raises:
        UsageError: OpenTelemetry's SDK refuses the value of one of its variables.
    """
    if not is_enabled:
        return Tracing()
    from tinymlaas.farm.trace_session import TraceSession
    from tinymlaas.system.observability.otlp import (
        export_by_otlp,  # loads for 0.4 s and takes 20 MB
    )

    # A credential provider of OpenTelemetry brings a session of its own.
    has_provider = any(os.environ.get(name) for name in _CREDENTIAL_PROVIDERS)
    try:
        session = None if has_provider else TraceSession(route_to_collector())
        return export_by_otlp(service, facts, follow_links=follow_links, session=session)
    except ValueError as error:  # the SDK does not say which of its many variables it was
        variable_names = ", ".join(sorted(name for name in os.environ if name.startswith("OTEL_")))
        raise UsageError(
            f"cannot set up tracing: the value of one of {variable_names} is not supported: "
            f"{error}. Correct that variable, or unset it"
        ) from error


def message_attrs(operation: str, destination: str, message: str) -> dict[str, AttributeValue]:
    """Return the attributes of a span that receives, processes or sends a message.

    https://opentelemetry.io/docs/specs/semconv/messaging/messaging-spans/
    """
    return {
        "messaging.system": "rabbitmq",
        "messaging.operation.type": operation,
        "messaging.destination.name": destination,
        "messaging.message.id": message,
    }
