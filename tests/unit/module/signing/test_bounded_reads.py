"""A read with a size limit verifies a stored result as any other read does."""

from __future__ import annotations

import pytest

from tinymlaas.module.signing.authenticated_store import AuthenticatedStore
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.storage import keys
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.storage.port import ObjectDamaged, ObjectNotAuthentic, read_at_most

KEY = keys.action_outcome("tvm", "0" * 64)
RESULT = b'{"status":"failed"}'


@pytest.fixture
def store() -> AuthenticatedStore:
    made = AuthenticatedStore(MemoryStore(), LocalSigner.generate())
    made.overwrite(KEY, RESULT)
    return made


def test_signed_result_is_returned_only_within_the_limit(store: AuthenticatedStore) -> None:
    assert read_at_most(store, KEY, 1000) == RESULT
    with pytest.raises(ObjectDamaged):
        read_at_most(store, KEY, 10)


def test_changed_result_is_refused(store: AuthenticatedStore) -> None:
    store.inner.overwrite(KEY, store.inner.get(KEY).replace(b"failed", b"passed"))
    with pytest.raises(ObjectDamaged, match="after it was signed"):
        read_at_most(store, KEY, 1000)


@pytest.mark.parametrize("signer", [None, LocalSigner.generate()], ids=["unsigned", "stranger"])
def test_result_without_a_trusted_signature_is_refused(
    store: AuthenticatedStore, signer: LocalSigner | None
) -> None:
    AuthenticatedStore(store.inner, signer).overwrite(KEY, RESULT)
    with pytest.raises(ObjectNotAuthentic):
        read_at_most(store, KEY, 1000)
