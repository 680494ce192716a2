"""Reads from OpenTelemetry's variables how the collector of traces is reached."""

from __future__ import annotations

import os
from dataclasses import replace

from tinymlaas.system import tls
from tinymlaas.system.observability.trace_settings import ENDPOINTS
from tinymlaas.system.routes import Route, find_route

_PREFIXES = ("OTEL_EXPORTER_OTLP_TRACES_", "OTEL_EXPORTER_OTLP_")


def route_to_collector() -> Route:
    """Return the address, proxy and TLS settings for the OpenTelemetry collector.

    They come from the environment. Raises UsageError if the proxy's URL is malformed.
    """
    from requests.certs import where  # type: ignore[attr-defined]

    def read(*names: str) -> str | None:
        return next(filter(None, (os.environ.get(name, "").strip() for name in names)), None)

    bundles = (*_variables("CERTIFICATE"), tls.REQUESTS_VARIABLE, "CURL_CA_BUNDLE")
    trust = replace(
        tls.read_library_settings({name: read(name) for name in bundles}, where()),
        certificate=read(*_variables("CLIENT_CERTIFICATE")),
        key=read(*_variables("CLIENT_KEY")),
        certificate_setting=_variables("CLIENT_CERTIFICATE")[-1],
    )
    return find_route(read(*ENDPOINTS) or "", trust)


def _variables(suffix: str) -> list[str]:
    return [prefix + suffix for prefix in _PREFIXES]
