"""The rule by which a scheduler or worker steps back while it cannot reach the store.

A process cannot tell by itself whether the store is down or only its own way to it. So one that
*lacks* the store says so to its peers, which probe the store and answer if they have it. It is
*cut off* if a probe that it starts after such an answer fails too. That order matters: when an
outage of the store begins or ends, processes do not notice at the same moment.

While it lacks the store, a worker takes no task, a standby takes no work as a finisher, and the
active scheduler keeps the lock. Once it is cut off, a worker returns its task, which uses up no
retry, and a scheduler gives up the lock or does not ask for it. After a slow answer, the next
probe may take twice as long.

A process that the store refuses asks its peers too, since its clock or its credentials may be at
fault. But it takes work until it is cut off: that is how jobs learn that they need the operator.
One folder may be refused to everybody, so a peer probes all its folders before it first answers.
Schedulers also try each other's failed reads; see `farm.suspect_reads`.

A *probe* is a test request to the store. A *fault* is the kind of a request's failure, or None;
those in `AWAY` mean that the store or its token service did not answer.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Hashable
from functools import partial

from tinymlaas.storage.outage import AWAY, StoreOutageDetector

PEER_SECONDS = 10.0  # for which a peer's report counts
_REPEAT_SECONDS = 2.0  # between two probes or reports; also how long a request hangs before a probe
_PROBE_SECONDS = 5.0  # allows for one dead connection
_SECOND_PROBE_SECONDS = 3.0  # for the probe after a peer's answer, before we count as cut off
_MAX_PROBE_SECONDS = 90.0
_BUSY_PROBE_FACTOR = 3  # a probe may take so much longer while other requests are answered
_STUCK_SECONDS = 10.0  # how long one request may hang among answered ones before a probe
_OFFER_SECONDS = 120.0  # for which a process with slow answers offers to take over
# The `failure_kind` of a request that the store has answered, but not carried out.
_REFUSED = "refused"
_SLOW_SECONDS = 600.0  # after which a process with slow answers asks its peers again

ProbeEnded = Callable[[str | None], None]
"""Takes a probe's `failure_kind`."""
StartProbe = Callable[[ProbeEnded, bool], None]
"""Starts a probe. The flag says whether it also tries each folder that the process must write."""


class StoreHealth(StoreOutageDetector):
    """Decides whether this process lacks the store, and whether it is cut off. Thread-safe.

    A healthy process sends no probe and no report unless a peer lacks the store.
    """

    def __init__(
        self,
        start_probe: StartProbe = lambda *_: None,
        report: Callable[[bool], None] = lambda _: None,
        now: Callable[[], float] = time.monotonic,
    ) -> None:
        """Start healthy. Neither callback may block; `report` tells peers if we have the store."""
        super().__init__(now)
        self._start_probe = start_probe
        self._report = report
        self._lock = threading.RLock()
        # The fault of the last probe, or "unavailable" while the running one is overdue.
        self._fault: str | None = None
        self.was_refused = False  # since the last probe that passed
        self._has_doubt = False  # a request has failed since the last probe began
        self._is_asked = False  # a peer has said since then that it lacks the store
        self._is_probing = False
        self._probe_seconds = _PROBE_SECONDS
        # The times below are seconds on the clock `now`. An infinite one means "never".
        self._ticked_at = now()
        self._resumed_at = -math.inf  # when this process last went on after a stall
        self._probed_at = -math.inf  # when the latest probe began
        self._reported_at = -math.inf  # when `tick` last sent a report to the peers
        self._answered_at = -math.inf  # when the store last answered any request
        self._folders_passed_at = -math.inf  # when the last good probe of all folders began
        self._slow_since = math.inf  # since when probes have been allowed extra time
        # The start and the latest report of the current run of reports that a peer lacks the store.
        # A pause of `PEER_SECONDS` ends a run.
        self._first_asked_at = -math.inf
        self._last_asked_at = -math.inf
        # The same for reports that a peer has the store, while this process lacks it.
        self._first_peer_at = -math.inf
        self._last_peer_at = -math.inf

    @property
    def needs_peer(self) -> bool:
        """Whether this process's probe fails, so that it asks its peers."""
        return self._fault is not None

    @property
    def was_probe_refused(self) -> bool:
        """Whether the store answers, but has refused a part of the last probe."""
        return self._fault == _REFUSED

    @property
    def lacks_store(self) -> bool:
        """Whether this process must take no work: it gets no answer, or is cut off."""
        return self._fault in AWAY or self.is_cut_off

    @property
    def is_cut_off(self) -> bool:
        """Whether a peer has the store that this process lacks, and so should get its work."""
        now = self._now()
        has_peer = now - self._last_peer_at < PEER_SECONDS
        return self.needs_peer and has_peer and now - self._first_peer_at > _SECOND_PROBE_SECONDS

    def describe_outage(self) -> str | None:
        """Return what jobs wait for, or None if the store answers."""
        return AWAY.get(self._fault or "") or super().describe_outage()

    def request_probe(self) -> None:
        """Have the store probed soon, because some request has got no answer."""
        self._has_doubt = True

    def on_request_ended(self, caller: Hashable, fault: str | None) -> None:
        """Record the end of a request. Only a probe decides: a refusal may be of one object."""
        super().on_request_ended(caller, fault)
        if fault == _REFUSED:
            self.was_refused = True
        if fault in AWAY or fault == _REFUSED:
            self.request_probe()
        if fault not in AWAY:
            self._answered_at = self._now()

    def on_peer_report(self, has_store: bool) -> None:
        """Process a peer's report."""
        with self._lock:
            now = self._now()
            if not has_store and not self.needs_peer:
                self._is_asked = True
                if now - self._last_asked_at >= PEER_SECONDS:
                    self._first_asked_at = now
                self._last_asked_at = now
            elif has_store and self.needs_peer:
                if now - self._last_peer_at >= PEER_SECONDS:
                    self._first_peer_at = now
                    self._probe()
                self._last_peer_at = now

    def tick(self) -> None:
        """Start a probe and send a report if they are due. Call this about twice a second."""
        with self._lock:
            now = self._now()
            if now - self._ticked_at > _REPEAT_SECONDS:  # a process that stalls reads no answer
                self._resumed_at = now
            self._ticked_at = now
            if self._is_probing:
                if self._is_probe_overdue(now) and self._fault not in AWAY:
                    self._fault = "unavailable"
            elif now - self._probed_at >= _REPEAT_SECONDS and self._needs_probe():
                self._probe()
            has_news = self.needs_peer or self._offers_slow_store(now)
            if has_news and now - self._reported_at >= _REPEAT_SECONDS:
                self._reported_at = now
                self._report(not self.needs_peer)

    @property
    def _is_slow(self) -> bool:
        return self._probe_seconds > _PROBE_SECONDS

    def _is_probe_overdue(self, now: float) -> bool:
        """Return whether the running probe has taken so long that it counts as failed.

        It gets more time while other requests are answered, but only up to a limit: the link may
        pass only small requests.
        """
        waited = now - max(self._probed_at, self._resumed_at)
        is_silent = min(waited, now - self._answered_at) > self._probe_seconds
        return is_silent or waited > _BUSY_PROBE_FACTOR * self._probe_seconds

    def _offers_slow_store(self, now: float) -> bool:
        """Return whether to tell peers that we have the store, although it answers slowly.

        We do so once a peer has lacked the store for longer than our probe may take, so that it
        cannot be merely as slow as we are. The offer pauses regularly. That lets a peer take work
        again whose link has been mended but is slow too.
        """
        if not self._is_slow or now - self._last_asked_at >= PEER_SECONDS:
            return False
        gap_seconds = self._probe_seconds + PEER_SECONDS
        asked_seconds = self._last_asked_at - self._first_asked_at
        # Each cycle begins with the pause, and ends with the offer.
        return asked_seconds % (gap_seconds + _OFFER_SECONDS) > gap_seconds

    def _needs_probe(self) -> bool:
        hangs = (
            self.seconds_without_answer() > _REPEAT_SECONDS
            or self.oldest_request_seconds() > _STUCK_SECONDS
        )
        return hangs or self._is_slow or self.needs_peer or self._has_doubt or self._is_asked

    def _probe(self) -> None:
        """Start a probe, which tries all folders after a refusal or a peer's new question."""
        self._probed_at = self._now()
        if self._probed_at - self._slow_since >= _SLOW_SECONDS:
            self._slow_since = math.inf
            self._probe_seconds = _PROBE_SECONDS
        is_new_question = self._is_asked and self._folders_passed_at < self._first_asked_at
        with_folders = self.was_refused or is_new_question
        on_end = partial(self._on_probe_ended, self._probed_at, self._is_asked, with_folders)
        self._is_probing = True
        self._has_doubt = False
        self._is_asked = False
        self._start_probe(on_end, with_folders)

    def _on_probe_ended(
        self, began: float, was_asked: bool, with_folders: bool, fault: str | None
    ) -> None:
        """Record the result of the probe that `began` then; answer the peers if it `was_asked`."""
        with self._lock:
            if began != self._probed_at:  # a later probe has replaced it
                return
            self._is_probing = False
            self.on_request_ended(self, fault)
            took = self._now() - began
            is_prompt = took <= _PROBE_SECONDS
            if fault in AWAY or fault == _REFUSED:
                self._fault = fault
            elif is_prompt or not self.is_cut_off:  # a slow store is better than none
                self._fault = None
                self.was_refused &= self._has_doubt  # a request may have been refused meanwhile
                # Else each slow probe would pause this process, and make its peers probe in turn.
                self._probe_seconds = min(max(2 * took, _PROBE_SECONDS), _MAX_PROBE_SECONDS)
                self._slow_since = min(self._slow_since, began) if self._is_slow else math.inf
                self._last_peer_at = -math.inf
            if with_folders and fault is None:
                self._folders_passed_at = began
            if was_asked and is_prompt and fault is None:
                self._report(True)
