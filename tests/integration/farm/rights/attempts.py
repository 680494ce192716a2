"""Generates all that a tenant can try on the queues, exchanges and objects of one `owner`.

Each function returns the attempts that succeeded. Run with the owner's own credentials, it shows
that the attempts can succeed at all.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from itertools import product
from typing import Any

import pika
from botocore.exceptions import ClientError
from pika.exceptions import AMQPConnectionError, ChannelClosedByBroker

from tinymlaas.broker.topology import CANCEL_KEY, COMPILE_KEY, STATUS_KEY, Names
from tinymlaas.contract.job.delivery import tenant_queue_prefix
from tinymlaas.storage import keys

_REFUSED, _LOCKED = 403, 405
_QUEUE_TYPES = ("classic", "quorum")
_Attempt = Callable[[Any], object]


def can_log_in(url: str) -> bool:
    """Return whether RabbitMQ accepts the user; raise if it is not reached."""
    try:
        pika.BlockingConnection(pika.URLParameters(url)).close()
    except pika.exceptions.ProbableAuthenticationError:
        return False
    return True


def is_closed_by_broker(connection: Any) -> bool:
    """Return whether a connection that was open ends within a minute."""
    try:
        connection.sleep(60)
    except AMQPConnectionError:
        return True
    return False


def _own_name(owner: str, names: Names, kind: str) -> str:
    return f"{tenant_queue_prefix(owner)}{names.prefix}{kind}"


@contextlib.contextmanager
def queues_of(url: str, owner: str, names: Names) -> Iterator[None]:
    """Give the owner a queue of each kind, and an exchange; the durable ones stay afterwards."""
    with pika.BlockingConnection(pika.URLParameters(f"{url}?heartbeat=0")) as connection:
        channel = connection.channel()
        for kind in _QUEUE_TYPES:
            queue = _own_name(owner, names, kind)
            channel.queue_declare(queue, durable=True, arguments={"x-queue-type": kind})
        channel.queue_declare(f"reply.{names.prefix}{owner}", exclusive=True)
        channel.exchange_declare(_own_name(owner, names, "exchange"), "fanout", durable=True)
        yield


def broker_attempts(owner: str, names: Names) -> dict[str, _Attempt]:
    """Return the attempts by their descriptions. Those that delete come last."""
    queues = {kind: _own_name(owner, names, kind) for kind in _QUEUE_TYPES}
    queues["exclusive"] = f"reply.{names.prefix}{owner}"
    exchange = _own_name(owner, names, "exchange")

    def listen(channel: Any, source: str, key: str) -> None:
        channel.queue_bind(channel.queue_declare("", exclusive=True).method.queue, source, key)

    def relay(channel: Any, source: str, key: str) -> None:
        channel.exchange_declare(f"reply.{names.prefix}relay", "fanout")
        channel.exchange_bind(f"reply.{names.prefix}relay", source, key)
        channel.exchange_delete(f"reply.{names.prefix}relay")

    def publish(channel: Any, target: str, key: str) -> None:
        channel.basic_publish(target, key, b"not a message")

    routes: list[tuple[Any, str, str]] = [
        *product(
            [listen, relay], [names.results, names.rollout_events], [f"{owner}.#", "#", "*.*.done"]
        ),
        *product([listen, relay, publish], [exchange], ["any"]),
        *(
            (use, names.requests, f"{verb}.{owner}")
            for use, verb in product([listen, publish], (COMPILE_KEY, CANCEL_KEY, STATUS_KEY))
        ),
        *product([publish], [names.results, names.rollout_events], [f"{owner}.job.done"]),
        *product([listen, publish], [names.wakes], [owner]),
        *product([publish], [""], queues.values()),
    ]
    found: dict[str, _Attempt] = {
        f"{use.__name__} {place.removeprefix(names.prefix)} {key}": (
            lambda channel, use=use, place=place, key=key: use(channel, place, key)
        )
        for use, place, key in routes
    }
    found["take a name"] = lambda channel: channel.queue_declare(f"{exchange}2", exclusive=True)
    on_queue: dict[str, Callable[[Any, str], object]] = {
        "get": lambda channel, queue: channel.basic_get(queue),
        "consume": lambda channel, queue: channel.basic_consume(queue, print),
        "bind": lambda channel, queue: channel.queue_bind(queue, names.results, f"{owner}.x"),
        "unbind": lambda channel, queue: channel.queue_unbind(queue, names.results, f"{owner}.x"),
        "purge": lambda channel, queue: channel.queue_purge(queue),
        "delete": lambda channel, queue: channel.queue_delete(queue),
    }
    for (verb, use), (kind, queue) in product(on_queue.items(), queues.items()):
        found[f"{verb} {kind} queue"] = lambda channel, use=use, queue=queue: use(channel, queue)
    found["delete exchange"] = lambda channel: channel.exchange_delete(exchange)
    return found


def allowed_on_broker(url: str, owner: str, names: Names) -> set[str]:
    """Return what the user of `url` can do with the queues and events of `owner`."""
    if not can_log_in(url):
        return set()
    found = set()
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        for what, attempt in broker_attempts(owner, names).items():
            try:
                with connection.channel() as channel:
                    channel.confirm_delivery()
                    attempt(channel)
                found.add(what)
            except ChannelClosedByBroker as error:
                if error.reply_code not in (_REFUSED, _LOCKED):
                    raise
    return found


def s3_client(endpoint: str, key: str, secret: str) -> Any:
    """Return boto3's client, which repeats no request."""
    import boto3
    from botocore.config import Config

    config = Config(
        s3={"addressing_style": "path"},
        retries={"total_max_attempts": 1},
        request_checksum_calculation="when_required",
    )
    return boto3.client(
        "s3",
        endpoint_url=endpoint,
        aws_access_key_id=key,
        aws_secret_access_key=secret,
        region_name="us-east-1",
        config=config,
    )


def is_allowed_in_bucket(request: Callable[[], Any]) -> bool:
    """Return whether S3 carries out a request, or at least tells that nothing is there."""
    try:
        answer = request()
    except ClientError as error:
        status = error.response["ResponseMetadata"]["HTTPStatusCode"]
        if status not in {403, 404}:
            raise
        return status == 404
    return not (isinstance(answer, dict) and answer.get("Errors"))


def paths_of(owner: str) -> list[str]:
    """Return a path in each of the owner's folders, and in those with rights of their own."""
    inner = (f"tenants/{owner}/{each}/" for each in ("blobs", "modules", "history", "usage"))
    return [f"{prefix}tried" for prefix in (*keys.tenant_prefixes(owner), *inner)]


def allowed_in_bucket(s3: Any, user: str, owner: str, operator: Any) -> set[str]:
    """Return what the tenant `user` can do with the owner's objects, which `operator` creates."""
    bucket, own = {"Bucket": "tinymlaas"}, f"fleets/{user}/copied"
    operator.put_object(**bucket, Key=own, Body=b"own")

    def copy(source: str, target: str) -> Any:
        return s3.copy_object(**bucket, Key=target, CopySource={**bucket, "Key": source})

    attempts: dict[str, Callable[[str], Any]] = {
        "get": lambda path: s3.get_object(**bucket, Key=path)["Body"].read(),
        "head": lambda path: s3.head_object(**bucket, Key=path),
        "list": lambda path: s3.list_objects_v2(**bucket, Prefix=path.removesuffix("tried")),
        "copy from": lambda path: copy(path, own),
        "copy to": lambda path: copy(own, path),
        "put": lambda path: s3.put_object(**bucket, Key=path, Body=b"other"),
        "upload in parts": lambda path: s3.create_multipart_upload(**bucket, Key=path),
        "delete": lambda path: s3.delete_object(**bucket, Key=path),
        "delete many": lambda path: s3.delete_objects(
            **bucket, Delete={"Objects": [{"Key": path}]}
        ),
    }
    found = set()
    for path in paths_of(owner):
        operator.put_object(**bucket, Key=path, Body=b"private")
        for verb, attempt in attempts.items():
            if is_allowed_in_bucket(lambda attempt=attempt, path=path: attempt(path)):
                found.add(f"{verb} {path}")
    return found
