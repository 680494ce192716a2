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

In the arguments, `ages` maps each key to the time of its last write, and an object is *recent* if
that is not before `limit`. `images` caches which model each image or module is of. A *pin* is a
tenant's request to keep a module, and an *envelope* is a module's signed provenance.
"""

from __future__ import annotations

import base64
import json
import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import groupby

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.patterns import LOCAL_TENANT
from tinymlaas.storage import keys as layout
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
_MAX_JOB_DURATION = timedelta(hours=6)  # the job of a younger upload may not have ended
_UPLOAD = re.compile(rf"{TENANTS}[^/]+/blobs/")


@dataclass(frozen=True)
class SweepResult:
    """The objects that garbage collection removed (or would remove) and kept; sizes in bytes."""

    removed: tuple[Key, ...]
    removed_bytes: int
    kept: int
    kept_bytes: int


def sweep(
    store: AgedStore, older_than: timedelta, now: datetime, *, dry_run: bool = False
) -> SweepResult:
    """Delete stored objects older than `older_than` that no kept object refers to.

    Others may write meanwhile: an object that is rewritten during the sweep is kept. An interrupted
    sweep leaves no object that refers to a deleted one.

    Raises:
        UsageError: `older_than` is so short that a running job could lose what it has found.
        StoreError: the store cannot be read or written.
    """
    if older_than < MIN_RETENTION:
        raise UsageError("--older-than must be at least 1h, or running jobs could lose their files")
    limit = now - older_than
    write_times: dict[Key, datetime] = {}
    sizes: dict[Key, int] = {}
    for info, written in store.list_dated():
        write_times[info.key] = _retention_timestamp(info.key, written)
        sizes[info.key] = info.size
    images = ImageModels()
    needed = _keys_to_keep(store, write_times, limit, now, images) | _latest_ledgers(write_times)
    removed = _sort_referrers_first(write_times.keys() - needed)
    if not dry_run:
        removed = _remove_all(store, removed, limit, now, images)
    gone = set(removed)
    kept_sizes = [size for key, size in sizes.items() if key not in gone]
    return SweepResult(
        tuple(removed), sum(sizes[key] for key in removed), len(kept_sizes), sum(kept_sizes)
    )


def _retention_timestamp(key: Key, written: datetime) -> datetime:
    segment = parse_segment_key(key)
    return written if segment is None else datetime.fromtimestamp(segment.latest / 1e6, UTC)


def _latest_ledgers(keys: Iterable[Key]) -> set[Key]:
    """Return each tenant's latest usage record: in the dictionary, the last of a folder wins."""
    versions = sorted(filter(ledger_number, keys), key=ledger_number)
    return set({key.path.rpartition("/")[0]: key for key in versions}.values())


def _keys_to_keep(
    store: AgedStore, ages: dict[Key, datetime], limit: datetime, now: datetime, images: ImageModels
) -> set[Key]:
    """Return the keys of recent, permanent and pinned objects, and of all that they need."""
    permanent = {key for key in ages if key.path.startswith((FLEETS, POOLS, WEBHOOKS))}
    recent = {key for key, written in ages.items() if written >= limit}
    references = _ReferenceCollector(store, ages)
    references.follow(recent - permanent)
    references.follow_pinned(find_pinned(store, ages, images))
    uploads_of_running_jobs = (
        key for key in recent if _UPLOAD.match(key.path) and now - ages[key] < _MAX_JOB_DURATION
    )
    references.follow(
        _find_derived_objects(store, ages, references.needed, uploads_of_running_jobs)
    )
    references.follow_origins(key for key in ages if key.path.startswith(_QUANTISATIONS))
    return references.needed | recent | {key for key in permanent if not _is_webhook_delivery(key)}


class _ReferenceCollector:
    """Collects the objects that others refer to, directly or indirectly, in `needed`."""

    def __init__(self, store: AgedStore, stored_keys: Iterable[Key]) -> None:
        self._store = store
        self.needed: set[Key] = set()
        # By the tenant whose pins keep them. Under None are those that are kept without a pin.
        self._visited: dict[str | None, set[Key]] = defaultdict(set)
        # The stored keys, by the first digest in each.
        self.under: dict[bytes, set[Key]] = defaultdict(set)
        # The digests of the modules that have an envelope.
        self._signed: set[bytes] = set()
        for key in stored_keys:
            if layout.parse_pin_key(key) is None and not layout.is_step_result(key):
                self.under[first_digest(key)].add(key)
            if layout.signer_of(key):
                self._signed.add(first_digest(key))
        self.under.pop(b"", None)  # keys without a digest are unrelated to each other

    def follow(self, roots: set[Key]) -> None:
        """Add `roots` and all that they refer to."""
        self._visit(roots, None)

    def follow_pinned(self, roots: Iterable[Key]) -> None:
        """Add `roots` and what they refer to, but no object of another tenant than the root's."""
        for key in roots:
            self._visit({key}, layout.tenant_of(key) or LOCAL_TENANT)

    def follow_origins(self, results: Iterable[Key]) -> None:
        """Add those `results` of quantisations and trainings that made a model which is needed."""
        output_blobs = {
            key: set(map(layout.blob, _read_made_digests(self._store, key)))
            for key in results
            if key not in self._visited[None]
        }
        for tenant, visited in self._visited.items():
            # A training also needs the original's outputs, which another result has made.
            while origins := {
                key for key in output_blobs.keys() - visited if output_blobs[key] & visited
            }:
                self._visit(origins, tenant)
                visited.update(origins)

    def _visit(self, roots: set[Key], tenant: str | None) -> None:
        """Add all that `roots` lead to. With a `tenant`, skip the objects of other tenants."""
        visited = self._visited[tenant]
        todo = list(roots)
        while todo:
            key = todo.pop()
            is_foreign = tenant is not None and layout.tenant_of(key) not in (None, tenant)
            if is_foreign or key in visited or key in self._visited[None]:
                continue
            visited.add(key)
            self.needed.add(key)
            digests = digests_in(self._store, key, signed=first_digest(key) in self._signed)
            if tenant is not None and key.path.startswith(layout.JOBS):
                # A job's id may look like a digest, but refers to nothing.
                digests.discard(layout.parse_job_key(key)[1].encode())
            for digest in digests:
                todo += self.under.get(digest, set()) - visited


def _find_derived_objects(
    store: AgedStore, stored_keys: Collection[Key], needed: set[Key], uploads: Iterable[Key]
) -> set[Key]:
    """Return the quantisations of the `uploads`, and the modules built from either.

    A job that has found a stored module names it only when its other candidates are built too.
    """
    sources = set(map(first_digest, uploads))
    if not sources:
        return set()
    quantisations = set()
    models = set(sources)
    for key in stored_keys:
        if key.path.startswith(_QUANTISATIONS):
            mentioned_digests = digests_in(store, key, signed=False)
            if mentioned_digests & sources:
                quantisations.add(key)
                models |= mentioned_digests
    files = [key for key in stored_keys if key.path.startswith(_MODULES) and key not in needed]
    envelopes = [key for key in files if layout.signer_of(key)]
    signed = set(map(first_digest, envelopes))
    # These modules have not yet won against their job's other candidates.
    unsigned = [key for key in files if first_digest(key) not in signed]
    module_files = (*envelopes, *unsigned)
    return quantisations | {
        key for key in module_files if digests_in(store, key, signed=False) & models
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


def digests_in(store: AgedStore, key: Key, *, signed: bool) -> set[bytes]:
    """Return the digest in `key`, and the digests that its object contains.

    Blobs are not searched, as they are not documents. Nor is a `signed` module: its provenance has
    the same references and is far smaller.
    """
    digests = {first_digest(key)}
    # The job history, usage records and results of steps keep nothing else alive.
    if parse_segment_key(key) is not None or ledger_number(key) or layout.is_step_result(key):
        return digests
    if key.sha256 is not None and (signed or not key.path.startswith(_MODULES)):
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
    try:
        return base64.b64decode(json.loads(data)["payload"])
    except (ValueError, KeyError, TypeError):
        return b""


def _sort_referrers_first(keys: set[Key]) -> list[Key]:
    return sorted(keys, key=lambda key: (_deletion_order(key), key.sha256 is not None, key))


def _deletion_order(key: Key) -> int:
    """Return 0 for outcomes and records, 1 for the files of modules, and 2 for other content."""
    return 1 if module_of(key) else 2 if key.sha256 else 0


def _remove_all(
    store: AgedStore, keys: list[Key], limit: datetime, now: datetime, images: ImageModels
) -> list[Key]:
    """Remove outcomes and records, check the references again, then remove modules and content.

    No new job can find a removed outcome. A job that found one just before has ended by then, and
    still needs its module. A module that is pinned or rolled out even later is kept too.
    """
    records = (key for key in keys if not _deletion_order(key))
    gone = {key for batch in _still_old(store, records, limit) for key in _delete(store, batch)}
    if content := set(filter(_deletion_order, keys)):
        ages = {info.key: written for info, written in store.list_dated()}
        content -= _keys_to_keep(store, ages, limit, now, images)
        # This collects what the pins keep that are added while the modules are being deleted.
        late_references = _ReferenceCollector(store, ages)
        for batch in _still_old(store, filter(module_of, content), limit):
            late_references.follow_pinned(find_pinned_now(store, batch, images))
            gone.update(_delete(store, [key for key in batch if key not in late_references.needed]))
        files = (key for key in content - late_references.needed if not module_of(key))
        for batch in _still_old(store, files, limit):
            gone.update(_delete(store, batch))
    return [key for key in keys if key in gone]


def _still_old(store: AgedStore, keys: Iterable[Key], limit: datetime) -> Iterator[list[Key]]:
    """Yield in batches those `keys` that have not been rewritten meanwhile.

    A new listing gives their ages, and a batch is yielded soon after its first key was listed, so
    that the ages are current. The files of a module are in one batch. Tenants' copies go first:
    only they can be pinned.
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
