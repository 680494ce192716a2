"""A scheduler's probe fails for what it cannot read, and passes at a peer only if that one can."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator

import pytest

from tests.support.waiting import until
from tinymlaas.contract.errors import StoreError
from tinymlaas.contract.job.faults import StoreFault
from tinymlaas.farm import suspect_reads
from tinymlaas.farm.suspect_reads import KEYRING, PEERS_READ, SuspectReads
from tinymlaas.storage import keys
from tinymlaas.storage.keys import Key
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.storage.port import ObjectInfo, ObjectNotFound, StoreUnavailable

_OUTCOME = keys.action_outcome("cc", "1" * 64)


class Scheduler(MemoryStore):
    """A scheduler's suspects, with its own way to the store and the keyring."""

    def __init__(self, error: Exception | None = None) -> None:
        super().__init__()
        self.error = error
        self.has_keyring = True
        self.is_answering = threading.Event()
        self.is_answering.set()
        self.has_begun_read = threading.Event()
        self.suspects = SuspectReads(self, self._read_keyring)

    def _read_keyring(self) -> None:
        if not self.has_keyring:
            raise StoreFault("not a directory")

    def head(self, key: Key) -> ObjectInfo | None:
        self.has_begun_read.set()
        self.is_answering.wait()
        if self.error is not None:
            raise self.error
        return super().head(key)

    def read_for_job(self) -> None:
        with contextlib.suppress(StoreError):
            self.suspects.watch(self).head(_OUTCOME)

    def passes_probe(self, *, is_cut_off: bool = False) -> bool:
        try:
            self.suspects.probe(lambda: None, is_cut_off=is_cut_off)
        except StoreError:
            return False
        return True


@pytest.mark.parametrize("error", [StoreFault("denied"), StoreUnavailable("status 500")])
@pytest.mark.parametrize("is_shared", [False, True])
def test_a_peer_passes_only_if_it_can_make_the_read_that_has_failed(
    error: Exception, is_shared: bool
) -> None:
    leader = Scheduler(error)
    peer = Scheduler(error if is_shared else None)
    assert leader.passes_probe()
    leader.read_for_job()
    assert not leader.passes_probe()
    assert leader.suspects.unreadable == _OUTCOME.path
    peer.suspects.on_peer_report("leader", leader.suspects.unreadable)
    assert peer.passes_probe() is not is_shared
    assert peer.suspects.unreadable == (PEERS_READ if is_shared else None)
    leader.error = None
    assert leader.passes_probe()
    peer.suspects.on_peer_report("leader", leader.suspects.unreadable)
    assert peer.passes_probe()


def test_a_missing_object_is_no_suspect() -> None:
    leader = Scheduler(ObjectNotFound("none"))
    leader.read_for_job()
    leader.error = StoreFault("denied")
    assert leader.passes_probe()


def test_a_suspect_expires_unless_the_scheduler_is_cut_off(monkeypatch: pytest.MonkeyPatch) -> None:
    leader = Scheduler(StoreFault("denied"))
    leader.read_for_job()
    assert not leader.passes_probe()
    monkeypatch.setattr(suspect_reads, "_SUSPECT_SECONDS", 0.0)
    assert not leader.passes_probe(is_cut_off=True)
    assert leader.passes_probe()


@pytest.fixture
def hanging_leader(monkeypatch: pytest.MonkeyPatch) -> Iterator[Scheduler]:
    monkeypatch.setattr(suspect_reads, "_HANGING_SECONDS", 0.0)
    monkeypatch.setattr(suspect_reads, "_MIN_TIMEOUT_SECONDS", 0.2)
    leader = Scheduler()
    leader.is_answering.clear()
    threading.Thread(target=leader.read_for_job).start()
    leader.has_begun_read.wait()
    yield leader
    leader.is_answering.set()


def test_a_read_that_hangs_is_suspect_before_it_ends(hanging_leader: Scheduler) -> None:
    assert not hanging_leader.passes_probe()
    assert hanging_leader.suspects.unreadable == _OUTCOME.path


def test_every_probe_reads_the_keyring() -> None:
    leader = Scheduler()
    leader.has_keyring = False
    assert not leader.passes_probe()
    assert leader.suspects.unreadable == KEYRING


def test_a_keyring_that_hangs_takes_only_a_few_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(suspect_reads, "_MIN_TIMEOUT_SECONDS", 0.02)
    is_answering = threading.Event()
    readers: list[threading.Thread] = []

    def read_keyring() -> None:
        readers.append(threading.current_thread())
        is_answering.wait()

    leader = Scheduler()
    leader.suspects = SuspectReads(leader, read_keyring)
    assert not any(leader.passes_probe() for _ in range(12))
    hanging_count = len(readers)
    is_answering.set()
    assert hanging_count <= 8
    until(leader.passes_probe)


def test_no_object_is_named_while_the_whole_store_is_away() -> None:
    def fail() -> None:
        raise StoreUnavailable("no answer")

    leader = Scheduler(StoreUnavailable("no answer"))
    leader.read_for_job()
    assert not leader.passes_probe()
    with pytest.raises(StoreUnavailable):
        leader.suspects.probe(fail, is_cut_off=False)
    assert leader.suspects.unreadable is None
