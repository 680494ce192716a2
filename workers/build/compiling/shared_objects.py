"""Keeps the objects of a vendor's kernel library in the store, for the pool's other workers.

Compiling TFLM takes minutes, which every new machine would otherwise spend again.
"""

from __future__ import annotations

import contextlib
import platform
import threading

from tinymlaas import sandbox
from tinymlaas.contract.digest import digest_of, sha256
from tinymlaas.module.toolchain.kernel_objects import use_shared_objects
from tinymlaas.storage import keys
from tinymlaas.storage.finished_work import read_intact
from tinymlaas.storage.port import ObjectStore
from tinymlaas.workers.compilers.built_in_compiler import BuiltInCompiler
from tinymlaas.workers.compilers.interface import Compiler

# The objects are stored as build steps of a dummy model, so that existing access rights, garbage
# collection and backups cover them.
_NO_MODEL = sha256(b"kernel objects")


def share_kernel_objects(
    store: ObjectStore, pool: str, compiler: Compiler
) -> contextlib.AbstractContextManager[None]:
    """Return a context in which kernel objects are looked up in `store`, and added to it.

    Only a vendor's source tree is shared. Another compiler's sources may hold a user's weights,
    which would be missed here when that user's data is erased. A laptop has its own cache, and
    nobody to share with.
    """
    is_shared = (
        pool != keys.LOCAL_POOL and isinstance(compiler, BuiltInCompiler) and compiler.trees()
    )
    return use_shared_objects(_StoredObjects(store, pool) if is_shared else None)


class _StoredObjects:
    """Caches a kernel library's compiled object files in the store, for all workers of a pool."""

    def __init__(self, store: ObjectStore, pool: str) -> None:
        self._store = store
        self._pool = pool
        self._lock = threading.Lock()  # a worker times one request of its task at a time

    def _key(self, digest: str) -> keys.Key:
        # What was made without a sandbox must not get into a module that claims one. The host's
        # gcc has the same version on every kind of processor.
        call = digest_of([digest, sandbox.sandbox_kind(), platform.machine()])
        return keys.step_result(self._pool, _NO_MODEL, call)

    def get(self, digest: str) -> bytes | None:
        with self._lock:
            return read_intact(self._store, self._key(digest))

    def put(self, digest: str, result: bytes) -> None:
        with self._lock:
            self._store.put_if_absent(self._key(digest), result)
