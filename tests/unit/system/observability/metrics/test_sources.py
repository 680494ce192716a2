"""Where the numbers come from: store, signer, publisher and sandbox tell what happens to them."""

from __future__ import annotations

from pathlib import Path

import pytest

from tinymlaas import sandbox
from tinymlaas.broker.errors import BrokerUnavailable, NotRouted
from tinymlaas.broker.farm_publisher import FarmPublisher
from tinymlaas.broker.publisher import Confirmed, OutgoingMessage
from tinymlaas.contract.errors import CompilerCrashed, RetryableFailure
from tinymlaas.contract.job.delivery import Reply
from tinymlaas.contract.progress import Silent
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.sandbox import WorkKind
from tinymlaas.storage import keys
from tinymlaas.storage.directory import DirectoryStore
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.storage.observed import ObservedStore
from tinymlaas.storage.port import ObjectDamaged, ObjectNotFound, StoreUnavailable
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.compilers.registry import CompilerRegistry
from tinymlaas.workers.tasks.observations import EventKind, TaskEvent, instrument_context


class Told:
    def __init__(self) -> None:
        self.requests: list[tuple[str, str | None]] = []

    def __call__(self, operation: str, fault: str | None, seconds: float) -> None:
        assert seconds >= 0
        self.requests.append((operation, fault))


def test_every_store_request_is_counted() -> None:
    told = Told()
    store = ObservedStore(MemoryStore(), told)
    key = keys.blob_of(b"x")
    store.put(key, b"x")
    assert store.get(key) == b"x"
    assert store.head(key) is not None
    assert len([*store.list("blobs/")]) == 1
    assert store.delete(key)
    assert store.put_if_absent(key, b"x")
    operations = ["put", "get", "head", "list", "delete", "put_if_absent"]
    assert told.requests == [(each, None) for each in operations]


def test_damaged_object_counts_as_a_fault_but_a_missing_one_does_not(tmp_path: Path) -> None:
    told = Told()
    store = ObservedStore(DirectoryStore(tmp_path), told)
    key = keys.blob_of(b"x")
    with pytest.raises(ObjectNotFound):
        store.get(key)
    store.put(key, b"x")
    (tmp_path / key.path).write_bytes(b"y")
    with pytest.raises(ObjectDamaged):
        store.get(key)
    assert told.requests == [("get", None), ("put", None), ("get", "damaged")]


class Away(MemoryStore):
    def head(self, key):
        raise StoreUnavailable("it is away")


def test_unavailable_store_counts_as_a_fault() -> None:
    told = Told()
    with pytest.raises(StoreUnavailable):
        ObservedStore(Away(), told).head(keys.blob_of(b"x"))
    assert told.requests == [("head", "unavailable")]


class Mute:
    """A signer that does not answer."""

    public_key = LocalSigner.generate().public_key

    def sign(self, data: bytes) -> bytes:
        raise RetryableFailure("the signer does not answer")


def bench(signer, folder: Path) -> BuildTools:
    return BuildTools(CompilerRegistry({}, {}), MemoryStore(), signer, folder, Silent())


def test_successful_and_failed_signatures_are_counted(tmp_path: Path) -> None:
    notes: list[TaskEvent] = []
    instrument_context(bench(LocalSigner.generate(), tmp_path), notes.append).signer.sign(b"data")
    with pytest.raises(RetryableFailure):
        instrument_context(bench(Mute(), tmp_path), notes.append).signer.sign(b"data")
    assert [(note.what, note.name) for note in notes] == [
        (EventKind.SIGNATURE, "made"),
        (EventKind.SIGNATURE, "failed"),
    ]


def test_sandbox_kills_are_counted_by_step_and_reason() -> None:
    stops: list[tuple[WorkKind, str]] = []
    sandbox.on_stop(lambda step, reason: stops.append((step, reason)))
    try:
        with pytest.raises(CompilerCrashed, match="took longer than 1 s"):
            _call("time:sleep", 30, seconds=1)
        with pytest.raises(CompilerCrashed, match="SIGSEGV"):
            _call("ctypes:string_at", 0)
        with pytest.raises(CompilerCrashed, match="crashed"):
            _call("os:rmdir", "nowhere")
        _call("tinymlaas.sandbox.inside:empty_job")
    finally:
        sandbox.on_stop(lambda step, reason: None)
    assert stops == [(WorkKind.LINK, "time"), (WorkKind.LINK, "signal"), (WorkKind.LINK, "crash")]


def _call(function: str, *args: object, seconds: float | None = None) -> None:
    sandbox.call(function, *args, returns=None, step=WorkKind.LINK, what="a test", seconds=seconds)


class Broker:
    """Says of each message that must arrive what it was made to say."""

    def __init__(self, error: Exception | None) -> None:
        self.error = error

    def publish(self, message: OutgoingMessage, confirmed: Confirmed | None = None) -> None:
        if confirmed is not None:
            confirmed(self.error)


@pytest.mark.parametrize(
    ("error", "outcome"),
    [
        (None, "taken"),
        (NotRouted("no queue"), "returned"),
        (BrokerUnavailable("full"), "refused"),
    ],
)
def test_broker_responses_to_published_messages_are_counted(
    error: Exception | None, outcome: str
) -> None:
    told: list[tuple[str, str]] = []
    answers: list[Exception | None] = []
    publisher = FarmPublisher(
        Broker(error),
        observe=lambda to, what: told.append((to, what)),  # type: ignore[arg-type]
    )
    publisher.send("tvm", b'{"id": "1"}', answers.append)
    publisher.send_task_outcome(b"{}", answers.append)
    publisher.reply(Reply("reply.me"), b"{}", answers.append)
    publisher.publish("a.1.done", b"{}", answers.append)
    kinds = ("task", "outcome", "reply", "result")
    assert told == [(kind, outcome) for kind in kinds]
    assert answers[:3] == [error] * 3
    assert answers[3] is (None if outcome == "returned" else error), "nobody need listen"
    publisher.publish("a.1.planning", b"{}")
    publisher.send_heartbeat(b"{}")
    assert len(told) == len(kinds), "what may be lost is not counted"
