"""Says how each configured service is reached: by which proxy, and with which CAs.

This module only reads settings. The farm check tests whether the connections work.
"""

from __future__ import annotations

import importlib.util
import os
from collections.abc import Callable, Iterator

from tinymlaas.contract.base import Model
from tinymlaas.contract.errors import TinymlaasError
from tinymlaas.system import settings, tls
from tinymlaas.system.observability.trace_settings import traces_wanted
from tinymlaas.system.routes import Route
from tinymlaas.system.secret_variables import read_secret


class Connection(Model):
    """How one service is reached. If its settings are not `ok`, `detail` says what is wrong."""

    service: str
    ok: bool
    detail: str


def list_connections() -> Iterator[Connection]:
    """Yield how each configured service is reached: HTTP API, RabbitMQ, S3, trace collector."""
    yield from describe_service("HTTP API", _api)
    if settings.is_farm_configured():
        yield from describe_service("RabbitMQ", _brokers, needs="pika")
        yield from describe_service("S3", _store, needs="boto3")
    yield from describe_service("traces", _collector, needs="requests")


def describe_service(
    service: str, find: Callable[[], Iterator[Route | str]], needs: str | None = None
) -> Iterator[Connection]:
    """Yield a `Connection` for each route that `find` yields, or a failed one if `find` raises.

    Nothing is yielded if the Python package `needs` is not installed.
    """
    if needs is not None and importlib.util.find_spec(needs) is None:
        return
    try:
        for way in find():
            if isinstance(way, Route) and way.is_secure:
                tls.shared_context(way.trust, "http")  # refuses unusable files
            detail = way.describe() if isinstance(way, Route) else way
            yield Connection(service=service, ok=True, detail=detail)
    except TinymlaasError as error:
        yield Connection(service=service, ok=False, detail=str(error))


def _api() -> Iterator[Route]:
    from tinymlaas.client.jobs.http.requests import route_to_farm

    if url := settings.api_url():
        yield route_to_farm(url)


def _brokers() -> Iterator[str]:
    from tinymlaas.broker.urls import parse_node_urls

    urls = read_secret(settings.AMQP_VARIABLE, os.environ)
    for node in parse_node_urls(urls, "doctor") if urls else ():
        if node.parameters.ssl_options is None:
            trust = "no TLS"
        elif node.has_own_tls:
            trust = "CAs of the URL's ssl_options"
        else:
            trust = tls.read_settings(client_certificate=True).describe()
        doubt = "; it has an @ after a /: write a / in a password as %2F" * node.is_ambiguous
        yield f"{node.label}, directly; {trust}{doubt}"


def _store() -> Iterator[Route]:
    from tinymlaas.storage.s3_client import S3ClientFactory

    yield S3ClientFactory(os.environ.get(settings.ENDPOINT_VARIABLE, "").strip(), None).route()


def _collector() -> Iterator[Route]:
    from tinymlaas.system.settings.traces import route_to_collector

    if traces_wanted(os.environ):
        yield route_to_collector()
