"""The rule by which a connection leaves a RabbitMQ node that does not get its work done.

A node that is cut off from the majority of its cluster keeps its clients. It sends heartbeats and
answers simple requests, but delivers and confirms nothing. So a connection is well only while
something gets through that needs the majority: its own work, or else a probe.

The rule counts ticks, not the clock's time: a process that was suspended or busy could not have
read an answer. `broker.watchdog` applies it to a real connection.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto

# How long successive new connections to one address wait for their first probe. One address may
# hide several nodes, so the first tries are short. The last one is for a broker that is slow.
FIRST_PROBE_SECONDS = (3.0, 3.0, 3.0, 10.0)
_MIN_BYTES_PER_SECOND = 32 << 10  # the slowest upload that the timeouts allow for
_MAX_UPLOAD_SECONDS = 30.0


@dataclass(frozen=True)
class ConnectionTimeouts:
    """The timeouts of a connection, in seconds.

    Attributes:
        tick: The interval of `ConnectionHealth.tick`.
        quiet: How long no work may get through before a probe is sent.
        probe: The timeout of a probe.
        request: The timeout of other requests and of confirms. These may wait while a queue elects
            its leader.
        majority_every: One probe in this many needs the majority; the others ask the node alone.
            Such a probe writes to the disks of all nodes, and there may be many clients.
    """

    tick: float
    quiet: float
    probe: float
    request: float
    majority_every: int = 1


# For servers, for clients that know one node, and for clients that can change to another node.
PATIENT = ConnectionTimeouts(tick=1.0, quiet=6.0, probe=10.0, request=20.0)
PATIENT_CLIENT = ConnectionTimeouts(tick=1.0, quiet=6.0, probe=10.0, request=20.0, majority_every=3)
QUICK = ConnectionTimeouts(tick=0.5, quiet=1.0, probe=3.0, request=6.0, majority_every=15)


@dataclass(frozen=True)
class Traffic:
    """What a connection is doing at a tick.

    Attributes:
        is_blocked: RabbitMQ has an alarm, and so reads nothing from this publisher.
        is_transferring: Much data is on its way, and answers wait behind it.
        is_holding_task: It needs nothing until its task ends, and its loss would repeat the task.
        awaits_confirm: A message for a quorum queue is not confirmed yet.
        awaits_answer: Another request is open, and nothing was answered since the last tick.
        unanswered_bytes: What was sent since the last answer, and so may still be in buffers.
    """

    is_blocked: bool = False
    is_transferring: bool = False
    is_holding_task: bool = False
    awaits_confirm: bool = False
    awaits_answer: bool = False
    unanswered_bytes: int = 0


class TickAction(Enum):
    """What a connection has to do after a tick."""

    WAIT = auto()
    PROBE = auto()
    RECONNECT = auto()


class ConnectionHealth:
    """Judges one connection."""

    # The `_seconds` attributes count for how long no work has got through, and for how long a
    # probe, a confirm and another answer have been awaited.
    def __init__(self, limits: ConnectionTimeouts, *, is_probing: bool = False) -> None:
        """Start healthy; with `is_probing`, a probe has just been sent."""
        self.limits = limits
        self._is_probing = is_probing
        self._quiet_seconds = 0.0
        self._probe_seconds = 0.0
        self._confirm_seconds = 0.0
        self._answer_seconds = 0.0

    @property
    def is_probe_slow(self) -> bool:
        """Whether the probe has been unanswered for a whole tick."""
        return self._is_probing and self._probe_seconds >= self.limits.tick

    def on_work_done(self) -> None:
        """Record that a quorum queue has delivered or confirmed a message."""
        self._quiet_seconds = 0.0
        self._probe_seconds = 0.0
        self._confirm_seconds = 0.0

    def on_probe_answered(self) -> None:
        """Note that RabbitMQ is alive: end the probe, and count the silence from zero."""
        self._is_probing = False
        self._quiet_seconds = 0.0

    def begin_probe(self) -> bool:
        """Note that a probe is sent, unless one is under way; return whether to send it."""
        was_probing = self._is_probing
        self._is_probing = True
        return not was_probing

    def tick(self, traffic: Traffic) -> TickAction:
        """Count one more tick of waiting, and return what to do."""
        limits = self.limits
        if traffic.is_blocked or traffic.is_holding_task:
            self.on_work_done()
            self._answer_seconds = 0.0
            return TickAction.WAIT
        if traffic.is_transferring:
            return TickAction.WAIT
        self._quiet_seconds += limits.tick
        self._probe_seconds = self._probe_seconds + limits.tick if self._is_probing else 0.0
        self._confirm_seconds = (
            self._confirm_seconds + limits.tick if traffic.awaits_confirm else 0.0
        )
        self._answer_seconds = self._answer_seconds + limits.tick if traffic.awaits_answer else 0.0
        overdue_seconds = max(
            self._probe_seconds - limits.probe,
            self._confirm_seconds - limits.request,
            self._answer_seconds - limits.request,
        )
        # Each timeout is extended by the time that a slow link needs for what was sent.
        upload_seconds = min(traffic.unanswered_bytes // _MIN_BYTES_PER_SECOND, _MAX_UPLOAD_SECONDS)
        if overdue_seconds >= upload_seconds:
            return TickAction.RECONNECT
        if self._is_probing or self._quiet_seconds < limits.quiet:
            return TickAction.WAIT
        self._is_probing = True
        return TickAction.PROBE
