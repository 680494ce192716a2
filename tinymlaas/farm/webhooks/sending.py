"""Makes one attempt: signs a body as Standard Webhooks says, and posts it.

It uses `http.client`, which follows no redirect and no proxy, on a socket to a checked address.
"""

from __future__ import annotations

import base64
import contextlib
import hmac
import http.client
import ipaddress
import socket
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass
from email.utils import parsedate_to_datetime
from http import HTTPStatus

from tinymlaas import __version__
from tinymlaas.contract.errors import UsageError
from tinymlaas.farm.webhooks.hosts import HOSTS_VARIABLE, AllowedHosts, AllowedUrl
from tinymlaas.system import tls

SECRET_PREFIX = "whsec_"  # noqa: S105 - no secret
SECONDS = 15.0
_CONNECT_SECONDS = 5.0
_MAX_ADDRESSES_TRIED = 3


@dataclass(frozen=True)
class Answer:
    """The outcome of one webhook request. An empty `problem` means that it was delivered.

    The server may have asked for no more requests (`gone`), or for none within `retry_after` s.
    """

    problem: str = ""
    gone: bool = False
    retry_after: float = 0.0
    status: int | None = None


def signed_headers(secrets: Sequence[str], message_id: str, body: bytes) -> dict[str, str]:
    """Return the HTTP headers of a webhook request, with one signature for each secret."""
    now = str(int(time.time()))
    keys = (base64.b64decode(secret.removeprefix(SECRET_PREFIX)) for secret in secrets)
    macs = (hmac.digest(key, f"{message_id}.{now}.".encode() + body, "sha256") for key in keys)
    return {
        "Content-Type": "application/json",
        "User-Agent": f"tinymlaas/{__version__}",
        "webhook-id": message_id,
        "webhook-timestamp": now,
        "webhook-signature": " ".join(f"v1,{base64.b64encode(mac).decode()}" for mac in macs),
    }


def post(
    allowed: AllowedHosts, url: str, headers: dict[str, str], body: bytes, seconds: float = SECONDS
) -> Answer:
    """Post `body`, and wait up to `seconds` for the head of the answer; its body is not read."""
    try:
        target = allowed.check_url(url)  # the list may have changed since it was registered
        with _connect_if_allowed(allowed, target) as plain:
            return _post_on_socket(plain, target, headers, body, seconds)
    except UsageError as error:
        return Answer(str(error))
    except http.client.HTTPException:  # the message would quote what the server has sent
        return Answer(f"it gave no HTTP answer within {seconds:g} s")
    except OSError as error:
        refusal = tls.explain_failure(error, certificate_setting=None)
        return Answer(refusal or f"it cannot be reached: {error.strerror or error}")


def _connect_if_allowed(allowed: AllowedHosts, target: AllowedUrl) -> socket.socket:
    address_infos = socket.getaddrinfo(target.host, target.port, type=socket.SOCK_STREAM)
    addresses = [str(address_info[4][0]) for address_info in address_infos]
    if not all(
        allowed.allows_address(target, ipaddress.ip_address(candidate)) for candidate in addresses
    ):
        raise UsageError(
            f"{target.host} has an address that {HOSTS_VARIABLE} does not allow. Use another host, "
            "or ask the farm's operator to allow it"
        )
    *earlier_addresses, last = addresses[:_MAX_ADDRESSES_TRIED]
    for address in earlier_addresses:
        with contextlib.suppress(OSError):
            return socket.create_connection((address, target.port), _CONNECT_SECONDS)
    return socket.create_connection((last, target.port), _CONNECT_SECONDS)


def _post_on_socket(
    plain: socket.socket, target: AllowedUrl, headers: dict[str, str], body: bytes, seconds: float
) -> Answer:
    def cut() -> None:
        with contextlib.suppress(OSError):
            plain.shutdown(socket.SHUT_RDWR)

    # A socket's timeout begins anew with each byte that a server lets drip.
    timer = threading.Timer(seconds, cut)
    timer.daemon = True
    timer.start()
    plain.settimeout(None)
    connection = http.client.HTTPConnection(target.host, target.port)
    connection.default_port = 443 if target.secure else 80
    try:
        # TLS takes over the socket that it wraps, and `cut` still needs `plain`.
        connection.sock = plain.dup()
        if target.secure:
            # No client certificate: a tenant chooses the URL, and must not act as the farm.
            context = tls.shared_context(tls.read_settings())
            connection.sock = context.wrap_socket(connection.sock, server_hostname=target.host)
        connection.request("POST", target.path, body, headers)
        with connection.getresponse() as answer:
            return _outcome_from_status(answer.status, answer.headers.get("Retry-After", ""))
    finally:
        timer.cancel()
        connection.close()


def _outcome_from_status(status: int, retry_after: str) -> Answer:
    if status // 100 == 2:
        return Answer(status=status)
    hint = "; redirects are not followed, so register the final URL" if status // 100 == 3 else ""
    gone = status == HTTPStatus.GONE
    return Answer(f"it answered HTTP {status}{hint}", gone, _parse_retry_after(retry_after), status)


def _parse_retry_after(text: str) -> float:
    """Return the seconds that a Retry-After asks for (RFC 9110, 10.2.3); 0 if it is malformed."""
    with contextlib.suppress(ValueError, OverflowError):
        if text.strip().isdecimal():
            return float(text)
        return parsedate_to_datetime(text).timestamp() - time.time()
    return 0.0
