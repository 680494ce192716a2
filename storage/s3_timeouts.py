"""Makes botocore follow `storage.attempts`, with timeouts that suit each request's size.

By itself, botocore has one timeout for all requests. It also stops retrying once a quota is used
up, which only successes refill: after an outage, a slow store would get only first attempts.
"""

from __future__ import annotations

import contextlib
import random
import re
import sys
import time
from collections.abc import Mapping
from typing import Any
from urllib.parse import urlsplit

from botocore import awsrequest
from botocore.retries import standard

from tinymlaas.storage.attempts import StoreAttempts

TRANSFER_SECONDS = 60.0  # without any progress, and for requests that make the server work
_MIN_BYTES_PER_SECOND = 8 << 10  # a body that is sent may still be in buffers on its way
_MAX_SMALL_BYTES = 64 << 10  # the time of a larger upload tells nothing about the latency


def replace_retry_rule(client: Any, attempts: StoreAttempts) -> None:
    """Have an S3 client repeat the requests that botocore would, as often as `attempts` says."""
    adapter = standard.RetryEventAdapter()
    conditions = standard.StandardRetryConditions(max_attempts=sys.maxsize)
    throttling = standard.ThrottledRetryableChecker()

    def choose_pause(**event: Any) -> float | None:
        context = adapter.create_retry_context(**event)
        if not conditions.is_retryable(context):
            return None
        return attempts.pause_after(
            context.attempt_number,
            jitter=random.random(),  # noqa: S311 - no secret
            is_throttled=throttling.is_retryable(context),
        )

    client.meta.events.unregister("needs-retry.s3", unique_id="retry-config-s3")
    client.meta.events.register("needs-retry.s3", choose_pause)


def is_long_request(method: str, url: str) -> bool:
    """Return whether a request makes the server work for longer than one object does."""
    if method == "POST" or "?" in url:  # a listing, a batch, an upload in parts, or a token
        return True
    # A whole bucket, since each of our objects is in a folder.
    return method in ("PUT", "DELETE") and "/" not in urlsplit(url).path.strip("/")


class _TimedConnection(awsrequest.AWSConnection):  # type: ignore[misc]
    """Waits as `attempts` says for an answer to begin, and longer while a body is on its way."""

    attempts: StoreAttempts

    def request(
        self, method: str, url: str, *, headers: Mapping[str, object], **options: Any
    ) -> Any:
        # botocore writes the number of the attempt into this header.
        attempt = re.search(r"attempt=(\d+)", str(headers.get("amz-sdk-request")))
        size = re.search(r"\d+", str(headers.get("Content-Length")))
        self._attempt = int(attempt[1]) if attempt else 1
        self._body_bytes = int(size[0]) if size else 0
        self._is_long = is_long_request(method, url)
        return super().request(method, url, headers=headers, **options)

    def _send_output(self, *arguments: Any, **options: Any) -> None:
        super()._send_output(*arguments, **options)
        self.sock.settimeout(TRANSFER_SECONDS)  # urllib3 leaves the time-out for connecting

    def _answer_seconds(self) -> float:
        seconds = TRANSFER_SECONDS if self._is_long else self.attempts.answer_seconds(self._attempt)
        return seconds + min(self._body_bytes / _MIN_BYTES_PER_SECOND, TRANSFER_SECONDS)

    def getresponse(self) -> Any:
        sock = self.sock  # the connection forgets it if the server announces its end
        self.timeout = self._answer_seconds()  # for urllib3 2, and the next line for urllib3 1
        sock.settimeout(self.timeout)
        sent_at = time.monotonic()
        try:
            response = super().getresponse()
        except OSError:
            self.attempts.on_no_answer(self._attempt, time.monotonic() - sent_at)
            raise
        if not self._is_long and self._body_bytes <= _MAX_SMALL_BYTES:
            self.attempts.on_answer(time.monotonic() - sent_at)
        with contextlib.suppress(OSError):
            sock.settimeout(TRANSFER_SECONDS)
        return response


def make_pool_classes(shared: StoreAttempts) -> dict[str, type]:
    """Return urllib3's pool class for each scheme, whose connections all use `shared`."""

    class HttpPool(awsrequest.AWSHTTPConnectionPool):  # type: ignore[misc]
        class ConnectionCls(_TimedConnection, awsrequest.AWSHTTPConnection):  # type: ignore[misc]
            attempts = shared

    class HttpsPool(awsrequest.AWSHTTPSConnectionPool):  # type: ignore[misc]
        class ConnectionCls(_TimedConnection, awsrequest.AWSHTTPSConnection):  # type: ignore[misc]
            attempts = shared

    return {"http": HttpPool, "https": HttpsPool}
