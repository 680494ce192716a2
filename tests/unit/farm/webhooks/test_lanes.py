"""A webhook whose server is silent holds up no other, and threads stay bounded."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Iterator
from functools import partial

import pytest

from tests.support.waiting import until
from tinymlaas.farm.webhooks import lanes


class Servers:
    """Calls that hang until the test ends, on 16 threads."""

    def __init__(self) -> None:
        self.lanes = lanes.Lanes(16)
        self.called: list[str] = []
        self.release = threading.Event()

    def hang(self, name: str) -> bool:
        return self.lanes.offer(name, lambda: (self.called.append(name), self.release.wait())[0])

    def check_healthy_lane(self) -> None:
        answered: list[int] = []
        for number in range(50):
            assert self.lanes.offer("healthy", partial(answered.append, number))
        until(lambda: len(answered) == 50)


@pytest.fixture
def servers() -> Iterator[Servers]:
    silent_servers = Servers()
    yield silent_servers
    silent_servers.release.set()
    silent_servers.lanes.close()


def test_nine_silent_servers_leave_a_thread_to_the_tenth(servers: Servers) -> None:
    for name in "abcdefghi":
        assert sum(servers.hang(name) for _ in range(200)) == 128
    servers.check_healthy_lane()
    until(lambda: len(set(servers.called)) == 9)
    assert max(Counter(servers.called).values()) == 4


def test_any_number_of_slow_servers_takes_only_half_of_the_threads(
    servers: Servers, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = [f"slow-{number}" for number in range(40)]
    with monkeypatch.context() as patch:
        patch.setattr(lanes, "_SLOW_SECONDS", 0)
        for name in names:
            servers.lanes.offer(name, lambda: None)
        until(lambda: not servers.lanes._lanes)
    held_counts = [sum(servers.hang(name) for _ in range(200)) for name in names]
    # While there is room, a slow server gets enough of a burst to be kept busy.
    assert held_counts == [128] * 16 + [8] * 24
    servers.check_healthy_lane()
    until(lambda: len(servers.called) == 8)
