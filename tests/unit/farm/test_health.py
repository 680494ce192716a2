"""What a process may do, and says, in each state of its connections to RabbitMQ."""

from __future__ import annotations

import pytest

from tinymlaas.farm.health import BrokerState, ProcessHealth
from tinymlaas.storage.health import StoreHealth

LOST = BrokerState(is_connected=False)


class Process:
    def __init__(self) -> None:
        self.now = 0.0
        self.broker = BrokerState()
        self.health = ProcessHealth(StoreHealth(), lambda: self.broker, "worker", lambda: self.now)

    def run(self, broker: BrokerState, seconds: int) -> ProcessHealth:
        self.broker = broker
        for _ in range(seconds):
            self.now += 1
            self.health.tick()
        return self.health


def test_the_lock_is_given_up_only_when_another_connection_stays_lost() -> None:
    process = Process()
    assert process.run(LOST, 15).may_hold_lock
    assert process.run(BrokerState(alarm="an alarm"), 600).may_hold_lock
    assert not process.run(LOST, 25).may_hold_lock
    # A standby needs fewer connections, and so seems well at once.
    assert not process.run(BrokerState(), 2).may_hold_lock
    assert process.run(BrokerState(), 5).may_hold_lock


@pytest.mark.parametrize(
    ("broker", "words", "keeps_task"),
    [
        (LOST, "no connection", False),
        (BrokerState(is_connected=False, lacks_majority=True), "majority", True),
        (BrokerState(alarm="an alarm"), "waiting for an alarm", True),
    ],
)
def test_an_unready_worker_keeps_its_task_unless_a_peer_gets_it(
    broker: BrokerState, words: str, keeps_task: bool
) -> None:
    health = Process().run(broker, 1)
    assert words in str(health.why_unready())
    assert health.reaches_broker == keeps_task
