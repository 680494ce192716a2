"""Makes OpenTelemetry's exporter use our proxies and CAs, and keeps the reason of its failures."""

from __future__ import annotations

from typing import Any

import requests

from tinymlaas.system.routes import Pools, Route, format_status


class TraceSession(requests.Session):
    """An HTTP session that sends traces with the proxy and the certificates of a `Route`.

    `failure` says why the last request has failed, and is empty after a success.
    """

    def __init__(self, route: Route) -> None:
        """Send all requests by `route`. Raises UsageError if a certificate cannot be used."""
        super().__init__()
        self.failure = ""
        self._route = route
        for scheme in ("http://", "https://"):
            self.mount(scheme, _RoutedAdapter(route))

    def send(self, request: requests.PreparedRequest, **options: Any) -> requests.Response:
        """Send `request`, and note the reason of a failure, which the exporter only logs."""
        route = self._route
        options["proxies"] = {"all": route.proxy.url} if route.proxy else {}
        try:
            response = super().send(request, **options)
        except requests.RequestException as error:
            self.failure = f"{route.origin} cannot be reached: {route.explain_failure(error)}"
            raise
        self.failure = ""
        if not response.ok:
            status = response.status_code
            # The collector itself answers in protobuf. Any other answer may come from a proxy.
            is_own = "protobuf" in response.headers.get("Content-Type", "")
            explanation = not is_own and route.explain_answer(
                status, response.headers, response.content
            )
            self.failure = f"{route.origin}: {explanation or f'it answers {format_status(status)}'}"
        return response

    def rebuild_proxies(self, _: requests.PreparedRequest, proxies: Any) -> Any:
        """Return `proxies` unchanged on a redirect; `requests` would add the proxy's login."""
        return proxies


class _RoutedAdapter(requests.adapters.HTTPAdapter):
    def __init__(self, route: Route) -> None:
        super().__init__()
        self._pools = Pools(route)

    def close(self) -> None:
        self._pools.close()

    def get_connection_with_tls_context(self, request: Any, *_: Any, **__: Any) -> Any:
        return self._pools.current().connection_from_url(request.url)

    def cert_verify(self, *_: Any, **__: Any) -> None:
        """Do nothing, so that `requests` does not change the route's TLS context."""
