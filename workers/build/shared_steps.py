"""Keeps the results of a build's steps in the store, for the builds of other boards.

Each pool, the workers of one compiler, has its own, since they rely on them when they sign a
module. The results are stored under their model's digest, so that erasing the model removes them.
Nothing refers to them, so any may be deleted.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.digest import digest_of
from tinymlaas.contract.errors import Rejection
from tinymlaas.module.materials import build_package_versions
from tinymlaas.module.source_digest import service_digest
from tinymlaas.sandbox.shared_calls import use_cache
from tinymlaas.storage import keys
from tinymlaas.storage.finished_work import read_intact
from tinymlaas.storage.port import ObjectStore

_MAX_RESULT_BYTES = 64 << 20  # a larger one is computed for each board


@contextlib.contextmanager
def share_steps(
    store: ObjectStore, pool: str, model_digest: str, target: CapabilityClass
) -> Iterator[None]:
    """Within the context, cache the results of sandbox calls (`call_shared`) in `store`.

    They are added only if the block ends normally or with a `Rejection`. A failure may come from
    one of them, such as a run on a full disk, and has to be tried again.

    Targets without a memory map share nothing: equal ones already share whole builds, and a run on
    the host depends on its processor.

    Raises:
        StoreError: the store fails.
    """
    if not target.memory:
        yield
        return
    results = _StoredResults(store, pool, model_digest)
    try:
        with use_cache(results):
            yield
    except Rejection:
        results.commit()
        raise
    results.commit()


class _StoredResults:
    """Caches the results of one model's sandbox calls in the store; `commit` writes new ones."""

    def __init__(self, store: ObjectStore, pool: str, model_digest: str) -> None:
        self._store = store
        self._pool = pool
        self._model = model_digest
        # Part of every key, so that other versions of our software or libraries share nothing.
        self._software = digest_of([service_digest(), build_package_versions()])
        self._new: dict[keys.Key, bytes] = {}

    def _key(self, digest: str) -> keys.Key:
        return keys.step_result(self._pool, self._model, digest_of([self._software, digest]))

    def get(self, digest: str) -> bytes | None:
        key = self._key(digest)
        return self._new[key] if key in self._new else read_intact(self._store, key)

    def put(self, digest: str, result: bytes) -> None:
        if len(result) <= _MAX_RESULT_BYTES:
            self._new[self._key(digest)] = result

    def commit(self) -> None:
        for key, result in self._new.items():
            self._store.put_if_absent(key, result)
