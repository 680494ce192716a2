"""Reads and writes the object store for the scheduler, with a cache of recent answers."""

from __future__ import annotations

import contextlib
import copy
import threading
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager
from functools import partial
from itertools import islice
from typing import Any

from pydantic import ValidationError

from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import StoreError
from tinymlaas.contract.job.client_messages import JobEnded
from tinymlaas.contract.job.jobs import Inspection, Outcome
from tinymlaas.contract.job.order import MAX_FILE_BYTES, CompileOrder, Payload
from tinymlaas.contract.job.pool_messages import PoolDescription
from tinymlaas.contract.module.board_times import BoardTime, TimingConditions
from tinymlaas.contract.module.timing import Times
from tinymlaas.contract.results.history import RaceRecord
from tinymlaas.contract.results.report import CandidateReport, CompileResult
from tinymlaas.contract.wire import MAX_TRUSTED_BYTES, is_damaged, parse_stored
from tinymlaas.module.stored_zip import MAX_ARCHIVE_BYTES
from tinymlaas.scheduler.ports import CacheMiss, OrderFacts
from tinymlaas.scheduler.race.measured_times import with_stored_times
from tinymlaas.scheduler.runtime.race_records import read_race_records, store_race_record
from tinymlaas.scheduler.work_items import inspection_hash
from tinymlaas.signing.dsse import MAX_ENVELOPE_BYTES
from tinymlaas.storage import keys
from tinymlaas.storage.board_times import read_board_times
from tinymlaas.storage.port import ObjectDamaged, ObjectNotFound, ObjectStore
from tinymlaas.system.recent_values import RecentValues

_FILES_AT_ONCE = 4  # large files read at a time: uploads up to `MAX_FILE_BYTES`, and archives
_ENVELOPES = 64  # signatures copied for a tenant if the signers are not known
# Retention may delete what is cached here, but only long after its last use.
_REMEMBERED_SECONDS = 60.0
_OUTCOME_BYTES = 16 << 20  # of JSON, which takes several times as much once it is parsed
_INSPECTION_BYTES = _RACE_BYTES = 8 << 20  # likewise
_NAME_BYTES = 4 << 20  # of the names of files

_Signers = Callable[[str], Collection[str]]


class _RefusingStore:
    """An `ObjectStore` that refuses every call."""

    def __getattr__(self, name: str) -> Any:
        raise CacheMiss


class FarmStore:
    """Implements `scheduler.ports.SchedulerStore` with an object store."""

    def __init__(
        self,
        store: ObjectStore,
        now: Callable[[], float] = time.monotonic,
        signers: _Signers | None = None,
        recorded: Callable[[JobEnded], None] = lambda _: None,
        accepted: _Signers | None = None,
    ) -> None:
        """Use `store`, which must be thread-safe.

        `signers` returns the fingerprints of a pool's present keys. A stored module counts as
        finished only if one of them has signed it: otherwise a worker signs it again. Without
        `signers`, or if a pool has no known key, any module counts. `recorded` is called once for
        each record that is written. `accepted` returns the keys whose signatures are copied to a
        tenant: those of `signers`, and those that are being rotated out. The default is `signers`.
        """
        self._store = store
        self._signers = signers
        self._accepted = accepted or signers
        self._recorded = recorded
        self._unanswered: set[keys.Key] = set()  # records that a failed call may have written
        names = partial(RecentValues[str, int], _NAME_BYTES, _REMEMBERED_SECONDS, now)
        self._files, self._shared, self._given = names(), names(), names()
        self._rotations = 1
        self._reading: AbstractContextManager[object] = threading.Semaphore(_FILES_AT_ONCE)
        seconds = _REMEMBERED_SECONDS
        self._inspections = RecentValues[str, Inspection](_INSPECTION_BYTES, seconds, now)
        self._outcomes = RecentValues[str, Outcome](_OUTCOME_BYTES, seconds, now)
        self._races = RecentValues[str, list[RaceRecord]](_RACE_BYTES, seconds, now)

    def cache_only_view(self) -> FarmStore:
        """Return a copy that answers only from the cache. It raises `CacheMiss` if it would
        have to ask the store.
        """
        found = copy.copy(self)
        found._store = _RefusingStore()
        found._reading = contextlib.nullcontext()
        return found

    def store_files(self, tenant: str, files: Sequence[bytes]) -> None:
        """Store the files of a request in the tenant's folder, unless that was done recently."""
        for data in files:
            key = keys.tenant_blob(tenant, sha256(data))
            if self._files.get(key.path) is None:
                self._store.put(key, data)
                self._files.put(key.path, 1)

    def read_facts(self, tenant: str, job_id: str, order: CompileOrder, service: str) -> OrderFacts:
        """Return the store's facts about an order, and copy its files to where workers
        read them.
        """
        lacking = [each for each in order.payloads() if not self._has_tenant_uploaded(tenant, each)]
        if lacking:
            missing = tuple(f"{each.filename} {each.digest[:12]}…" for each in lacking)
            return OrderFacts(missing=missing)
        inspection = None
        if order.float_races:
            inspection = self._read_inspection(order.model.digest, inspection_hash(order, service))
        # A converted model is still to be compared with its framework on the data.
        inspected = inspection is not None and not (inspection.converted and order.data)
        for each in _files_for_workers(order, inspected=inspected):
            self._share_with_workers(tenant, each)
        if inspected and order.calibration is None:  # no worker has to prepare anything
            return OrderFacts(inspection=inspection)
        return OrderFacts(record=self.read_job_record(tenant, job_id), inspection=inspection)

    def read_job_record(self, tenant: str, job_id: str) -> JobEnded | None:
        """Return a finished job's record, or None. A damaged one counts as missing."""
        try:
            return self._read_job_record(tenant, job_id)
        except (ObjectNotFound, ValidationError):
            return None

    def _read_job_record(self, tenant: str, job_id: str) -> JobEnded:
        return parse_stored(self._store.get(keys.job_result(tenant, job_id)), JobEnded)

    def _has_tenant_uploaded(self, tenant: str, payload: Payload) -> bool:
        """Return whether `tenant` has uploaded exactly this content.

        Only then may it learn what is known of that content. An object of that name proves nothing,
        as a tenant who knows a digest could store anything under it. So the whole object is read
        and its digest checked.
        """
        key = keys.tenant_blob(tenant, payload.digest)
        if self._files.get(key.path) is None:
            found = self._store.head(key)
            if found is None or found.size > MAX_FILE_BYTES:
                return False
            try:
                with self._reading:
                    self._store.get(key)
            except (ObjectNotFound, ObjectDamaged):
                return False
            self._files.put(key.path, 1)
        return True

    def _share_with_workers(self, tenant: str, payload: Payload) -> None:
        """Copy a file from the tenant's folder to where workers may read it by its digest."""
        key = keys.blob(payload.digest)
        if self._shared.get(key.path) is None:
            with self._reading:
                self._store.put(key, self._store.get(keys.tenant_blob(tenant, payload.digest)))
            self._shared.put(key.path, 1)

    def _read_inspection(self, model: str, facts: str) -> Inspection | None:
        key = keys.model_summary(model, facts[:40])
        found = self._inspections.get(key.path)
        if found is not None:
            return found
        try:
            data = self._read_bounded(key)
            found = parse_stored(data, Inspection)
        except (ObjectNotFound, ValidationError):
            return None
        if self._store.head(keys.blob(found.static_digest)) is None:
            return None
        self._inspections.put(key.path, found, len(data))
        return found

    def read_outcomes(self, actions: Mapping[str, str]) -> Mapping[str, Outcome]:
        """Return the stored build results of `actions`, which maps each digest to its pool.

        A result is left out if it is damaged or belongs to other work, or if its module is lost or
        has to be signed again.
        """
        found = {action: self._read_outcome(pool, action) for action, pool in actions.items()}
        return with_stored_times(found, self._read_timings)

    def read_board_times(
        self, pool: str, modules: Sequence[str], conditions: TimingConditions
    ) -> Mapping[str, BoardTime]:
        """Return the stored timings of `modules` that were measured on the real boards
        of `pool`.
        """
        return read_board_times(self._store, pool, modules, conditions)

    def _read_timings(self, pool: str, modules: Sequence[str]) -> Times | None:
        try:
            return parse_stored(self._read_bounded(keys.timings_key(pool, modules)), Times)
        except (ObjectNotFound, ValidationError):
            return None

    def _read_outcome(self, pool: str, action: str) -> Outcome | None:
        key = keys.action_outcome(pool, action)
        found = self._outcomes.get(key.path)
        if found is not None:
            return found
        try:
            data = self._read_bounded(key)
            found = parse_stored(data, Outcome)
        except (ObjectNotFound, ValidationError):
            return None
        if not found.is_valid_for(pool, action):
            return None
        archive = found.archive_digest
        if archive is not None and not self._has_usable_module(pool, archive, found.report):
            return None
        self._outcomes.put(key.path, found, len(data))
        return found

    def _has_usable_module(self, pool: str, archive: str, report: CandidateReport) -> bool:
        """Return whether a module is stored, with a valid signature if it is delivered as it is."""
        if not self._is_within_size(keys.module_archive(archive), MAX_ARCHIVE_BYTES):
            return False
        if report.built_digest is not None:  # a job's last step signs it, if it wins
            return True
        places = _signature_keys(self._signers, (pool,), archive)
        if not places or any(self._store.head(place) is not None for place in places):
            return True
        self._rotations += 1  # copies of the module lack the signature that is made now
        return False

    def _read_bounded(self, key: keys.Key) -> bytes:
        """Return an object that a worker has stored, unless it is larger than any worker may write.

        Raises:
            ObjectNotFound: there is none, or it is too large.
        """
        if not self._is_within_size(key, MAX_TRUSTED_BYTES):
            raise ObjectNotFound(f"{key.path} is missing, or too large to read")
        return self._store.get(key)

    def _is_within_size(self, key: keys.Key, most: int) -> bool:
        """Return whether an object exists and has at most `most` bytes."""
        found = self._store.head(key)
        return found is not None and found.size <= most

    def read_pools(self, names: Sequence[str]) -> Sequence[PoolDescription]:
        """Return the stored descriptions of the worker pools `names`, leaving out damaged ones."""
        found = []
        for name in names:
            with contextlib.suppress(ObjectNotFound, ValidationError):
                data = self._store.get(keys.pool_description(name))
                found.append(parse_stored(data, PoolDescription))
        return found

    def store_pool_description(self, description: PoolDescription) -> None:
        """Store a worker pool's description, replacing an outdated one."""
        key, data = keys.pool_description(description.pool), description.model_dump_json().encode()
        if self._store.put_if_absent(key, data):
            return
        with contextlib.suppress(ObjectNotFound):
            if self._store.get(key) == data:
                return
        self._store.delete(key)  # a compiler was upgraded
        self._store.put_if_absent(key, data)

    def read_race_records(self, core: str) -> Sequence[RaceRecord]:
        """Return how candidates ranked in past jobs for a kind of CPU core; empty if the store
        fails.
        """
        found = self._races.get(core)
        if found is None:
            try:
                found = read_race_records(core, self._store)
            except StoreError:
                return ()
            self._races.put(core, found, sum(len(each.model_dump_json()) for each in found))
        return found

    def store_race_record(self, core: str, record: RaceRecord) -> None:
        """Store how a job's candidates ranked, to order the builds of later jobs."""
        store_race_record(core, record, self._store)

    def save_final(self, record: JobEnded, log: bytes | None = None, body: bytes = b"") -> JobEnded:
        """Store a job's final record unless it has one, and return the record that is stored.

        The job's log and module are first copied to the tenant's folder. After a StoreError, call
        this again.
        """
        tenant, job_id = record.data.tenant, record.data.job_id
        if log is not None:
            self._store.put(keys.blob_of(log), log)
        if record.data.log is not None:
            self._copy_log_to_tenant(tenant, record.data.log)
        result = record.data.result
        if result is not None and result.module is not None:
            self._copy_module(tenant, keys.Key(result.module).sha256 or "", _builder_pools(result))
        key = keys.job_result(tenant, job_id)
        if self._write_record(key, body or record.to_json()):
            self._recorded(record)
            return record
        try:
            return self._read_job_record(tenant, job_id)
        except ObjectNotFound:
            raise StoreError(f"the record of job {job_id} exists, but cannot be read") from None
        except ValidationError as error:
            if not is_damaged(
                self._store.get(key)
            ):  # written by a newer version: it is valid and stays
                return record
            self._store.delete(key)
            reason = f"the record of job {job_id} is damaged and will be replaced"
            raise StoreError(reason) from error

    def _write_record(self, key: keys.Key, data: bytes) -> bool:
        """Write a job's record if absent; return whether this call or its failed
        predecessor did.
        """
        again = key in self._unanswered
        self._unanswered.add(key)
        ours = self._store.put_if_absent(key, data) or (again and self._store.get(key) == data)
        self._unanswered.discard(key)
        return ours

    def delete_job_record(self, tenant: str, job_id: str) -> None:
        """Delete a failed job's record, so that the record of its retry can be stored."""
        self._store.delete(keys.job_result(tenant, job_id))

    def _copy_module(self, tenant: str, digest: str, pools: Sequence[str]) -> None:
        """Copy a module to its tenant's folder. The archive is copied last, so that its signatures
        are there once it is.

        A damaged module is not copied: fetching it will say that it is gone. Any worker can store
        signatures next to a module, so if the pool's keys are known, only their signatures are
        copied. That includes a key which is being rotated out: it may have signed the module while
        the job was running.
        """
        archive = keys.module_archive(digest)
        own = keys.tenant_copy(tenant, archive)
        rotations = self._rotations
        if self._given.get(own.path) == rotations:
            return
        with contextlib.suppress(ObjectNotFound, ObjectDamaged):
            listed = islice(self._store.list(keys.envelopes_prefix(digest)), _ENVELOPES)
            for envelope in _signature_keys(self._accepted, pools, digest) or [
                each.key for each in listed
            ]:
                place = keys.tenant_copy(tenant, envelope)
                if self._store.head(place) is None and self._is_within_size(
                    envelope, MAX_ENVELOPE_BYTES
                ):
                    self._store.put_if_absent(place, self._store.get(envelope))
            if self._store.head(own) is None:
                if not self._is_within_size(archive, MAX_ARCHIVE_BYTES):
                    return
                self._copy_image_to_tenant(tenant, digest)
                with self._reading:
                    self._store.put(own, self._store.get(archive))
            self._given.put(own.path, rotations)

    def _copy_image_to_tenant(self, tenant: str, digest: str) -> None:
        """Copy a module's loadable image to the tenant's folder, if there is one.

        The client checks it against the provenance, or makes its own.
        """
        for found in islice(self._store.list(keys.images_prefix(digest)), 1):
            if found.size <= MAX_ARCHIVE_BYTES:
                with contextlib.suppress(ObjectNotFound, ObjectDamaged), self._reading:
                    self._store.put(keys.tenant_copy(tenant, found.key), self._store.get(found.key))

    def _copy_log_to_tenant(self, tenant: str, digest: str) -> None:
        with contextlib.suppress(ObjectNotFound, ObjectDamaged):
            self._store.put(keys.tenant_log(tenant, digest), self._read_bounded(keys.blob(digest)))


def _signature_keys(known: _Signers | None, pools: Sequence[str], archive: str) -> list[keys.Key]:
    """Return where the store would keep a module's signatures by the signing keys of `pools`.

    `archive` is the module's digest, and `known` returns the fingerprints of a pool's signing keys.
    The list is empty if no key is known.
    """
    signers = {each for pool in pools for each in known(pool)} if known is not None else ()
    return [keys.module_envelope(archive, signer) for signer in sorted(signers)]


def _builder_pools(result: CompileResult) -> tuple[str, ...]:
    """Return the pool that has built the module of `result`."""
    return () if result.chosen is None else (result.candidates[result.chosen].compiler,)


def _files_for_workers(order: CompileOrder, *, inspected: bool) -> list[Payload]:
    """Return the files of `order` that workers will read."""
    found = []
    if order.calibration is not None or not inspected:
        found.append(order.model)
    if order.calibration is not None:
        found.append(order.calibration.samples)
    if order.data is not None:
        found.append(order.data)
    if order.student is not None:
        found.append(order.student)
    return found
