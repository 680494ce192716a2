"""Reads the URLs of RabbitMQ's nodes. No message of this module shows a part of a password."""

from __future__ import annotations

import copy
import re
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import parse_qsl, urlencode

from tinymlaas.broker.errors import BrokerError

HEARTBEAT_SECONDS = 10  # the broker closes a connection that is silent for two intervals
_BLOCKED_SECONDS = 30.0
# Matches a URL with an unescaped #, ? or / in its login. The part before that character would be
# read as the host (RFC 3986, 3.2). A slash after a host or a port is no such case: it starts the
# virtual host, which may contain an @.
_UNESCAPED_CREDENTIALS = re.compile(r"[a-z]+://[^@/?#]*([?#]|:(?![0-9]*/)[^@/?#]*/)[^@]*@")
_AT_SIGN_AFTER_HOST = re.compile(r"[a-z]+://[^/?#]*[/?#].*@")
# It separates URLs only before a scheme, as a password may contain these characters.
_URL_SEPARATOR = re.compile(r"[\s,;]+(?=[A-Za-z]+://)")
_SEVERAL_HOSTS = re.compile(r"[a-z]+://([^/]*@)?[^/@]*[\s,;][^/@]*(/|$)")
# https://www.rabbitmq.com/docs/uri-query-parameters
_MECHANISM = "auth_mechanism"
_PROBE_QUEUE = "probe_queue"  # our own
_VARIABLE_FOR_PARAMETER = {
    "cacertfile": "TINYMLAAS_CA_FILE",
    "certfile": "TINYMLAAS_CLIENT_CERT_FILE",
    "keyfile": "TINYMLAAS_CLIENT_KEY_FILE",
}


@dataclass(frozen=True)
class BrokerNode:
    """A RabbitMQ node, as read from one URL.

    Attributes:
        label: The node's name in error messages.
        parameters: Pika's connection parameters.
        is_ambiguous: Whether the host or virtual host may really be part of a password that has an
            unescaped slash. If so, neither may be shown.
        probe_queue: An empty quorum queue that the user may read, for `broker.queue_probe`.
    """

    label: str
    parameters: Any = field(repr=False)
    is_ambiguous: bool
    has_own_tls: bool  # by pika's URL parameter `ssl_options`
    probe_queue: str | None = None

    def parameters_at(self, address: str, seconds: float) -> Any:
        """Return pika's parameters for a login within `seconds`, at one of the node's addresses.

        Raises:
            UsageError: a file of the TLS settings cannot be used.
        """
        import pika

        parameters = copy.copy(self.parameters)
        parameters.host = address
        parameters.connection_attempts = 1
        parameters.socket_timeout = parameters.stack_timeout = seconds
        if (options := parameters.ssl_options) is not None:
            context = options.context if self.has_own_tls else _tls_context()
            name = options.server_hostname or self.parameters.host
            parameters.ssl_options = pika.SSLOptions(context, name)
        return parameters


def split_node_urls(text: str) -> list[str]:
    """Return the URLs of a cluster's nodes, which commas, semicolons or spaces separate."""
    return _URL_SEPARATOR.split(text.strip().rstrip(",;"))


def with_probe_queue(text: str, queue: str) -> str:
    """Return the nodes' URLs in `text`, changed so that their connections probe `queue`."""
    urls = (
        f"{url.partition('?')[0]}?{urlencode(_query(url) | {_PROBE_QUEUE: queue})}"
        for url in split_node_urls(text)
    )
    return ",".join(urls)


def strip_secrets(url: str) -> str:
    """Return a URL without its login and its query, which may hold a TLS key's password."""
    return re.sub(r"//.*@", "//", re.sub(r"[?&]ssl_options=.*", "", url)).partition("?")[0]


def parse_node_urls(text: str, name: str) -> list[BrokerNode]:
    """Return the nodes whose URLs are in `text`. RabbitMQ shows `name` for a connection.

    Raises:
        BrokerError: a URL is malformed.
        UsageError: a file of the TLS settings cannot be used.
    """
    return [_parse_node(url, number, name) for number, url in enumerate(split_node_urls(text), 1)]


def _parse_node(url: str, number: int, name: str) -> BrokerNode:
    """Parse one URL. Its `number` in the list is its label if its host may not be shown."""
    import ssl

    parameters = _parse_parameters(url)
    parameters.heartbeat = HEARTBEAT_SECONDS
    parameters.blocked_connection_timeout = _BLOCKED_SECONDS
    parameters.client_properties = {"connection_name": name}
    has_own_tls = parameters.ssl_options is not None and "ssl_options" in _query(url)
    if has_own_tls:  # its option `protocol` would turn these checks off
        parameters.ssl_options.context.verify_mode = ssl.CERT_REQUIRED
        parameters.ssl_options.context.check_hostname = True
    elif parameters.ssl_options is not None:
        _tls_context()  # a wrong setting is reported now, and not retried
    probe_queue = _query(url).get(_PROBE_QUEUE)
    # With an @ after the host, the host may be part of a password: the node `is_ambiguous`.
    if _AT_SIGN_AFTER_HOST.match(url):
        return BrokerNode(f"URL {number}", parameters, True, has_own_tls, probe_queue)
    host = f"[{parameters.host}]" if ":" in parameters.host else parameters.host
    return BrokerNode(f"{host}:{parameters.port}", parameters, False, has_own_tls, probe_queue)


def _parse_parameters(url: str) -> Any:
    """Return pika's parameters for `url`, after removing the options that pika does not know."""
    import pika

    if _UNESCAPED_CREDENTIALS.match(url):
        raise BrokerError(
            "TINYMLAAS_AMQP_URL: write a #, ? or / in the user's name or password as "
            "%23, %3F or %2F"
        )
    if _SEVERAL_HOSTS.match(url):
        raise BrokerError(
            "TINYMLAAS_AMQP_URL: write a whole URL for each host, like amqp://…@one,amqp://…@two"
        )
    query = _query(url)
    for parameter, variable in _VARIABLE_FOR_PARAMETER.items():
        if parameter in query:
            raise BrokerError(f"TINYMLAAS_AMQP_URL: remove {parameter}, and set {variable} instead")
    query.pop(_PROBE_QUEUE, None)
    mechanism = query.pop(_MECHANISM, "plain").lower()
    if mechanism not in ("plain", "external"):
        raise BrokerError(f"TINYMLAAS_AMQP_URL: {_MECHANISM} must be plain or external")
    try:
        if not url.startswith(("amqp://", "amqps://")):
            raise ValueError
        parameters = pika.URLParameters(f"{url.partition('?')[0]}?{urlencode(query)}")
    except OSError as error:
        raise BrokerError(
            f"TINYMLAAS_AMQP_URL: the files of its ssl_options cannot be used ({error.strerror}). "
            "Check their paths and permissions"
        ) from None
    except (ValueError, TypeError, IndexError, AttributeError, SyntaxError):
        form = "amqp://user:secret@host:port/%2F"
        # Without the cause, which quotes the URL.
        raise BrokerError(f"TINYMLAAS_AMQP_URL is not an AMQP URL; write it like {form}") from None
    if mechanism == "external":
        parameters.credentials = pika.credentials.ExternalCredentials()
    return parameters


def _query(url: str) -> dict[str, str]:
    return dict(parse_qsl(url.partition("#")[0].partition("?")[2]))


def _tls_context() -> Any:
    from tinymlaas.system import tls

    return tls.shared_context(tls.read_settings(client_certificate=True))
