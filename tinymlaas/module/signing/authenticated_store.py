"""Signs the results that are written to a store, and verifies those that are read from it.

An authentic result names other objects by their digests, which every store checks. So it also
authenticates its module, or its converted, quantised or trained model.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass

from tinymlaas.contract.wire import is_damaged
from tinymlaas.module.signing.keys import PublicKey, Signer
from tinymlaas.module.signing.result_statement import (
    AttestedResult,
    encode_result_statement,
    join_result,
    split_result,
)
from tinymlaas.storage.keys import LOCAL_POOL, POOLS, Key, pool_of_result
from tinymlaas.storage.port import (
    ObjectDamaged,
    ObjectInfo,
    ObjectNotAuthentic,
    ObjectStore,
    read_at_most,
)


@dataclass(frozen=True)
class AuthenticatedStore:
    """An `ObjectStore` that signs results when writing, and verifies them when reading.

    A signature covers both the result's content and its key in the store.

    Objects other than results pass through unchanged. No request to the store is added.

    Attributes:
        inner: the store that holds the objects.
        signer: signs new results, and is trusted. The scheduler has none, as it stores no results.
        pool_keys: returns the other keys that are trusted for the results of a pool.
        keyless_pools: the pools of real boards, whose times the scheduler reads unverified. It
            must keep those out of signed records.
    """

    inner: ObjectStore
    signer: Signer | None = None
    pool_keys: Callable[[str], Iterable[PublicKey]] = lambda _: ()
    keyless_pools: Collection[str] = ()

    def put(self, key: Key, data: bytes) -> None:
        """Store `data` under a content-addressed key, which needs no signature."""
        self.inner.put(key, data)

    def put_if_absent(self, key: Key, data: bytes) -> bool:
        """Store `data` unless `key` exists, with a signature if it is a result.

        Raises:
            SignerUnavailable: the signer does not answer.
        """
        return self.inner.put_if_absent(key, self._sign(key, data))

    def overwrite(self, key: Key, data: bytes) -> None:
        """Store `data` whether or not `key` exists; see `put_if_absent`."""
        self.inner.overwrite(key, self._sign(key, data))

    def replace(self, key: Key, old: bytes, new: bytes) -> bool:
        """Store `new` if `key` holds `old`, which for a result includes its signature."""
        return self.inner.replace(key, old, self._sign(key, new))

    def get(self, key: Key) -> bytes:
        """Return an object. A result is verified, and returned without its signature.

        Raises:
            ObjectNotAuthentic: no trusted key has signed the result.
            ObjectDamaged: the result was changed, or was signed for another key.
        """
        return self._verify(key, self.inner.get(key))

    def get_at_most(self, key: Key, max_bytes: int) -> bytes:
        """Return an object as `get` does, unless it is too large; see `read_at_most`."""
        return self._verify(key, read_at_most(self.inner, key, max_bytes))

    def head(self, key: Key) -> ObjectInfo | None:
        """Return the size of an object with its signature, or None if it is missing."""
        return self.inner.head(key)

    def list(self, prefix: str = "") -> Iterator[ObjectInfo]:
        """Yield the objects whose keys start with `prefix`, authentic or not."""
        return self.inner.list(prefix)

    def delete(self, key: Key) -> bool:
        """Delete an object; return whether it existed."""
        return self.inner.delete(key)

    def _find_pool(self, key: Key) -> str | None:
        """Return the pool that signs the object `key`; None if it needs no signature."""
        # A laptop signs the descriptions of its compilers. A scheduler has no key to do so.
        if self.signer is not None and key.path.startswith(POOLS):
            return LOCAL_POOL
        return pool_of_result(key)

    def _sign(self, key: Key, data: bytes) -> bytes:
        if self.signer is None or self._find_pool(key) is None:
            return data
        signature = self.signer.sign(encode_result_statement(key, data))
        return join_result(key, AttestedResult(data, self.signer.public_key.key_id, signature))

    def _verify(self, key: Key, data: bytes) -> bytes:
        pool = self._find_pool(key)
        if pool is None or pool in self.keyless_pools:
            return data
        result = split_result(key, data)
        if result is None:
            if key.path.endswith(".json") and is_damaged(data):
                raise ObjectDamaged(f"{key.path} is damaged: it is not a JSON object")
            raise ObjectNotAuthentic(f"{key.path} has no signature")
        public = self._find_trusted_key(pool, result.key_id)
        if public is None:
            raise ObjectNotAuthentic(
                f"{key.path} is signed by the key {result.key_id}, which is not trusted for it"
            )
        if not public.verifies(result.signature, encode_result_statement(key, result.content)):
            raise ObjectDamaged(f"{key.path} was changed or replaced after it was signed")
        return result.content

    def _find_trusted_key(self, pool: str, key_id: str) -> PublicKey | None:
        if self.signer is not None and self.signer.public_key.key_id == key_id:
            return self.signer.public_key
        return next((key for key in self.pool_keys(pool) if key.key_id == key_id), None)
