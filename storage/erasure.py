"""Finds and deletes all that the bucket holds of one tenant, except what another tenant uses.

A tenant's own objects are under prefixes with its name. Workers' copies of its files, and all that
was made from them, are shared by digest and name no tenant. They are found by following digests, as
`storage.retention` does: from the tenant's files and job records to the objects that these name,
and back from those to the results that name them. The search never enters an object that another
tenant's files and records lead to.

The results of build steps are deleted even for a model that another tenant uses, as they may hold
this tenant's names, or outputs for its samples. They are computed again when they are needed.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from datetime import datetime, timedelta

from tinymlaas.contract.errors import StoreError
from tinymlaas.storage import keys
from tinymlaas.storage.keys import Key
from tinymlaas.storage.port import ObjectInfo
from tinymlaas.storage.retention import digests_in, first_digest
from tinymlaas.storage.s3 import S3Store

_UNFINISHED = timedelta(days=1)  # an upload that no record names may belong to a waiting job
# A race is the comparison of a model's candidate builds on one core.
_RACES = "races/"
_REFERENCES = "references/"

# Digests are kept as the bytes of their hexadecimal digits, as `retention` finds them.
_Digests = set[bytes]
_CONTENT = ("blobs/", "modules/")


@dataclass(frozen=True)
class ErasurePlan:
    """What erasing `tenant` deletes: its `own` objects, as sizes by path, and the `shared` ones.

    `kept` are shared objects of its jobs that other tenants use too.
    """

    tenant: str
    own: dict[str, int]
    shared: tuple[ObjectInfo, ...]
    kept: tuple[ObjectInfo, ...]


def plan_erasure(store: S3Store, tenant: str, now: datetime) -> ErasurePlan:
    """Return what `erase` would delete. This reads the job records of all tenants.

    Raises:
        StoreError: the store cannot be read.
    """
    index = _SharedObjectIndex(store, tenant, now - _UNFINISHED)
    # `used` is what other tenants need, and must therefore stay.
    used = set(_reachable_digests(index.others, index.refs_of))
    # The references in reverse: for each digest, the objects outside `used` that name it.
    referrers: dict[bytes, _Digests] = defaultdict(set)
    for digest in index.shared.keys() - used:
        for referent in index.refs_of(digest):
            referrers[referent].add(digest)
    # An unfinished job has no record yet, and may use anything that was made from its files.
    pending = {digest for upload in index.unrecorded for digest in referrers[upload]}
    pending = pending.union(
        *(record_digests for record_digests in index.records if record_digests & index.unrecorded)
    )
    used.update(_reachable_digests(pending, index.refs_of, used | index.uploads))
    # Follow references in both directions from the tenant's digests, but never into `used`.
    tenant_digests = index.own.union(*index.records)
    to_delete = _reachable_digests(
        tenant_digests, lambda digest: index.refs_of(digest) | referrers[digest], used
    )
    used_by_others_too = index.objects(
        sorted(used.intersection(_reachable_digests(tenant_digests, index.refs_of)))
    )
    step_results = tuple(info for info in used_by_others_too if keys.is_step_result(info.key))
    still_shared = tuple(info for info in used_by_others_too if not keys.is_step_result(info.key))
    tenant_objects = {
        path: size for prefix in keys.tenant_prefixes(tenant) for path, size in store.paths(prefix)
    }
    # Delete in the reverse order of discovery, so that a repeated run can still reach the rest.
    return ErasurePlan(
        tenant, tenant_objects, step_results + index.objects(reversed(to_delete)), still_shared
    )


def erase(store: S3Store, approved_plan: ErasurePlan, now: datetime) -> ErasurePlan:
    """Delete what `approved_plan` lists and no other tenant has begun to use; return the result.

    The tenant's own objects go last, so an interrupted run can be repeated.

    Raises:
        StoreError: the store cannot be read or written.
    """
    current = plan_erasure(store, approved_plan.tenant, now)
    allowed = set(approved_plan.shared)
    shared = tuple(info for info in current.shared if info in allowed)
    for info in shared:
        store.delete(info.key)
    for prefix in keys.tenant_prefixes(approved_plan.tenant):
        store.delete_prefix(prefix)
    return replace(current, shared=shared)


def find_remains(store: S3Store, erased: ErasurePlan) -> Iterator[str]:
    """Yield a sentence on the versions that the bucket still has of what was `erased`."""
    prefixes = keys.tenant_prefixes(erased.tenant)
    shared = {i.key.path for i in erased.shared}
    sizes = list[int]()
    unowned = 0
    try:
        for path, size in store.earlier_versions():
            if path.startswith(prefixes) or path in shared:
                sizes.append(size)
            elif path.startswith(_CONTENT):
                unowned += 1
    except StoreError as error:
        yield f"any earlier versions of these objects, which could not be counted: {error}"
        return
    if sizes:
        yield (
            f"{len(sizes):,} earlier versions of these objects, {sum(sizes):,} B: delete them, or "
            "have a lifecycle rule expire noncurrent versions"
        )
    if unowned:  # an earlier run or gc has removed whatever told whose they are
        yield (
            f"{unowned:,} earlier versions of other objects below {' and '.join(_CONTENT)}, which "
            "may hold this tenant's models too"
        )


def _reachable_digests(
    start: Iterable[bytes], follow: Callable[[bytes], _Digests], avoid: Iterable[bytes] = ()
) -> list[bytes]:
    """Return the digests that `follow` leads to from `start`, in the order of a depth-first search.

    The digests in `avoid` are neither returned nor followed.
    """
    visited = set(avoid)
    reachable = []
    todo = sorted(start)
    while todo:
        digest = todo.pop()
        if digest not in visited:
            visited.add(digest)
            reachable.append(digest)
            todo += sorted(follow(digest))
    return reachable


class _SharedObjectIndex:
    """The bucket's shared objects by digest, and the digests that tenants refer to.

    Attributes:
        shared: The objects that name no tenant, by the first digest in their key.
        uploads: The digests of the files that the tenant to erase has uploaded.
        own: The digests in that tenant's keys.
        records: For each of that tenant's job records, the digests in it.
        others: The digests in the keys and job records of all other tenants.
        unrecorded: Other tenants' recent uploads that no later job record names.
    """

    def __init__(self, store: S3Store, tenant: str, recent: datetime) -> None:
        """List the bucket and read all job records. Uploads count as recent from `recent` on."""
        self._store = store
        # The cache of `refs_of`.
        self._named: dict[bytes, _Digests] = {}
        self.shared: dict[bytes, list[ObjectInfo]] = defaultdict(list)
        self.uploads = _Digests()
        self.own = _Digests()
        self.others = _Digests()
        self.records: list[_Digests] = []
        records: dict[Key, datetime] = {}
        unrecorded: dict[str, dict[bytes, datetime]] = defaultdict(dict)
        # First sort all keys into job records, shared objects and tenants' own objects.
        for info, written in store.list_dated():
            key = info.key
            owner = keys.tenant_of(key)
            digest = first_digest(key)
            if key.path.startswith(keys.JOBS):
                records[key] = written
            elif digest and owner is None:
                # The records of races on one core share its digest but are unrelated, so each is
                # filed under its whole path.
                self.shared[key.path.encode() if key.path.startswith(_RACES) else digest] += [info]
            elif digest and owner is not None:
                (self.own if owner == tenant else self.others).add(digest)
                if key == keys.tenant_blob(tenant, digest.decode()):
                    self.uploads.add(digest)
                elif key == keys.tenant_blob(owner, digest.decode()) and written >= recent:
                    unrecorded[owner][digest] = written
        self.shared = dict(self.shared)
        # Then read the job records. An upload that one names is no longer `unrecorded`.
        for key, ended in records.items():
            owner = keys.parse_job_key(key)[0]
            record_digests = digests_in(store, key, signed=False)
            if owner == tenant:
                self.records.append(self._keep_stored_digests(record_digests))
            else:
                self.others |= self._keep_stored_digests(record_digests)
                for digest in record_digests & unrecorded[owner].keys():
                    if unrecorded[owner][digest] <= ended:  # else a later job has uploaded it again
                        del unrecorded[owner][digest]
        self.unrecorded = _Digests().union(*unrecorded.values())

    def refs_of(self, digest: bytes) -> _Digests:
        """Return the digests of stored objects that the shared objects under `digest` name."""
        if digest not in self._named:
            object_keys = [info.key for info in self.shared.get(digest, ())]
            documents = (key for key in object_keys if not key.path.startswith(_REFERENCES))
            signed = any(map(keys.signer_of, object_keys))
            digest_sets = (digests_in(self._store, key, signed=signed) for key in documents)
            self._named[digest] = self._keep_stored_digests(_Digests().union(*digest_sets))
        return self._named[digest]

    def objects(self, digests: Iterable[bytes]) -> tuple[ObjectInfo, ...]:
        """Return the shared objects under `digests`."""
        return tuple(info for digest in digests for info in self.shared.get(digest, ()))

    def _keep_stored_digests(self, digests: _Digests) -> _Digests:
        """Leave out the digests of compilers, keys and the like, which unrelated jobs share."""
        return {digest for digest in digests if digest in self.shared or digest in self.uploads}
