"""Reports stages, store requests and signatures from a task's process to its worker."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import partial
from typing import NamedTuple

from tinymlaas import sandbox
from tinymlaas.contract.errors import TinymlaasError
from tinymlaas.module.signing.authenticated_store import AuthenticatedStore
from tinymlaas.module.signing.keys import PublicKey, Signer
from tinymlaas.storage.damage import on_unusable
from tinymlaas.storage.keys import Key
from tinymlaas.storage.observed import ObservedStore
from tinymlaas.storage.port import ObjectStore
from tinymlaas.workers.build.build_tools import BuildTools

# All stages of a task. There are few, as each is the value of a metric's label.
STAGES = (
    "starting",
    "inspecting",
    "reading the model",
    "quantising to int8",
    "quantising to int16x8",
    "compiling",
    "building the library",
    "linking for the board",
    "running the reference",
    "running on the host",
    "running in the simulator",
    "comparing with the reference",
    "comparing layer by layer",
    "packing",
    "running samples in the reference",
    "running samples in the simulator",
    "running labelled samples",
)


class EventKind(StrEnum):
    """The kind of event that a task's process reports to its worker, for metrics."""

    STAGE = "stage"
    STORE_CALL = "asking"  # a request to the store begins
    STORE = "store"  # a request to the store has ended
    STORE_WRITE_FAILED = "unwritten"  # a write to the store has failed
    SIGNATURE = "signature"
    STOP = "stop"  # a sandbox job was stopped
    UNUSABLE_OBJECT = "unusable"


class TaskEvent(NamedTuple):
    """An event that a task's process reports to its worker, for metrics.

    For a stage: its `name` and `seconds`. For a store request: the operation, its fault as `detail`
    (empty if there was none), and `seconds`. For a signature: ``made`` or ``failed``, and
    `seconds`. For a sandbox job that was stopped: the step, and the reason as `detail`. For a write
    that failed: its key, and its size as `detail`. For an unusable object: the reason, and the
    message as `detail`.
    """

    what: EventKind
    name: str
    detail: str = ""
    seconds: float = 0.0


Notes = Callable[[TaskEvent], None]


# `STORE_CALL` opens a request, and `STORE` ends one.
def count_open_requests(before: int, note: TaskEvent) -> int:
    """Return how many of a task's store requests are open after `note`, which is about one."""
    return before + 1 if note.what is EventKind.STORE_CALL else max(0, before - 1)


def instrument_context(tools: BuildTools, note: Notes) -> BuildTools:
    """Return `tools` that report store requests, signatures and sandbox stops to `note`."""

    def stored(operation: str, fault: str | None, seconds: float) -> None:
        note(TaskEvent(EventKind.STORE, operation, fault or "", seconds))

    def unwritten(key: Key, size: int) -> None:
        note(TaskEvent(EventKind.STORE_WRITE_FAILED, key.path, str(size)))

    def observe(store: ObjectStore) -> ObjectStore:
        # The observer goes inside the layer that signs, so that a signer's time and faults do not
        # count as the store's.
        if isinstance(store, AuthenticatedStore):
            signer = store.signer and _ReportingSigner(store.signer, note_failure)
            return replace(store, inner=observe(store.inner), signer=signer)
        begin = partial(note, TaskEvent(EventKind.STORE_CALL, ""))
        return ObservedStore(store, stored, begin, unwritten=unwritten)

    def note_failure(event: TaskEvent) -> None:
        if event.name == "failed":  # the signatures that are counted as made are those of modules
            note(event)

    sandbox.on_stop(lambda step, reason: note(TaskEvent(EventKind.STOP, step.value, reason)))
    on_unusable(lambda reason, message: note(TaskEvent(EventKind.UNUSABLE_OBJECT, reason, message)))
    return replace(tools, store=observe(tools.store), signer=_ReportingSigner(tools.signer, note))


@dataclass(frozen=True)
class _ReportingSigner:
    """A `Signer` that reports each signature, made or failed."""

    inner: Signer
    note: Notes

    @property
    def public_key(self) -> PublicKey:
        """The wrapped signer's public key; an error is reported as a failed signature."""
        try:
            return self.inner.public_key
        except TinymlaasError:
            self.note(TaskEvent(EventKind.SIGNATURE, "failed"))
            raise

    def sign(self, data: bytes) -> bytes:
        """Sign `data` with the wrapped signer, and report the outcome and the time it took."""
        began = time.monotonic()
        try:
            signature = self.inner.sign(data)
        except TinymlaasError:
            self.note(TaskEvent(EventKind.SIGNATURE, "failed", seconds=time.monotonic() - began))
            raise
        self.note(TaskEvent(EventKind.SIGNATURE, "made", seconds=time.monotonic() - began))
        return signature
