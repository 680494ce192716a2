"""Makes botocore use our proxies, CAs and secret files, for S3 and for its token service."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any

from botocore import exceptions
from botocore.httpsession import URLLib3Session, get_cert_path
from botocore.session import Session

from tinymlaas.storage.attempts import StoreAttempts
from tinymlaas.storage.s3_timeouts import make_pool_classes
from tinymlaas.system import tls
from tinymlaas.system.routes import Pools, Route, find_route, format_status
from tinymlaas.system.secret_variables import AWS_SECRETS, read_store_credentials, with_secrets

_CA_VARIABLE = "AWS_CA_BUNDLE"
_PUBLIC_CAS = get_cert_path(True)
# A response with one of these headers comes from S3 or the token service itself.
_REQUEST_IDS = ("x-amz-request-id", "x-amzn-requestid")
_TRANSIENT_STATUS = {408, 425, 429}


class Unreachable(exceptions.ConnectionError):  # type: ignore[misc]
    """The server has not answered; botocore retries the request."""

    fmt = "{why}"


class RefusedOnTheWay(exceptions.BotoCoreError):  # type: ignore[misc]
    """A proxy or an ingress has refused the request, so the credentials were not even checked."""

    fmt = "{why}"


class RoutedSession(Session):  # type: ignore[misc]
    """A botocore session whose clients use tinymlaas's proxy and CA settings."""

    attempts: StoreAttempts | None = None  # None keeps botocore's own timeouts

    def load_secrets(self, *, for_farm: bool = True) -> None:
        """Load the S3 credentials from environment variables, or from the files that these name.

        With `for_farm`, tinymlaas's own variables take precedence. If they are set, all of AWS's
        variables are ignored, including the session token.

        Raises:
            UsageError: such a file cannot be read.
        """
        provider = self.get_component("credential_provider").get_provider("env")
        farm_credentials = read_store_credentials(os.environ) if for_farm else {}
        provider.environ = farm_credentials or with_secrets(os.environ, AWS_SECRETS)

    def route_to(self, url: str) -> Route:
        """Return the proxy and CAs for `url`. Raises UsageError if the proxy's URL is malformed."""
        bundle = self.get_config_variable("ca_bundle")
        setting = _CA_VARIABLE if _CA_VARIABLE in os.environ else "ca_bundle of the AWS profile"
        ca_settings = {
            setting: bundle,
            tls.REQUESTS_VARIABLE: os.environ.get(tls.REQUESTS_VARIABLE),
        }
        return find_route(url, tls.read_library_settings(ca_settings, _PUBLIC_CAS))

    def create_client(self, *arguments: Any, **options: Any) -> Any:
        """Create a client that uses our proxy and CAs. botocore's token service calls this too."""
        client = super().create_client(*arguments, **options)
        # botocore has no public way to give a client a TLS context.
        endpoint = client._endpoint
        route = self.route_to(client.meta.endpoint_url)
        endpoint.http_session = _RoutedConnections(route, endpoint.http_session, self.attempts)
        return client


class _RoutedConnections(URLLib3Session):  # type: ignore[misc]
    """botocore's HTTP client with the pools of a `Route`, and with errors that say who failed."""

    def __init__(
        self, route: Route, replaced: URLLib3Session, attempts: StoreAttempts | None
    ) -> None:
        proxy = route.proxy and route.proxy.url
        super().__init__(proxies={"http": proxy, "https": proxy})
        self._route = route
        options = replaced._get_pool_manager_kwargs()
        classes = make_pool_classes(attempts) if attempts else self._pool_classes_by_scheme
        self._pools = Pools(route, classes, **options)
        self._attempts = attempts or StoreAttempts()

    def close(self) -> None:
        self._pools.close()

    def _get_connection_manager(self, *_: object) -> Any:
        return self._pools.current()

    def _setup_ssl_cert(self, *_: object) -> None:
        """Do nothing, so that botocore does not change the route's TLS context."""

    def send(self, request: Any) -> Any:
        """Return S3's response; raise `Unreachable` or `RefusedOnTheWay` if S3 did not answer."""
        try:
            response = super().send(request)
        except (exceptions.ConnectionError, exceptions.HTTPClientError) as error:
            self._pools.close()  # a gateway that has dropped one connection has often dropped all
            self._attempts.on_doubt()
            reason = self._route.explain_failure(error)
            raise Unreachable(why=f"{self._route.origin} cannot be reached: {reason}") from error
        status = response.status_code
        headers = response.headers
        if status >= 500:
            self._attempts.on_doubt()
        # An error of S3's own has an XML body with an <Error> element.
        if not self._is_foreign(request.method, status, headers) or b"<Error" in response.content:
            return response
        reason = self._route.explain_answer(status, headers, response.content) or (
            f"an ingress or a web server answers {format_status(status)}, and not S3: check the "
            "endpoint's URL, and the ingress's rules"
        )
        kind = Unreachable if status >= 500 or status in _TRANSIENT_STATUS else RefusedOnTheWay
        raise kind(why=f"{self._route.origin}: {reason}")

    def _is_foreign(self, method: str, status: int, headers: Mapping[str, str]) -> bool:
        """Return whether an error response comes from a proxy or an ingress, and not from S3."""
        # These statuses keep their S3 meaning, whoever wrote the page (404, 409 or 412, and 507).
        # An ingress may put its own page on "not found", "exists already" and "full".
        if status < 400 or status in (409, 412, 507) or (status == 404 and method != "PUT"):
            return False
        media_type = headers.get("Content-Type", "").lower()
        if any(name in headers for name in _REQUEST_IDS) or "/xml" in media_type:
            return False
        by_proxy = self._route.proxy_can_answer and status in (403, 407, 503)
        # 413 (too large), 502 (bad gateway) and 504 (gateway timeout) are typical of an ingress.
        return by_proxy or "html" in media_type or status in (413, 502, 504)
