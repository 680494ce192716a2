"""Opens a blocking connection to RabbitMQ, and paces the attempts to connect."""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Any

from tinymlaas.broker.nodes import Nodes


def connect(url: str, name: str, *, quick: bool = False) -> Any:
    """Return a `pika.BlockingConnection` to a node that answers, for one thread; see `Nodes`.

    Raises:
        BrokerUnavailable: no node answers.
        BrokerError: all refuse the login, or the URL is malformed.
    """
    return Nodes(url, name, quick=quick).open_blocking()


def reconnect_delays(first: float = 0.1, longest: float = 5.0) -> Iterator[float]:
    """Yield the seconds to wait between attempts to reconnect.

    The pauses double up to `longest`. They are randomised, so that many clients do not reconnect at
    the same moment.
    """
    pause = first
    while True:
        yield pause * random.uniform(0.5, 1.0)  # noqa: S311 - no secret
        pause = min(pause * 2, longest)
