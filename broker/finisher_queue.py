"""Passes work from the active scheduler to the standby replicas, and their answers back.

The queue only spreads load. The job's request stays unacknowledged meanwhile, and the active
scheduler does the work itself if no answer comes. So nothing here is confirmed or repeated, and a
farm works without the queue.

A finisher whose request to the store fails returns the work, and takes none for `_PAUSE_SECONDS` or
until the store answers. If all finishers are silent for `_SILENCE_SECONDS`, the active scheduler
does all the work for `_PAUSE_SECONDS`.
"""

from __future__ import annotations

import contextlib
import itertools
import logging
import queue
import secrets
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

from tinymlaas.broker.link import Reconnector, SetupStep
from tinymlaas.broker.topology import FINISHER_SECONDS, Names, finisher_queue
from tinymlaas.contract.errors import StoreError

_AT_ONCE = 40  # as many as the active scheduler has threads that wait for answers
_POLL_SECONDS = 1.0
_SILENCE_SECONDS = 10.0  # without any answer; then the finishers count as hanging
_PAUSE_SECONDS = 30.0
_MAX_WORK_BYTES = 12 << 20  # RabbitMQ 4 takes 16 MiB by default
_NO_ANSWER = b""
_log = logging.getLogger(__name__)


class FinisherQueue(Reconnector):
    """The RabbitMQ queue by which the active scheduler gives storage work to standby replicas.

    A replica that takes such work is called a finisher. Any thread may use this object.

    Attributes:
        finishers: How many replicas take work from this scheduler; 0 on a standby.
    """

    def __init__(
        self,
        url: str,
        names: Names,
        perform: Callable[[bytes], bytes],
        is_standby: Callable[[], bool],
        silence_seconds: float = _SILENCE_SECONDS,
    ) -> None:
        """Set up the queue without connecting; `open` connects.

        While `is_standby()` is true, this scheduler takes work from the queue and passes it to
        `perform`, which returns the answer.

        Raises:
            BrokerError: the URL is malformed.
        """
        super().__init__(url, "finisher")
        self.finishers = 0
        self._queue = finisher_queue(names)
        self._perform = perform
        self._is_standby = is_standby
        self._silence_seconds = silence_seconds
        self._answered_at = 0.0
        self._threads = ThreadPoolExecutor(_AT_ONCE, "finisher")
        self._answer_queue = ""
        self._consumer_tag: str | None = None
        self._numbers = itertools.count()
        self._waiting: dict[str, queue.SimpleQueue[bytes]] = {}  # by correlation id
        # The ends of the pauses as the active scheduler and as a finisher, in monotonic seconds.
        self._sending_paused_until = 0.0
        self._taking_paused_until = 0.0

    def delegate(self, encode: Callable[[], bytes]) -> bytes | None:
        """Send work to a standby scheduler, and wait for its answer.

        `encode` returns the work as bytes. A result of None means that the caller must do the work
        itself, although a standby may have done it too.
        """
        if (
            not self.finishers
            or self.alarm is not None
            or time.monotonic() < self._sending_paused_until
        ):
            return None
        body = encode()
        if len(body) > _MAX_WORK_BYTES:
            return None
        correlation_id = str(next(self._numbers))
        answers = self._waiting[correlation_id] = queue.SimpleQueue[bytes]()
        try:
            if not self.call_on_io_thread(
                partial(self._publish, self._queue.name, correlation_id, body)
            ):
                return None
            return self._await_answer(answers) or None
        finally:
            del self._waiting[correlation_id]

    def _await_answer(self, answers: queue.SimpleQueue[bytes]) -> bytes:
        """Wait about `FINISHER_SECONDS` at most for a standby's answer; empty if none comes.

        If no standby has recently answered any work, the wait ends sooner and delegation pauses.
        """
        deadline = time.monotonic() + FINISHER_SECONDS
        while time.monotonic() < deadline:
            with contextlib.suppress(queue.Empty):
                return answers.get(timeout=self._silence_seconds)
            if time.monotonic() - self._answered_at >= self._silence_seconds:
                self._sending_paused_until = time.monotonic() + _PAUSE_SECONDS
                break
        _log.warning("no standby scheduler has answered in time; this scheduler does the work")
        return _NO_ANSWER

    def close(self) -> None:
        """Disconnect. RabbitMQ gives unanswered work to another finisher."""
        super().close()
        self._threads.shutdown(wait=False, cancel_futures=True)

    def _channel_setup_steps(self) -> Sequence[SetupStep]:
        # A cluster may keep the exclusive queue of a lost node, so each connection has a new name.
        self._answer_queue = f"{self._queue.name}.{secrets.token_hex(16)}"

        def declare(channel: Any, go_on: Callable[..., None]) -> None:
            channel.add_on_cancel_callback(lambda _: self._close_connection())
            channel.queue_declare(self._answer_queue, exclusive=True, callback=go_on)

        def consume(channel: Any, go_on: Callable[..., None]) -> None:
            channel.basic_consume(
                self._answer_queue, self._on_answer, auto_ack=True, callback=go_on
            )

        def limit(channel: Any, go_on: Callable[..., None]) -> None:
            channel.basic_qos(prefetch_count=_AT_ONCE, callback=go_on)

        return [self._declare_work_queue, declare, consume, limit]

    def _declare_work_queue(self, channel: Any, go_on: Callable[..., None]) -> None:
        if channel.is_open:
            arguments = self._queue.arguments
            channel.queue_declare(
                self._queue.name, durable=True, arguments=arguments, callback=go_on
            )

    def _on_ready(self) -> None:
        self._count_consumers()

    def _count_consumers(self) -> None:
        """Declare the queue again. RabbitMQ answers with the number of its consumers."""
        self._declare_work_queue(self._channel, self._on_consumers_counted)

    def _on_consumers_counted(self, frame: Any) -> None:
        """Take work only while on standby, update the count of finishers, and poll again soon."""
        if not self._channel.is_open:
            return
        is_standby = self._is_standby()
        is_taking = self._consumer_tag is not None
        should_take = is_standby and time.monotonic() >= self._taking_paused_until
        if should_take and not is_taking:
            self._consumer_tag = self._channel.basic_consume(self._queue.name, self._on_work)
        elif is_taking and not should_take:
            self._channel.basic_cancel(self._consumer_tag)
            self._consumer_tag = None
        # The count includes this scheduler if it was still taking work when it asked.
        self._set_finishers(0 if is_standby else max(0, frame.method.consumer_count - is_taking))
        self._connection.ioloop.call_later(_POLL_SECONDS, self._count_consumers)

    def _on_connection_lost(self) -> None:
        self._consumer_tag = None
        self._set_finishers(0)

    def _set_finishers(self, count: int) -> None:
        """Record the number of finishers. If there is none, end all waits for an answer."""
        self.finishers = count
        if not count:
            for answers in list(self._waiting.values()):
                answers.put(_NO_ANSWER)

    def _publish(self, to: str, name: str, body: bytes) -> None:
        """Send work or an answer to the queue `to`, with `name` as its correlation id."""
        import pika

        if self._channel is not None and self._channel.is_open:
            properties = pika.BasicProperties(reply_to=self._answer_queue, correlation_id=name)
            self._channel.basic_publish("", to, body, properties)

    def _on_answer(self, channel: Any, method: Any, properties: Any, body: bytes) -> None:
        self._answered_at = time.monotonic()
        if (answers := self._waiting.get(properties.correlation_id)) is not None:
            answers.put(body)

    def _on_work(self, channel: Any, method: Any, properties: Any, body: bytes) -> None:
        def send(answer: bytes) -> None:
            if channel.is_open:
                self._publish(properties.reply_to or "", properties.correlation_id, answer)
                channel.basic_ack(method.delivery_tag)

        self._threads.submit(lambda: self.call_on_io_thread(partial(send, self._try_work(body))))

    def _try_work(self, body: bytes) -> bytes:
        """Do a piece of work and return its answer. After an error the answer is empty.

        The sender then does the work itself, and reports the error if it meets it too. After a
        StoreError, this replica takes no work for a while.
        """
        try:
            return self._perform(body)
        except StoreError as error:  # perhaps only this replica cannot reach the store
            _log.warning("this finisher pauses", extra={"reason": str(error)})
            self._taking_paused_until = time.monotonic() + _PAUSE_SECONDS
        except Exception:  # also work of a newer version
            _log.exception("this standby scheduler failed at a task; the active one will do it")
        return _NO_ANSWER
