"""Sends one HTTP request that may carry a token, on a connection of its own."""

from __future__ import annotations

import contextlib
import io
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

from tinymlaas import __version__
from tinymlaas.system import tls
from tinymlaas.system.routes import Pools, Route

if TYPE_CHECKING:
    import urllib3

USER_AGENT = f"tinymlaas/{__version__}"  # some firewalls refuse those of libraries
_DOT_SEGMENT = re.compile(r"(?<=/)\.\.?(?=[/?]|$)")


class IncompleteAnswer(OSError):
    """A request has got no whole answer; the text says who has failed, and what to change."""

    @property
    def is_tls_refusal(self) -> bool:
        """Whether either side has refused the TLS handshake, which a retry does not change."""
        return tls.explain_failure(self) is not None


class Response(io.BufferedReader):
    """The status and headers of an HTTP response, and its body as a file."""

    def __init__(self, response: urllib3.BaseHTTPResponse, route: Route) -> None:
        """Read `response`, which has come by `route`."""
        super().__init__(_ArrivedBytes(response, route), 1 << 16)
        self.status = response.status
        self.headers = response.headers


class _ArrivedBytes(io.RawIOBase):
    """Reads a response's bytes as soon as they arrive, so that no streamed event is delayed.

    urllib3's own `readinto` would hold them back.
    """

    def __init__(self, response: urllib3.BaseHTTPResponse, route: Route) -> None:
        self._response = response
        self._route = route

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        with _explain_failures(self._route):
            data = self._response.read1(len(buffer))
        buffer[: len(data)] = data
        return len(data)


@contextlib.contextmanager
def open_url(
    route: Route,
    method: str,
    url: str,
    headers: Mapping[str, str],
    *,
    timeout: float,
    body: Iterable[bytes] | None = None,
) -> Iterator[Response]:
    """Send one HTTP request by `route`, and yield the response, whatever its status.

    `timeout` is in seconds. No redirect is followed, since its target would get the token.

    Raises:
        IncompleteAnswer: the connection fails, before or while the response is read.
        UsageError: a certificate's file cannot be used.
    """
    # urllib3 would resolve a name such as ".." in the path, and so address another resource.
    url = _DOT_SEGMENT.sub(lambda dots: "%2E" * len(dots[0]), url)
    with Pools(route, timeout=timeout, retries=False).current() as pools:
        with _explain_failures(route):
            response = pools.urlopen(
                method,
                url,
                redirect=False,
                body=body,
                headers={"User-Agent": USER_AGENT, "Connection": "close", **headers},
                preload_content=False,
                decode_content=False,
            )
        with contextlib.closing(response):
            yield Response(response, route)


@contextlib.contextmanager
def _explain_failures(route: Route) -> Iterator[None]:
    from urllib3.exceptions import HTTPError

    try:
        yield
    except (HTTPError, OSError) as error:
        raise IncompleteAnswer(route.explain_failure(error)) from error
