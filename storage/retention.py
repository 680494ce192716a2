"""Deletes old objects from the store, unless a recent object still refers to them.

An object is kept if it is recent, or if a kept object contains its digest: an outcome refers to its
module, a provenance to its model, a manifest to its compiler's inputs. Any 64 hexadecimal digits
count as a reference, in any document, so later additions to the layout are safe too. All objects
stored under a referenced digest are kept, so a module keeps its provenance. Nothing refers to the
result of a quantisation or training; it is kept, with its samples, as long as a model that it made.
The results of steps that boards share are kept only while they are recent.

Some objects are kept regardless of age: the descriptions of pools, without which no job is planned
for a pool that has no worker; fleets, because a device may come online again after years; pinned
and rolled-out modules; usage; and webhooks, but not the records of their deliveries.
A part of the history is as old as its jobs, whenever it was written.

An object is *recent* if its last write is not before `limit`. A *pin* is a tenant's request to keep
a module, and an *envelope* is a module's signed provenance.

A job may end at any moment, with a module that is about to be deleted. So both sides look again:
a sweep lists the records after it has deleted, and a finisher looks for the module after it has
written the record. At least one of them sees the other's change, and puts the module back.
`storage.deletion_note` covers a sweep that is killed before it has looked.
"""

from __future__ import annotations

import base64
import json
import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import groupby
from typing import NamedTuple, TypeVar

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.patterns import LOCAL_TENANT
from tinymlaas.contract.progress import Progress
from tinymlaas.storage import keys as layout
from tinymlaas.storage.bulk import BulkWork, is_large_size
from tinymlaas.storage.deletion_note import DeletionNote, read_noted_files, restore_copies
from tinymlaas.storage.finished_work import read_input_digests
from tinymlaas.storage.keys import (
    DELIVERIES,
    FLEETS,
    POOLS,
    TENANTS,
    WEBHOOKS,
    Key,
    ledger_number,
    module_of,
    parse_segment_key,
)
from tinymlaas.storage.pins import ImageModels, find_pinned, find_pinned_now
from tinymlaas.storage.port import AgedStore, BatchStore, ObjectNotFound

MIN_RETENTION = timedelta(hours=1)  # longer than any job uses an object that it has found
_DIGEST = re.compile(rb"(?<![0-9a-f])[0-9a-f]{64}(?![0-9a-f])")
_MODULES = "modules/"
_QUANTISATIONS = "quantisations/"
# Objects that are checked and then deleted together. A pin or a write in between comes too late.
_BATCH = 250
_LISTED_PER_DELETED = 4  # records that may be listed again for each object that is deleted
_MAX_JOB_DURATION = timedelta(hours=6)  # the job of a younger upload may not have ended
_UPLOAD = re.compile(rf"{TENANTS}[^/]+/blobs/")

T = TypeVar("T")


@dataclass(frozen=True)
class SweepResult:
    """The objects that garbage collection removed (or would remove) and kept; sizes in bytes."""

    removed: tuple[Key, ...]
    removed_bytes: int
    kept: int
    kept_bytes: int


def sweep(
    store: AgedStore,
    older_than: timedelta,
    now: datetime,
    *,
    dry_run: bool = False,
    progress: Progress | None = None,
) -> SweepResult:
    """Delete stored objects older than `older_than` that no kept object refers to.

    Others may write meanwhile: an object that is rewritten during the sweep is kept, and so is the
    module of a job that ends. An interrupted sweep leaves no old object that names a deleted one.

    Raises:
        UsageError: `older_than` is so short that a running job could lose what it has found.
        StoreError: the store cannot be read or written.
    """
    if older_than < MIN_RETENTION:
        raise UsageError("--older-than must be at least 1h, or running jobs could lose their files")
    limit = now - older_than
    inventory = _Inventory(store, BulkWork("gc", progress))
    inventory.list_all()
    first_listing = inventory.objects
    needed = _keys_to_keep(inventory, limit, now) | _latest_ledgers(first_listing)
    removed = _sort_referrers_first(first_listing.keys() - needed)
    if not dry_run:
        if inventory.has_note:
            _undo_killed_sweep(inventory, needed)
        removed = _remove_all(inventory, removed, limit, now)
    removed_bytes = sum(first_listing[key].size for key in removed)
    kept_bytes = sum(version.size for version in first_listing.values()) - removed_bytes
    return SweepResult(tuple(removed), removed_bytes, len(first_listing) - len(removed), kept_bytes)


class _Version(NamedTuple):
    """What a listing says of an object. If that is the same, the object is taken as unchanged."""

    written: datetime
    size: int


class _Inventory:
    """The objects of a store as they were last listed, and the digests in those that were read."""

    def __init__(self, store: AgedStore, work: BulkWork) -> None:
        self.store = store
        self.work = work
        self.objects: dict[Key, _Version] = {}
        self.images = ImageModels()
        self.has_note = False
        self._digests: dict[Key, tuple[bytes, ...]] = {}
        # Most digests are in many documents, so each is held once.
        self._known_digests: dict[bytes, bytes] = {}

    def list_all(self) -> None:
        """Replace `objects` by a new listing."""
        self.objects = dict(self._list(""))
        self.has_note = self.objects.pop(layout.deletion_note(), None) is not None

    def list_new_records(self) -> set[Key]:
        """Add the job records that were written since the last listing, and return their keys."""
        records = self._list(layout.JOBS)
        new_records = {key: version for key, version in records if self.objects.get(key) != version}
        self.objects.update(new_records)
        return set(new_records)

    def _list(self, prefix: str) -> Iterator[tuple[Key, _Version]]:
        for info, written in self.work.count("listed", self.store.list_dated(prefix)):
            version = _Version(_retention_timestamp(info.key, written), info.size)
            if self.objects.get(info.key) != version:
                self._digests.pop(info.key, None)
            yield info.key, version

    def read_all(
        self, read: Callable[[AgedStore, Key], T], keys: Collection[Key]
    ) -> Iterator[tuple[Key, T]]:
        """Yield each of the listed `keys` with what `read` returns for it."""
        return self.work.map(
            "read",
            partial(read, self.store),
            keys,
            lambda key: is_large_size(self.objects[key].size),
        )

    def read_digests(self, keys: Collection[Key]) -> dict[Key, tuple[bytes, ...]]:
        """Return `digests_in` for each of `keys`, and read each version of an object only once."""
        unread = [key for key in keys if key not in self._digests]
        for key, digests in self.read_all(partial(digests_in, signed=False), unread):
            self._digests[key] = tuple(
                self._known_digests.setdefault(digest, digest) for digest in digests
            )
        return {key: self._digests[key] for key in keys}


def _retention_timestamp(key: Key, written: datetime) -> datetime:
    segment = parse_segment_key(key)
    return written if segment is None else datetime.fromtimestamp(segment.latest / 1e6, UTC)


def _latest_ledgers(keys: Iterable[Key]) -> set[Key]:
    """Return each tenant's latest usage record: in the dictionary, the last of a folder wins."""
    versions = sorted(filter(ledger_number, keys), key=ledger_number)
    return set({key.path.rpartition("/")[0]: key for key in versions}.values())


def _keys_to_keep(inventory: _Inventory, limit: datetime, now: datetime) -> set[Key]:
    """Return the keys of recent, permanent and pinned objects, and of all that they need."""
    objects = inventory.objects
    permanent = {key for key in objects if key.path.startswith((FLEETS, POOLS, WEBHOOKS))}
    recent = {key for key, version in objects.items() if version.written >= limit}
    references = _ReferenceCollector(inventory)
    references.follow(recent - permanent)
    references.follow_pinned(
        find_pinned(inventory.store, objects, inventory.images, inventory.work)
    )
    uploads_of_running_jobs = (
        key
        for key in recent
        if _UPLOAD.match(key.path) and now - objects[key].written < _MAX_JOB_DURATION
    )
    references.follow(_find_derived_objects(inventory, references.needed, uploads_of_running_jobs))
    references.follow_origins(key for key in objects if key.path.startswith(_QUANTISATIONS))
    return references.needed | recent | {key for key in permanent if not _is_webhook_delivery(key)}


class _ReferenceCollector:
    """Collects the objects that others refer to, directly or indirectly, in `needed`."""

    def __init__(self, inventory: _Inventory) -> None:
        self._inventory = inventory
        self.needed: set[Key] = set()
        # By the tenant whose pins keep them. Under None are those that are kept without a pin.
        self._visited: dict[str | None, set[Key]] = defaultdict(set)
        # The stored keys, by the first digest in each.
        self.under: dict[bytes, set[Key]] = defaultdict(set)
        # The digests of the modules that have an envelope.
        self._signed: set[bytes] = set()
        for key in inventory.objects:
            if layout.parse_pin_key(key) is None and not layout.is_step_result(key):
                self.under[first_digest(key)].add(key)
            if layout.signer_of(key):
                self._signed.add(first_digest(key))
        self.under.pop(b"", None)  # keys without a digest are unrelated to each other

    def follow(self, roots: set[Key]) -> None:
        """Add `roots` and all that they refer to, also if they have changed since a former call."""
        self._visited[None] -= roots
        self._visit(roots, None)

    def follow_pinned(self, roots: Iterable[Key]) -> None:
        """Add `roots` and what they refer to, but no object of another tenant than the root's."""
        roots_by_tenant: dict[str, set[Key]] = defaultdict(set)
        for key in roots:
            roots_by_tenant[layout.tenant_of(key) or LOCAL_TENANT].add(key)
        for tenant, tenant_roots in roots_by_tenant.items():
            self._visit(tenant_roots, tenant)

    def follow_origins(self, results: Iterable[Key]) -> None:
        """Add those `results` of quantisations and trainings that made a model which is needed."""
        unvisited = [key for key in results if key not in self._visited[None]]
        output_blobs = {
            key: set(map(layout.blob, digests))
            for key, digests in self._inventory.read_all(_read_made_digests, unvisited)
        }
        for tenant, visited in self._visited.items():
            # A training also needs the original's outputs, which another result has made.
            while origins := {
                key for key in output_blobs.keys() - visited if output_blobs[key] & visited
            }:
                self._visit(origins, tenant)
                visited.update(origins)

    def _visit(self, roots: set[Key], tenant: str | None) -> None:
        """Add all that `roots` lead to. With a `tenant`, skip the objects of other tenants.

        The search is breadth-first, so that the documents of each level are read at once.
        """
        visited = self._visited[tenant]
        level = roots
        while level := {key for key in level if self._is_unvisited(key, tenant)}:
            visited |= level
            self.needed |= level
            digests = set(map(first_digest, level))
            documents = [
                key for key in level if _is_searched(key, signed=first_digest(key) in self._signed)
            ]
            for key, named_digests in self._inventory.read_digests(documents).items():
                job_id = None
                if tenant is not None and key.path.startswith(layout.JOBS):
                    # A job's id may look like a digest, but refers to nothing.
                    job_id = layout.parse_job_key(key)[1].encode()
                digests.update(digest for digest in named_digests if digest != job_id)
            level = {key for digest in digests for key in self.under.get(digest, ())}

    def _is_unvisited(self, key: Key, tenant: str | None) -> bool:
        is_foreign = tenant is not None and layout.tenant_of(key) not in (None, tenant)
        return not (is_foreign or key in self._visited[tenant] or key in self._visited[None])


def _find_derived_objects(
    inventory: _Inventory, needed: set[Key], uploads: Iterable[Key]
) -> set[Key]:
    """Return the quantisations of the `uploads`, and the modules built from either.

    A job that has found a stored module names it only when its other candidates are built too.
    """
    sources = set(map(first_digest, uploads))
    if not sources:
        return set()
    quantisations = set()
    models = set(sources)
    results = [key for key in inventory.objects if key.path.startswith(_QUANTISATIONS)]
    for key, mentioned_digests in inventory.read_digests(results).items():
        if not sources.isdisjoint(mentioned_digests):
            quantisations.add(key)
            models.update(mentioned_digests)
    files = [
        key for key in inventory.objects if key.path.startswith(_MODULES) and key not in needed
    ]
    envelopes = [key for key in files if layout.signer_of(key)]
    signed = set(map(first_digest, envelopes))
    # These modules have not yet won against their job's other candidates.
    unsigned = [key for key in files if first_digest(key) not in signed]
    module_digests = inventory.read_digests([*envelopes, *unsigned])
    return quantisations | {
        key for key, digests in module_digests.items() if not models.isdisjoint(digests)
    }


def _read_made_digests(store: AgedStore, result: Key) -> set[str]:
    """Return the digests in the result of a quantisation or training, but not of its inputs."""
    try:
        data = store.get(result)
    except ObjectNotFound:
        return set()
    mentioned_digests = {digest.decode() for digest in _DIGEST.findall(data)}
    return mentioned_digests - read_input_digests(data) - _read_shared_outputs(data)


def _read_shared_outputs(data: bytes) -> set[str]:
    """Return the blob with the original's outputs, if `data` is the result of a training.

    All trainings of one model on the same samples name it, those of other tenants too.
    """
    try:
        document = json.loads(data)
        # Only the result of a compression has `forms`. Its `checking` is that blob's digest.
        return {document["checking"]} if document.get("forms") else set()
    except (ValueError, KeyError, TypeError, AttributeError):
        return set()


def _is_webhook_delivery(key: Key) -> bool:
    return key.path.startswith(WEBHOOKS) and DELIVERIES in key.path


def _is_searched(key: Key, *, signed: bool) -> bool:
    """Return whether the object under `key` may keep others alive.

    Blobs are not searched, as they are not documents. Nor is a `signed` module: its provenance has
    the same references and is far smaller.
    """
    # The job history, usage records and results of steps keep nothing else alive.
    if parse_segment_key(key) is not None or ledger_number(key) or layout.is_step_result(key):
        return False
    return key.sha256 is None or (not signed and key.path.startswith(_MODULES))


def digests_in(store: AgedStore, key: Key, *, signed: bool) -> set[bytes]:
    """Return the digest in `key`, and those that its object contains; see `_is_searched`."""
    digests = {first_digest(key)}
    if not _is_searched(key, signed=signed):
        return digests
    try:
        data = store.get(key)
    except ObjectNotFound:  # removed by somebody since it was listed
        return digests
    return digests | set(_DIGEST.findall(data)) | set(_DIGEST.findall(_envelope_payload(data)))


def first_digest(key: Key) -> bytes:
    """Return the first digest in a key; a second one only identifies the signer.

    A job's id is no digest, even if it looks like one.
    """
    digest_match = None if key.path.startswith(layout.JOBS) else _DIGEST.search(key.path.encode())
    return b"" if digest_match is None else digest_match.group()


def _envelope_payload(data: bytes) -> bytes:
    """Return the decoded payload of a DSSE envelope; empty if `data` is not one."""
    if b'"payload"' not in data:  # saves parsing each record
        return b""
    try:
        return base64.b64decode(json.loads(data)["payload"])
    except (ValueError, KeyError, TypeError):
        return b""


def _sort_referrers_first(keys: set[Key]) -> list[Key]:
    return sorted(keys, key=lambda key: (_deletion_order(key), key.sha256 is not None, key))


def _deletion_order(key: Key) -> int:
    """Return 0 for outcomes and records, 1 for the files of modules, and 2 for other content."""
    return 1 if module_of(key) else 2 if key.sha256 else 0


def _undo_killed_sweep(inventory: _Inventory, needed: set[Key]) -> None:
    """Put back the modules that an earlier sweep has deleted although a record names them."""
    records = [key for key in needed if key.path.startswith(layout.JOBS)]
    named_modules = {
        (layout.tenant_of(record), digest.decode())
        for record, digests in inventory.read_digests(records).items()
        for digest in digests
    }
    lost_files = set(read_noted_files(inventory.store) or ()) - inventory.objects.keys()
    restore_copies(inventory.store, (key for key in lost_files if module_of(key) in named_modules))
    inventory.store.delete(layout.deletion_note())


def _remove_all(
    inventory: _Inventory, keys: list[Key], limit: datetime, now: datetime
) -> list[Key]:
    """Remove outcomes and records, check the references again, then remove modules and content.

    No new job can find a removed outcome. A job that has found one before still needs its module.
    """
    store = inventory.store
    records = [key for key in keys if not _deletion_order(key)]
    gone: set[Key] = set()
    for batch in _still_old(store, records, limit):
        gone.update(_delete(store, batch))
        inventory.work.report("removed", len(gone), len(keys))
    if content := set(filter(_deletion_order, keys)):
        inventory.list_all()
        content &= inventory.objects.keys() - _keys_to_keep(inventory, limit, now)
        remover = _ContentRemover(inventory, gone, len(keys))
        copies = {key for key in content if module_of(key) and layout.tenant_of(key)}
        shared_modules = set(filter(module_of, content)) - copies
        # Tenants' copies go first: only they can be pinned, and a shared module can restore them.
        note = DeletionNote(store)
        if copies:
            note.add([])  # from now on, the scheduler watches the modules of jobs that end
        remover.remove(_still_old(store, copies, limit), before_deleting=note.add)
        note.remove()
        for part in (shared_modules, content - copies - shared_modules):
            remover.remove(_still_old(store, part, limit))
    return [key for key in keys if key in gone]


class _ContentRemover:
    """Deletes content, except what the pins and the jobs need that are added meanwhile."""

    def __init__(self, inventory: _Inventory, gone: set[Key], total: int) -> None:
        """Add the deleted keys to `gone`, which will have up to `total`."""
        self._inventory = inventory
        self._store = inventory.store
        self._gone = gone
        self._total = total
        self._late_references = _ReferenceCollector(inventory)
        self._record_count = sum(key.path.startswith(layout.JOBS) for key in inventory.objects)
        self._has_listed_records = False
        self._unfollowed_records: set[Key] = set()  # a look that fails leaves them to the next

    def remove(
        self,
        batches: Iterable[list[Key]],
        before_deleting: Callable[[list[Key]], None] = lambda _: None,
    ) -> None:
        """Delete the `batches`; look for new records in between and afterwards, also on errors."""
        unchecked_count = 0  # of the objects that were deleted since the last look
        try:
            for batch in batches:
                is_due = unchecked_count * _LISTED_PER_DELETED > self._record_count
                if is_due or not self._has_listed_records:
                    self._follow_new_records()
                    unchecked_count = 0
                module_files = list(filter(module_of, batch))
                pinned = find_pinned_now(self._store, module_files, self._inventory.images)
                self._late_references.follow_pinned(pinned)
                unneeded = [key for key in batch if key not in self._late_references.needed]
                before_deleting(unneeded)
                # A deletion that fails may have removed any of them.
                self._gone.update(unneeded)
                unchecked_count += len(unneeded)
                _delete(self._store, unneeded)
                self._inventory.work.report("removed", len(self._gone), self._total)
            if unchecked_count:
                self._follow_new_records()
                unchecked_count = 0
        finally:
            if unchecked_count:  # after an error or Ctrl-C, be it during a look
                self._follow_new_records()

    def _follow_new_records(self) -> None:
        """Keep what the jobs need that have just ended, and put their deleted modules back."""
        self._has_listed_records = True
        records = self._unfollowed_records
        records |= self._inventory.list_new_records()
        for record, digests in self._inventory.read_digests(records).items():
            named_keys = (
                key for digest in digests for key in self._late_references.under.get(digest, ())
            )
            tenant = layout.tenant_of(record)
            lost_files = {key for key in named_keys if key in self._gone and module_of(key)}
            own_files = (key for key in lost_files if layout.tenant_of(key) == tenant)
            self._gone -= restore_copies(self._store, own_files)
        self._late_references.follow(records)
        self._unfollowed_records = set()


def _still_old(store: AgedStore, keys: Iterable[Key], limit: datetime) -> Iterator[list[Key]]:
    """Yield in batches those `keys` that have not been rewritten meanwhile.

    A new listing gives their ages, and a batch is yielded soon after its first key was listed, so
    that the ages are current. The files of a module are in one batch.
    """
    candidates = set(keys)
    size = _BATCH if isinstance(store, BatchStore) else 1
    for folder in sorted({key.path.partition("/")[0] for key in candidates}, reverse=True):
        batch: list[Key] = []
        listed_since_first = 0
        dated_keys = ((info.key, written) for info, written in store.list_dated(f"{folder}/"))
        # A group is all files of one module, or any other single object.
        for _, group in groupby(dated_keys, lambda pair: module_of(pair[0]) or pair[0]):
            for key, written in group:
                if key in candidates and _retention_timestamp(key, written) < limit:
                    batch.append(key)
                listed_since_first += bool(batch)
            if listed_since_first >= size:
                yield batch
                batch = []
                listed_since_first = 0
        if batch:
            yield batch


def _delete(store: AgedStore, keys: list[Key]) -> list[Key]:
    """Delete the documents among `keys`, then the content that they may refer to; return them."""
    for is_content in (False, True):
        part = [key for key in keys if (key.sha256 is not None) == is_content]
        if isinstance(store, BatchStore):
            store.delete_all(part)
        else:
            for key in part:
                store.delete(key)
    return keys
