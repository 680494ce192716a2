"""What comes while a sweep is at work."""

from __future__ import annotations

import contextlib
import itertools
import threading
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from functools import partial

import pytest

from tests.support.storage.stored_modules import Stored, keys_in, store_module, sweep_years_later
from tests.unit.storage.derived_records import Derived
from tinymlaas.contract.base import Model
from tinymlaas.contract.digest import sha256
from tinymlaas.scheduler.runtime.finisher import StoreWriter
from tinymlaas.scheduler.runtime.finisher_work import StoreResult
from tinymlaas.storage import keys
from tinymlaas.storage.deletion_note import DeliveredModules
from tinymlaas.storage.finished_work import read_finished, write_derived_record
from tinymlaas.storage.keys import Key
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.storage.pins import PinStore
from tinymlaas.storage.port import ObjectInfo, StoreUnavailable
from tinymlaas.storage.retention import sweep

ARCHIVE = keys.module_archive(keys.blob_of(b"zip").sha256 or "")
OUTCOME = keys.action_outcome("cc", "1" * 64)
LOG = keys.blob_of(b"log")


class Busy(MemoryStore):
    """A job that has just found the outcome ends while the outcome is being removed."""

    now = datetime.now(UTC)
    jobs = 0

    def delete(self, key: Key) -> bool:
        if key == OUTCOME:
            self.jobs += 1
            record = b'{"module": "%s"}' % ARCHIVE.path.encode()
            job = keys.job_result("a", "1")
            assert self.put_if_absent(job, record)
            self._written[job] = self.now
        return super().delete(key)


def test_sweep_keeps_an_object_that_a_job_has_just_used() -> None:
    store = Busy()
    store.put(ARCHIVE, b"zip")
    store.put(LOG, b"log")
    store.put_if_absent(OUTCOME, b'{"archive_digest": "%s"}' % (ARCHIVE.sha256 or "").encode())
    later = store.now = datetime.now(UTC) + timedelta(days=2)
    swept = sweep(store, timedelta(days=1), later)
    assert store.jobs == 1
    assert swept.removed == (OUTCOME, LOG)
    assert store.get(ARCHIVE) == b"zip"


class Counting(MemoryStore):
    """Remembers what was read."""

    def __init__(self) -> None:
        super().__init__()
        self.read: list[Key] = []

    def get(self, key: Key) -> bytes:
        self.read.append(key)
        return super().get(key)


def test_shared_steps_are_kept_only_while_they_are_recent_and_are_never_read() -> None:
    store, model = Counting(), keys.blob_of(b"model")
    old, recent = (keys.step_result("cc", sha256(b"model"), digit * 64) for digit in "12")
    store.put(model, b"model")
    for key in (old, recent):
        store.put_if_absent(key, b"library")
    store._written[old] = store._written[model] = datetime.now(UTC) - timedelta(days=9)
    assert sweep(store, timedelta(days=1), datetime.now(UTC)).removed == (old,)
    assert store.read == []


def test_sweep_finds_a_signed_modules_dependencies_without_reading_it() -> None:
    store = Counting()
    model = keys.blob_of(b"model")
    store.put(model, b"model")
    store.put(ARCHIVE, b"zip")
    signer = keys.module_envelope(ARCHIVE.sha256 or "", "2" * 64)
    store.put_if_absent(signer, b'{"model": "%s"}' % (model.sha256 or "").encode())
    store._written[model] = datetime.now(UTC) - timedelta(days=9)
    swept = sweep(store, timedelta(days=1), datetime.now(UTC))
    assert (swept.removed, swept.kept) == ((), 3)
    assert store.read == [signer]


def test_a_module_with_an_image_but_no_signature_keeps_its_model() -> None:
    store = MemoryStore()
    stored = store_module(store, "net", None)
    store.delete(next(filter(keys.signer_of, stored.evidence)))  # its signer was away
    store._written[keys.blob(stored.model)] = datetime.now(UTC) - timedelta(days=9)
    assert sweep(store, timedelta(days=1), datetime.now(UTC)).removed == ()


def test_descriptions_of_pools_are_kept_whatever_their_age() -> None:
    store = MemoryStore()
    store.put_if_absent(keys.pool_description("native"), b"{}")
    store.put(LOG, b"log")
    assert sweep_years_later(store).removed == (LOG,)


@pytest.mark.parametrize("signed", [True, False])
def test_old_module_is_kept_while_a_job_for_its_model_may_run(signed: bool) -> None:
    store, now = MemoryStore(), datetime.now(UTC)
    found, other = store_module(store, "found", None), store_module(store, "other", None)
    if not signed:  # it has not won a race yet
        for key in found.evidence:
            if keys.module_of(key) and key != keys.module_archive(found.digest):
                store.delete(key)
    store._written = dict.fromkeys(store._written, now - timedelta(days=31))
    upload = keys.tenant_blob("acme", found.model)
    store.put(upload, b"found")
    assert set(sweep(store, timedelta(days=30), now + timedelta(hours=1)).removed) == other.evidence
    sweep(store, timedelta(days=30), now + timedelta(days=1))
    assert keys_in(store) == {upload, keys.blob(found.model)}


@pytest.mark.parametrize("how", ["quantised", "compressed"])
def test_old_module_is_kept_while_a_job_for_its_original_model_may_run(how: str) -> None:
    store, now, original = MemoryStore(), datetime.now(UTC), sha256(b"float")
    found = store_module(store, "int8", None, original=original if how == "compressed" else None)
    other = store_module(store, "other", None)
    if how == "quantised":
        key, outcome = keys.quantisation_outcome("1" * 64), Derived(model_digest=found.model)
        write_derived_record(store, key, outcome, original)
        assert read_finished(store, key, Derived) == outcome
    store._written = dict.fromkeys(store._written, now - timedelta(days=31))
    upload = keys.tenant_blob("acme", original)
    store.put(upload, b"float")
    assert set(sweep(store, timedelta(days=30), now + timedelta(hours=1)).removed) == other.evidence
    sweep(store, timedelta(days=30), now + timedelta(days=1))
    assert keys_in(store) == {upload}


@pytest.mark.parametrize("why", ["pinned job", "pinned module", "recent job", None])
def test_training_is_kept_with_its_samples_while_its_module_is(why: str | None) -> None:
    store, now = MemoryStore(), datetime.now(UTC)

    def train(name: str) -> tuple[Stored, set[Key]]:
        """Both trainings begin with the same model."""
        module = store_module(store, name, original=sha256(b"float"))
        samples, result = (
            f"{name} samples".encode(),
            keys.quantisation_outcome(sha256(f"train {name}".encode())),
        )
        files = {keys.blob_of(each): each for each in (b"float", samples)}
        files |= {keys.tenant_blob("acme", sha256(samples)): samples}
        for key, data in files.items():
            store.put(key, data)
        made = Derived(model_digest=module.model)
        write_derived_record(store, result, made, sha256(b"float"), [sha256(samples)])
        return module, {result, *files}

    (module, training), _ = train("kept"), train("other")
    store._written = dict.fromkeys(store._written, now - timedelta(days=31))
    if why == "recent job":
        store._written[module.record] = now - timedelta(hours=12)
    elif why is not None:
        PinStore(store, "acme").add(module.digest, "kept" if why == "pinned job" else None, "")
    sweep(store, timedelta(days=30), now)
    assert keys_in(store) - {module.record} == (training | module.evidence if why else set())


def test_a_kept_training_does_not_keep_others_on_the_same_model_and_samples() -> None:
    class Trained(Model):
        """The fields of a `CompressionOutcome` that name objects."""

        checking: str = sha256(b"outputs")
        forms: tuple[Derived, ...]

    store, now = MemoryStore(), datetime.now(UTC)
    modules, files = {}, {}
    store.put(keys.blob_of(b"outputs"), b"outputs")
    for name in ("kept", "other"):
        modules[name] = store_module(store, name, original=sha256(b"float"))
        student, result = (
            name.encode() * 2,
            keys.quantisation_outcome(sha256(f"train {name}".encode())),
        )
        store.put(keys.blob_of(student), student)
        trained = Trained(forms=(Derived(model_digest=modules[name].model),))
        inputs = [sha256(b"samples"), sha256(student)]
        write_derived_record(store, result, trained, sha256(b"float"), inputs)
        files[name] = {result, keys.blob_of(student)}
    store._written = dict.fromkeys(store._written, now - timedelta(days=31))
    PinStore(store, "acme").add(modules["kept"].digest, "kept", "")
    sweep(store, timedelta(days=30), now)
    assert keys_in(store) >= files["kept"] | {keys.blob_of(b"outputs")}
    assert not keys_in(store) & files["other"]


def test_sweep_keeps_content_that_is_written_again_after_the_last_check_of_references() -> None:
    later = datetime.now(UTC) + timedelta(days=2)

    class Rewritten(MemoryStore):
        def list_dated(self, prefix: str = "") -> Iterator[tuple[ObjectInfo, datetime]]:
            if prefix == "blobs/":
                self._written[LOG] = later
            return super().list_dated(prefix)

    store = Rewritten()
    store.put(LOG, b"log")
    store.put(ARCHIVE, b"zip")
    assert sweep(store, timedelta(days=1), later).removed == (ARCHIVE,)
    assert keys_in(store) == {LOG}


class Interrupted(MemoryStore):
    """Calls `interruption` once, before the request with the number `moment`."""

    def __init__(self) -> None:
        super().__init__()
        self.requests = itertools.count()
        self.moment = -1
        self.interruption: Callable[[], object] = lambda: None

    def count_request(self) -> None:
        if next(self.requests) == self.moment:
            self.interruption()

    def get(self, key: Key) -> bytes:
        self.count_request()
        return super().get(key)

    def put_if_absent(self, key: Key, data: bytes) -> bool:
        self.count_request()
        return super().put_if_absent(key, data)

    def overwrite(self, key: Key, data: bytes) -> None:
        self.count_request()
        super().overwrite(key, data)

    def list(self, prefix: str = "") -> Iterator[ObjectInfo]:
        self.count_request()
        return super().list(prefix)

    def delete(self, key: Key) -> bool:
        self.count_request()
        return super().delete(key)


@pytest.mark.parametrize("was_stored", [True, False])
@pytest.mark.parametrize("is_pinned_by_another", [True, False])
@pytest.mark.parametrize("interrupted", ["sweep", "job"])
def test_a_job_that_is_done_has_its_module_whenever_a_sweep_runs(
    interrupted: str, is_pinned_by_another: bool, was_stored: bool
) -> None:
    template = MemoryStore()
    module = store_module(template, "net", "a")
    for key in filter(keys.module_of, module.evidence):
        if is_pinned_by_another and not keys.tenant_of(key):
            template.overwrite(keys.tenant_copy("b", key), template.get(key))
            PinStore(template, "b").add(module.digest, None, "")
    copy = {key for key in module.evidence if keys.tenant_of(key) == "a"}
    record = b'{"module": "%s"}' % module.digest.encode()
    work = StoreResult(
        tenant="a", job_id="new", record=record, module=module.digest, was_stored=was_stored
    )
    done_count = 0
    for moment in itertools.count():
        store = Interrupted()
        store._objects = template._objects.copy()
        store._written = dict.fromkeys(store._objects, datetime.now(UTC) - timedelta(days=40))
        steps = {
            "sweep": partial(sweep, store, timedelta(days=30), datetime.now(UTC)),
            "job": partial(StoreWriter(store, lambda *_: sha256(b"image")).perform, work),
        }
        first_step = steps.pop(interrupted)
        (store.interruption,) = steps.values()
        store.moment = moment
        first_step()
        if next(store.requests) <= moment:
            break
        store.moment = -1
        if keys.job_result("a", "new") in keys_in(store):
            done_count += 1
            assert copy <= keys_in(store), f"before request {moment}"
    assert done_count > 0


@pytest.mark.parametrize("error", [KeyboardInterrupt(), StoreUnavailable("no answer")])
def test_a_sweep_that_fails_puts_back_the_module_of_a_job_that_has_just_ended(
    error: BaseException,
) -> None:
    class Racing(Interrupted):
        """A job ends just before its copy is deleted; the request `delay` after that one fails."""

        delay = 0

        def delete(self, key: Key) -> bool:
            if key in copy and self.moment < 0:
                self.put_if_absent(keys.job_result("a", "new"), record)
                self.moment = next(self.requests) + 2 + self.delay
            return super().delete(key)

    def fail() -> None:
        raise error

    template = MemoryStore()
    module = store_module(template, "net", "a")
    copy = {key for key in module.evidence if keys.tenant_of(key) == "a" and keys.module_of(key)}
    record = b'{"module": "%s"}' % module.digest.encode()
    for delay in itertools.count():
        store = Racing()
        store._objects = template._objects.copy()
        store._written = dict.fromkeys(store._objects, datetime.now(UTC) - timedelta(days=40))
        store.delay, store.interruption = delay, fail
        with contextlib.suppress(type(error)):
            sweep(store, timedelta(days=30), datetime.now(UTC))
        if next(store.requests) <= store.moment:
            break
        store.moment = -1
        assert copy <= keys_in(store), f"request {delay} failed"
    assert delay > len(copy)


@pytest.mark.parametrize("helper", ["scheduler", "next sweep"])
def test_the_module_that_a_killed_sweep_has_deleted_comes_back(helper: str) -> None:
    class Killed(MemoryStore):
        """A job ends just before its copy is deleted. Each deletion leaves a snapshot."""

        def delete(self, key: Key) -> bool:
            if key in copy:
                self.put_if_absent(job, b'{"module": "%s"}' % module.digest.encode())
            was_there = super().delete(key)
            if key in copy:
                snapshot = MemoryStore()
                snapshot._objects, snapshot._written = self._objects.copy(), self._written.copy()
                snapshots.append(snapshot)
            return was_there

    snapshots: list[MemoryStore] = []
    store, job = Killed(), keys.job_result("a", "new")
    module = store_module(store, "net", "a")
    store_module(store, "net", "b")
    copy = {key for key in module.evidence if keys.tenant_of(key) == "a" and keys.module_of(key)}
    store._written = dict.fromkeys(store._objects, datetime.now(UTC) - timedelta(days=40))
    sweep(store, timedelta(days=30), datetime.now(UTC))
    assert keys.deletion_note() not in keys_in(store)
    assert len(snapshots) == len(copy)
    for snapshot in snapshots:
        assert not copy <= keys_in(snapshot)
        if helper == "scheduler":
            modules = DeliveredModules(snapshot)
            modules.add(keys.tenant_copy("a", keys.module_archive(module.digest)), job)
            modules.restore_deleted()
        else:
            sweep(snapshot, timedelta(days=30), datetime.now(UTC))
            assert keys.deletion_note() not in keys_in(snapshot)
        assert copy <= keys_in(snapshot)


def test_sweep_reads_documents_at_once_and_each_only_once() -> None:
    class Gathering(Counting):
        barrier = threading.Barrier(20, timeout=30)

        def get(self, key: Key) -> bytes:
            self.barrier.wait()
            return super().get(key)

    store = Gathering()
    for number in range(40):
        store.put_if_absent(keys.job_result("a", str(number)), b"{}")
    store.put(LOG, b"log")
    store._written[LOG] -= timedelta(days=9)
    assert sweep(store, timedelta(days=1), datetime.now(UTC)).removed == (LOG,)
    assert len(store.read) == 40


def test_a_job_writes_its_image_again_if_a_sweep_deletes_it_among_its_writes() -> None:
    """The sweep has found the old copy unused, and deletes it when only the image is new."""
    deleted: list[Key] = []

    class LosesFirstImage(MemoryStore):
        def overwrite(self, key: Key, data: bytes) -> None:
            super().overwrite(key, data)
            if key.path.startswith("tenants/b/") and "/images/" in key.path and not deleted:
                deleted.append(key)
                self.delete(key)

    store = LosesFirstImage()
    module = store_module(store, "net", "a")
    work = StoreResult(tenant="b", job_id="new", record=b"{}", module=module.digest)
    StoreWriter(store, lambda *_: sha256(b"image")).perform(work)
    (image,) = deleted
    assert image in keys_in(store)
