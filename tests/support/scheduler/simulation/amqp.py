"""A RabbitMQ node's side of a connection, in the frames of AMQP 0-9-1.

pika's codec encodes them. From rabbitmq.com/docs:

- access-control: which right each method needs.
- channels: an error closes the channel; an unknown delivery tag is one.
- confirms: an unroutable mandatory message is returned before it is confirmed.
- connection-blocked: during an alarm, nothing more is read from a connection that publishes.
- heartbeats: each side closes a connection after two or three silent intervals.

As seen with RabbitMQ 4.2.5, a node without the majority keeps its clients, lets new ones in and
opens channels, but confirms and delivers nothing.
"""

from __future__ import annotations

import re
import struct
from collections import deque
from collections.abc import Callable
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any

from pika import frame, spec

from tests.support.scheduler.simulation.network import END_OF_STREAM, Pipe, SimulatedSocket
from tests.support.scheduler.simulation.queues import (
    AmqpMessage,
    BrokerQueue,
    QueuedMessage,
    Subscriber,
)
from tests.support.scheduler.simulation.schedule import Kind
from tests.support.scheduler.simulation.threads import Call

if TYPE_CHECKING:
    from tests.support.scheduler.simulation.rabbitmq import Broker

_FRAME_START = struct.Struct(">BHL")  # type, channel and size
_CONTENT_START = struct.Struct(">HHQ")  # class, weight and size of the body
_FRAME_END = bytes([spec.FRAME_END])
_MAX_FRAME_BYTES = 128 << 10
_HEARTBEAT = frame.Heartbeat().marshal()
_HEARTBEAT_SECONDS = 10
_SILENCE_SECONDS = 25
_CAPABILITIES = ("basic.nack", "connection.blocked", "consumer_cancel_notify", "publisher_confirms")
_SERVER = {
    "product": "RabbitMQ",
    "version": "4.2.6",
    "capabilities": dict.fromkeys(_CAPABILITIES, True),
}
_WITHOUT_MAJORITY = (spec.Basic.Qos, spec.Confirm.Select, spec.Channel.Close, spec.Channel.CloseOk)
_ACCESS_REFUSED = 403
_NOT_FOUND = 404
_RESOURCE_LOCKED = 405
_PRECONDITION_FAILED = 406


class _ChannelError(Exception):
    """Has AMQP's reply code and text."""


@lru_cache(maxsize=2048)
def _decode_method(encoded_frame: bytes) -> Any:
    return frame.decode_frame(encoded_frame)[1].method


@lru_cache(maxsize=2048)
def _encode_method(channel: int, method: type, *arguments: object) -> bytes:
    return frame.Method(channel, method(*arguments)).marshal()


def _encode_frame(kind: int, channel: int, payload: bytes) -> bytes:
    return _FRAME_START.pack(kind, channel, len(payload)) + payload + _FRAME_END


def _encode_content(channel: int, method: Any, message: AmqpMessage) -> bytes:
    body = message.body
    header = _CONTENT_START.pack(spec.Basic.INDEX, 0, len(body)) + message.encoded_properties
    frames = [frame.Method(channel, method).marshal()]
    frames.append(_encode_frame(spec.FRAME_HEADER, channel, header))
    step = _MAX_FRAME_BYTES - _FRAME_START.size - len(_FRAME_END)
    for start in range(0, len(body), step):
        frames.append(_encode_frame(spec.FRAME_BODY, channel, body[start : start + step]))
    return b"".join(frames)


class Session:
    """The connection of `client` to `node`.

    Attributes:
        is_open: Whether the node has the connection.
        is_isolated: Whether the node lacks the majority.
        is_abandoned: Whether the majority has given the node up, and this session's messages to
            others.
        is_blocked: Whether an alarm keeps the node from reading.
    """

    def __init__(self, broker: Broker, client: SimulatedSocket, node: str) -> None:
        self.broker = broker
        self.world = broker.world
        self.client = client
        self.process = client.process
        self.link = client.link
        self.node = node
        self.is_open = True
        self.is_isolated = False
        self.is_abandoned = False
        self.is_blocked = False
        self.faults: dict[Kind, float] = {}
        self.up = client.up = Pipe(self.world, self._receive)
        self.down = Pipe(self.world, client.receive)
        self.channels: dict[int, Channel] = {}
        self._unread: deque[bytes] = deque()  # frames
        self._undelivered: list[bytes] = []  # from the majority, while the node is cut off
        self._heard_at = self._sent_at = self.world.now

    @property
    def is_clear(self) -> bool:
        """Whether the broker really serves this connection, which its process cannot know."""
        is_held_up = self.is_isolated or self.is_blocked or self.up.is_cut or self.down.is_cut
        return self.is_open and self.client.is_open and not is_held_up

    def send(self, data: bytes) -> None:
        if self.is_open:
            self._sent_at = self.world.now
            self.down.send(data)

    def send_from_majority(self, data: bytes) -> None:
        if self.is_isolated:
            self._undelivered.append(data)
        else:
            self.send(data)

    def tick(self) -> None:
        """Send and check heartbeats. Call this every second."""
        now = self.world.now
        if self.is_blocked:
            self._heard_at = now
        if now - self._heard_at > _SILENCE_SECONDS:
            self.close()
        elif now - self._sent_at >= _HEARTBEAT_SECONDS:
            self.send(_HEARTBEAT)

    def close(self) -> None:
        """Close the node's side. The majority learns of that only from a node that it reaches."""
        if self.is_open:
            self.down.send(END_OF_STREAM)
            self.is_open = False
            self.world.on_session_closed(self)
        if not self.is_isolated:
            self.broker.forget(self)

    def close_channels(self) -> None:
        for channel in self.channels.values():
            channel.release()

    def resume(self) -> None:
        """Go on with what has waited for the majority, or for the end of an alarm."""
        if not self.is_isolated:
            if self.is_abandoned or not self.is_open:
                self.close()
                return
            while self._undelivered:
                self.send(self._undelivered.pop(0))
            for channel in list(self.channels.values()):
                channel.work()
        if self.is_blocked and not self.broker.has_alarm:
            self.is_blocked = False
            self.send(_encode_method(0, spec.Connection.Unblocked))
            self._read_frames()

    def _receive(self, data: bytes) -> None:
        if not self.is_open:
            return
        self._heard_at = self.world.now
        if data == END_OF_STREAM:
            self.close()
        elif data.startswith(b"AMQP"):
            self.send(frame.Method(0, spec.Connection.Start(server_properties=_SERVER)).marshal())
        elif data != _HEARTBEAT:
            start = 0
            while start < len(data):
                size = _FRAME_START.unpack_from(data, start)[2]
                end = start + _FRAME_START.size + size + len(_FRAME_END)
                self._unread.append(data[start:end])
                start = end
            self._read_frames()

    def _read_frames(self) -> None:
        while self._unread and self.is_open and not self.is_blocked:
            encoded = self._unread.popleft()
            kind, number, _ = _FRAME_START.unpack_from(encoded)
            if kind == spec.FRAME_METHOD:
                self._on_method(number, _decode_method(encoded))
            elif kind != spec.FRAME_HEARTBEAT:
                self.channels[number].on_content(kind, encoded[_FRAME_START.size : -1])

    def _on_method(self, number: int, method: Any) -> None:
        match method:
            case spec.Channel.Open():
                self.channels[number] = Channel(self, number)
                self.send(_encode_method(number, spec.Channel.OpenOk))
            case _ if number:
                if number in self.channels:
                    self.channels[number].on_method(method)
                if isinstance(method, spec.Basic.Publish) and self.broker.has_alarm:
                    self.is_blocked = True
                    self.send(_encode_method(0, spec.Connection.Blocked, "low on memory"))
            case spec.Connection.StartOk():
                self.send(_encode_method(0, spec.Connection.Tune, 2047, _MAX_FRAME_BYTES, 60))
            case spec.Connection.Open():
                self.send(_encode_method(0, spec.Connection.OpenOk))
            case spec.Connection.Close():
                self.send(_encode_method(0, spec.Connection.CloseOk))
                self.close()


class Channel:
    """Carries out the methods of one channel, in their order."""

    def __init__(self, session: Session, number: int) -> None:
        self.session = session
        self._number = number
        self._world = session.world
        self._host = session.broker.host
        self._rights = session.process.rights.broker
        self._steps: deque[tuple[Any, Call]] = deque()
        self._is_closing = False
        self._prefetch = 0
        self._subscribers: dict[str, Subscriber] = {}
        self._unacked: dict[int, tuple[Subscriber, QueuedMessage]] = {}
        self._delivery_tag = 0
        self._is_confirming = False
        self._publish_tag = 0
        self._unsent_confirms = 0
        # The message that is being received.
        self._publish: Any = None
        self._properties = b""
        self._body = b""
        self._body_size = 0

    def on_method(self, method: Any) -> None:
        if isinstance(method, spec.Basic.Publish):
            self._publish = method
        else:
            self._add_step(method, partial(_HANDLERS[type(method)], self, method))

    def on_content(self, kind: int, payload: bytes) -> None:
        if kind == spec.FRAME_HEADER:
            self._body_size = _CONTENT_START.unpack_from(payload)[2]
            self._properties = payload[_CONTENT_START.size :]
            self._body = b""
        else:
            self._body += payload
        if len(self._body) == self._body_size:
            method = self._publish
            message = AmqpMessage(method.exchange, method.routing_key, self._body, self._properties)
            self._add_step(method, partial(self._on_publish, message, method.mandatory))

    def _add_step(self, method: Any, step: Call) -> None:
        self._steps.append((method, step))
        self.work()

    def work(self) -> None:
        while self._steps:
            method, step = self._steps[0]
            if self.session.is_isolated and (
                self._subscribers or not isinstance(method, _WITHOUT_MAJORITY)
            ):
                return
            self._steps.popleft()
            if self._is_closing and not isinstance(
                method, spec.Channel.Close | spec.Channel.CloseOk
            ):
                continue
            try:
                step()
            except _ChannelError as error:
                code, text = error.args
                is_deleted = code == _NOT_FOUND and self._host.has_lost_queue
                if code != _RESOURCE_LOCKED and self.session.link != "declare" and not is_deleted:
                    self._world.fail(f"RabbitMQ closes a channel of {self.session.link}: {text}")
                self._is_closing = True
                self.release()
                self._reply(spec.Channel.Close, code, text, 0, 0)

    def release(self) -> None:
        """End the subscriptions, and put back what is not acknowledged."""
        queues = dict.fromkeys(subscriber.queue for subscriber in self._subscribers.values())
        for subscriber in self._subscribers.values():
            subscriber.queue.subscribers.remove(subscriber)
        self._subscribers.clear()
        while self._unacked:
            _, (subscriber, queued) = self._unacked.popitem()
            self._host.settle(subscriber, queued, "requeue")
            queues[subscriber.queue] = None
        for queue in queues:
            self._host.deliver(queue)

    def cancel(self, subscriber: Subscriber) -> None:
        """End a subscription whose queue is gone."""
        del self._subscribers[subscriber.tag]
        cancellation = _encode_method(self._number, spec.Basic.Cancel, subscriber.tag, True)
        self.session.send_from_majority(cancellation)

    def deliver(self, subscriber: Subscriber, queued: QueuedMessage) -> None:
        self._delivery_tag += 1
        if subscriber.needs_acks:
            self._unacked[self._delivery_tag] = subscriber, queued
        message = queued.message
        if queued.deliveries:
            message = message.with_headers({"x-delivery-count": queued.deliveries})
        method = spec.Basic.Deliver(
            subscriber.tag, self._delivery_tag, queued.deliveries > 0, message.exchange, message.key
        )
        self.session.send_from_majority(_encode_content(self._number, method, message))

    def _reply(self, method: type, *arguments: object) -> None:
        self.session.send(_encode_method(self._number, method, *arguments))

    def _check_right(self, name: str, *patterns: str) -> None:
        if not any(re.search(pattern, name or "amq.default") for pattern in patterns):
            raise _ChannelError(_ACCESS_REFUSED, f"ACCESS_REFUSED - access to '{name}' refused")

    def _find_queue(self, name: str) -> BrokerQueue:
        if name not in self._host.queues:
            raise _ChannelError(_NOT_FOUND, f"NOT_FOUND - no queue '{name}'")
        queue = self._host.queues[name]
        if queue.owner not in (None, self.session):
            raise _ChannelError(_RESOURCE_LOCKED, f"RESOURCE_LOCKED - queue '{name}'")
        return queue

    def _on_close(self, method: Any) -> None:
        self.release()
        if isinstance(method, spec.Channel.Close):
            self._send_confirms()
            self._reply(spec.Channel.CloseOk)
        self._is_closing = True

    def _on_exchange_declare(self, method: spec.Exchange.Declare) -> None:
        if not method.passive:
            self._check_right(method.exchange, self._rights.configure)
            self._host.exchanges.add(method.exchange)
        elif method.exchange not in self._host.exchanges:
            raise _ChannelError(_NOT_FOUND, f"NOT_FOUND - no exchange '{method.exchange}'")
        self._reply(spec.Exchange.DeclareOk)

    def _on_queue_declare(self, method: spec.Queue.Declare) -> None:
        name = method.queue or f"amq.gen-{self._world.next_number():09}"
        if not method.passive:
            self._check_right(name, self._rights.configure)
            if name not in self._host.queues:
                owner = self.session if method.exclusive else None
                self._host.queues[name] = BrokerQueue(name, method.arguments or {}, owner)
        queue = self._find_queue(name)
        if not method.passive and queue.arguments != (method.arguments or {}):
            raise _ChannelError(_PRECONDITION_FAILED, f"PRECONDITION_FAILED - queue '{name}'")
        self._reply(spec.Queue.DeclareOk, name, len(queue.ready), len(queue.subscribers))

    def _on_bind(self, method: Any) -> None:
        self._check_right(method.queue, self._rights.write)
        self._check_right(method.exchange, self._rights.read)
        if isinstance(method, spec.Queue.Bind):
            self._host.bind(
                method.exchange, method.routing_key, self._find_queue(method.queue).name
            )
            self._reply(spec.Queue.BindOk)
        else:
            self._host.unbind(method.exchange, method.routing_key, method.queue)
            self._reply(spec.Queue.UnbindOk)

    def _on_purge(self, method: spec.Queue.Purge) -> None:
        self._check_right(method.queue, self._rights.read)
        ready = self._find_queue(method.queue).ready
        if not method.nowait:
            self._reply(spec.Queue.PurgeOk, len(ready))
        ready.clear()

    def _on_qos(self, method: spec.Basic.Qos) -> None:
        self._prefetch = method.prefetch_count
        self._reply(spec.Basic.QosOk)

    def _on_consume(self, method: spec.Basic.Consume) -> None:
        self._check_right(method.queue, self._rights.read)
        queue = self._find_queue(method.queue)
        tag = method.consumer_tag
        self._subscribers[tag] = Subscriber(self, queue, tag, self._prefetch, not method.no_ack)
        queue.subscribers.append(self._subscribers[tag])
        self._world.on_subscribed(self._subscribers[tag])
        if not method.nowait:
            self._reply(spec.Basic.ConsumeOk, tag)
        self._host.deliver(queue)

    def _on_get(self, method: spec.Basic.Get) -> None:
        self._check_right(method.queue, self._rights.read)
        queue = self._find_queue(method.queue)
        self._host.deliver(queue)  # which drops what has expired
        if not queue.ready:
            self._reply(spec.Basic.GetEmpty)
            return
        queued = queue.ready.popleft()
        queue.unacked[queued] = None
        self._delivery_tag += 1
        self._unacked[self._delivery_tag] = Subscriber(self, queue, "", 1, True, unacked=1), queued
        message = queued.message
        answer = spec.Basic.GetOk(
            self._delivery_tag,
            queued.deliveries > 0,
            message.exchange,
            message.key,
            len(queue.ready),
        )
        queued.deliveries += 1
        self.session.send_from_majority(_encode_content(self._number, answer, message))

    def _on_cancel(self, method: spec.Basic.Cancel) -> None:
        if not method.nowait:
            self._reply(spec.Basic.CancelOk, method.consumer_tag)
        if (subscriber := self._subscribers.pop(method.consumer_tag, None)) is not None:
            subscriber.queue.subscribers.remove(subscriber)
            self._host.deliver(subscriber.queue)

    def _on_settle(self, method: Any) -> None:
        tags = [method.delivery_tag]
        if method.delivery_tag not in self._unacked:
            raise _ChannelError(_PRECONDITION_FAILED, "PRECONDITION_FAILED - unknown delivery tag")
        if getattr(method, "multiple", False):
            tags = [tag for tag in self._unacked if tag <= method.delivery_tag]
        verdict = "ack"
        if not isinstance(method, spec.Basic.Ack):
            verdict = "requeue" if method.requeue else "reject"
        for tag in tags:
            subscriber, queued = self._unacked.pop(tag)
            self._host.settle(subscriber, queued, verdict)
            self._host.deliver(subscriber.queue)

    def _on_confirm_select(self, _: object) -> None:
        self._is_confirming = True
        self._reply(spec.Confirm.SelectOk)

    def _on_publish(self, message: AmqpMessage, is_mandatory: bool) -> None:
        self._check_right(message.exchange, self._rights.write)
        if message.exchange not in self._host.exchanges:
            raise _ChannelError(_NOT_FOUND, f"NOT_FOUND - no exchange '{message.exchange}'")
        faults = self.session.faults
        if Kind.NACK in faults and self._is_confirming and self._is_refused(message):
            self._send_confirms()
            self._publish_tag += 1
            self._reply(spec.Basic.Nack, self._publish_tag)
            return
        if not self._host.publish(message) and is_mandatory:
            returned = spec.Basic.Return(312, "NO_ROUTE", message.exchange, message.key)
            self.session.send(_encode_content(self._number, returned, message))
        if Kind.REPEAT in faults and is_mandatory:
            self._world.after(faults[Kind.REPEAT], partial(self._host.publish, message))
        if self._is_confirming:
            self._publish_tag += 1
            self._unsent_confirms += 1
            if self._unsent_confirms == 1:
                self._world.after(0.0, self._send_confirms)

    def _is_refused(self, message: AmqpMessage) -> bool:
        """Return whether a queue refuses the message, as one does while it elects its leader."""
        queues = self._host.route(message)
        may_refuse = any(queue.arguments.get("x-overflow") == "reject-publish" for queue in queues)
        return may_refuse and self._world.rng.random() < 0.5

    def _send_confirms(self) -> None:
        if self._unsent_confirms and not self._is_closing:
            self._reply(spec.Basic.Ack, self._publish_tag, self._unsent_confirms > 1)
        self._unsent_confirms = 0


_HANDLERS: dict[type, Callable[[Channel, Any], None]] = {
    spec.Channel.Close: Channel._on_close,
    spec.Channel.CloseOk: Channel._on_close,
    spec.Exchange.Declare: Channel._on_exchange_declare,
    spec.Queue.Declare: Channel._on_queue_declare,
    spec.Queue.Bind: Channel._on_bind,
    spec.Queue.Unbind: Channel._on_bind,
    spec.Queue.Purge: Channel._on_purge,
    spec.Basic.Qos: Channel._on_qos,
    spec.Basic.Consume: Channel._on_consume,
    spec.Basic.Get: Channel._on_get,
    spec.Basic.Cancel: Channel._on_cancel,
    spec.Basic.Ack: Channel._on_settle,
    spec.Basic.Nack: Channel._on_settle,
    spec.Basic.Reject: Channel._on_settle,
    spec.Confirm.Select: Channel._on_confirm_select,
}
