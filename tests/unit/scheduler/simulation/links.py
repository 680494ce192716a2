"""Stands in for the classes that drive pika. The product's `ConnectionHealth` judges each link."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache, partial

from tests.unit.scheduler.simulation.rabbitmq import Connection, Subscriber
from tests.unit.scheduler.simulation.schedule import Kind
from tests.unit.scheduler.simulation.threads import Call, Queue, current_process, sleep
from tinymlaas.broker.consumer import Subscription
from tinymlaas.broker.health import FIRST_PROBE_SECONDS, PATIENT, ConnectionHealth, Traffic, Verdict
from tinymlaas.broker.lock import LockQueues
from tinymlaas.broker.nodes import LONG_SECONDS
from tinymlaas.broker.publisher import Confirmed, Message
from tinymlaas.contract.job.delivery import AckToken, Delivery

_LOCK_RENEWAL_SECONDS = 10.0
make_traffic = cache(Traffic)  # there are few values, and thousands of ticks


class Link:
    """A connection that is opened again whenever it is lost, like `broker.link.Reconnector`."""

    is_working = property(lambda self: self.is_ready)

    def __init__(self, name: str) -> None:
        self.name = name
        self.is_ready = False
        self.lacks_majority = False
        self.alarm: str | None = None
        self.epoch = 0
        self.connection: Connection | None = None
        self._process = current_process()
        self._world = self._process.world
        self._broker = self._world.broker
        self._health = ConnectionHealth(PATIENT)
        self._is_suspended = False
        self._is_closed = False
        self._losses = Queue()

    @property
    def is_clear(self) -> bool:
        """Whether the broker really serves this link, which its process cannot know."""
        return self.is_ready and self.connection.is_served and not self.connection.up.is_unread

    def open(self) -> None:
        self._process.on_death.append(self.close)
        self._process.spawn(self._run)

    def close(self) -> None:
        self._is_closed = True
        self._disconnect()

    def set_suspended(self, is_suspended: bool) -> None:
        self._is_suspended = is_suspended
        if is_suspended:
            self._disconnect()

    def _disconnect(self) -> None:
        if self.connection is not None:
            self.connection.close()

    def _may_connect(self) -> bool:
        return not (self._is_suspended or self._is_closed)

    def _run(self) -> None:
        pause = 0.1
        while not self._is_closed:
            if not self._may_connect():
                sleep(0.5)
                continue
            if self._log_in():
                self._serve()
                pause = 0.1
            sleep(pause * self._world.rng.uniform(0.5, 1.0))
            pause = min(2 * pause, 5.0)

    def _log_in(self) -> bool:
        for seconds in FIRST_PROBE_SECONDS:
            if not self._reach_node():
                self.lacks_majority = False
                return False
            answers = Queue()
            self.connection.ask(answers.put)
            if answers.wait(seconds):
                self.lacks_majority = False
                return self.connection.is_open
            self._disconnect()
        self.lacks_majority = True
        return False

    def _reach_node(self) -> bool:
        if not self._broker.running_nodes or not self._may_connect():
            return False
        made = self.connection = self._broker.connect(self._process, self.name)
        if made.up.is_cut or made.down.is_cut or made.down.delay > LONG_SECONDS:
            sleep(LONG_SECONDS)
            made.close()
        return made.is_open and made.is_served

    def _serve(self) -> None:
        self.connection.on_closed = self._on_lost
        self.epoch += 1
        self._health = ConnectionHealth(PATIENT)
        self._set_up()
        self._process.open_links.append(self)
        self._losses.get()

    def tick(self) -> None:
        verdict = self._health.tick(self._describe_traffic())
        if verdict is Verdict.PROBE:
            self.connection.ask(self._health.on_probe_answered)
        elif verdict is Verdict.RECONNECT:
            self.connection.close()

    def block_during_alarm(self, connection: Connection) -> None:
        if self._broker.has_alarm:
            connection.is_blocked = True
            connection.up.is_unread = True
            connection.notices.send(partial(setattr, self, "alarm", "RabbitMQ's alarm"))

    def _on_lost(self) -> None:
        self._world.note(f"{self._process.name} loses {self.name} at {self.connection.node}")
        self.is_ready = False
        self.alarm = None
        self._process.open_links.remove(self)
        self._losses.put()

    def _set_up(self) -> None:
        raise NotImplementedError

    def _describe_traffic(self) -> Traffic:
        raise NotImplementedError


class Publisher(Link):
    """Like `broker.publisher.Publisher`: what is not confirmed is sent on the next connection."""

    def __init__(self) -> None:
        super().__init__("publisher")
        self._unconfirmed: dict[str, tuple[Message, Confirmed]] = {}
        self._on_the_way: dict[str, Message] = {}

    def publish(self, message: Message, confirmed: Confirmed | None = None) -> None:
        if confirmed is not None:
            self._unconfirmed[message.id] = message, confirmed
        self._send(message)

    def purge(self, queue: str) -> None:
        if self.is_ready and self.alarm is None:
            self.connection.up.send(partial(self._broker.purge, queue))

    def _set_up(self) -> None:
        self.is_ready = True
        self._on_the_way.clear()
        self.connection.on_unblocked = self._send_unconfirmed
        self._send_unconfirmed()

    def _send_unconfirmed(self) -> None:
        self.alarm = None
        for message, _ in self._unconfirmed.values():
            self._send(message)

    def _send(self, message: Message) -> None:
        if not self.is_ready or self.alarm or message.id in self._on_the_way:
            return
        self._on_the_way[message.id] = message
        connection = self.connection
        connection.up.send(partial(self.block_during_alarm, connection))
        connection.up.send(partial(self._arrive, connection, message))

    def _arrive(self, connection: Connection, message: Message) -> None:
        self._broker.publish(message)
        connection.down.send(partial(self._on_confirm, message))
        delay = self._world.find_link_faults(self._process.slot, self.name).get(Kind.REPEAT)
        if delay and message.id in self._unconfirmed:
            self._world.at(self._world.now + delay, partial(self._broker.publish, message))

    def _on_confirm(self, message: Message) -> None:
        del self._on_the_way[message.id]
        if message.is_for_quorum:
            self._health.on_work_done()
        if message.id in self._unconfirmed:
            _, confirmed = self._unconfirmed.pop(message.id)
            confirmed(None)

    def _describe_traffic(self) -> Traffic:
        awaits_confirm = any(each.is_for_quorum for each in self._on_the_way.values())
        return make_traffic(is_blocked=self.alarm is not None, awaits_confirm=awaits_confirm)


class Consumer(Link):
    """Like `broker.consumer.Consumer`, and like dramatiq's if its name is "tasks"."""

    def __init__(
        self,
        url: str,
        name: str,
        subscriptions: Sequence[Subscription],
        *,
        lock: LockQueues | None = None,
        purge: Sequence[str] = (),
        peek: str | None = None,
        beside: Consumer | None = None,
    ) -> None:
        self.peeked_bodies = ()
        super().__init__("control" if lock else name.rsplit(maxsplit=1)[-1])
        self._subscriptions = subscriptions
        self._lock = lock
        self._purge = purge
        self._beside = beside
        self._held = 0
        self._token: int | None = None

    def start(
        self,
        deliver: Callable[[Delivery], None],
        active: Call = lambda: None,
        lost: Call = lambda: None,
    ) -> None:
        self._deliver = deliver
        self._report_active = active
        self._report_lost = lost
        self.open()

    def stop(self) -> None:
        self._deliver = lambda _: None

    def ack(self, token: AckToken) -> None:
        if self.is_ready and token.epoch == self.epoch:
            self._held -= 1
            self.connection.up.send(partial(self._broker.settle, token.source, token.tag))

    ack_later = ack

    def disconnect_if_companion_lost(self) -> None:
        if not self._may_connect():
            self._disconnect()

    def _may_connect(self) -> bool:
        return super()._may_connect() and (self._beside is None or self._beside.is_ready)

    def _on_lost(self) -> None:
        super()._on_lost()
        self._report_lost()

    def _set_up(self) -> None:
        self._held = 0
        self._token = None
        if self._lock is None:
            self._consume()
        else:
            subscriber = Subscriber(self.connection, 1, self._on_token)
            self.connection.up.send(partial(self._broker.subscribe, self._lock.token, subscriber))

    def _on_token(self, tag: int, *_: object) -> None:
        """Hold the lock as `broker.lock` does: put its token back, and expect it again."""
        connection = self.connection
        if self._token is None:
            self._world.note(f"{self._process.name} gets the lock")
            for queue in self._purge:
                connection.up.send(partial(self._broker.purge, queue))
            connection.ask(self._consume)
        self._token = tag

        def renew() -> None:
            connection.up.send(partial(self._broker.settle, self._lock.token, tag, requeue=True))
            self._process.call_later(_LOCK_RENEWAL_SECONDS, check)

        def check() -> None:
            if self._token == tag:
                connection.close()

        self._process.call_later(_LOCK_RENEWAL_SECONDS, renew)

    def _consume(self) -> None:
        self.is_ready = True
        self._report_active()
        for wanted in self._subscriptions:
            self.connection.up.send(partial(self._subscribe, self.connection, wanted))

    def _subscribe(self, connection: Connection, wanted: Subscription) -> None:
        queue = wanted.queue
        if wanted.exchange is not None:
            queue = self._broker.declare_private_queue(wanted.exchange, wanted.key)

        def receive(tag: int, message: Message, earlier: int) -> None:
            self._held += 1
            if wanted.exchange is None:
                self._health.on_work_done()
            self._world.on_delivery(connection, message)
            token = AckToken(queue, self.epoch, tag)
            self._deliver(
                Delivery(token, message.body, message.reply_to, message.key, earlier=earlier)
            )

        self._broker.subscribe(queue, Subscriber(connection, wanted.prefetch, receive))

    def _describe_traffic(self) -> Traffic:
        return make_traffic(is_holding_task=self.name == "tasks" and self._held > 0)
