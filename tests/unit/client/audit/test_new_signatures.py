"""`tinymlaas store sign`: pinned modules verify after their key was rotated out."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tests.support.storage.stored_modules import BUILDER, Stored, store_module
from tinymlaas.client.audit.new_signatures import sign_pinned
from tinymlaas.contract.errors import UsageError, VerificationError
from tinymlaas.contract.results.store_report import SigningReport
from tinymlaas.module.signing import dsse, key_folder, own_keyring
from tinymlaas.module.signing.provenance import pool_builder
from tinymlaas.module.signing.verify import VerifiedModule, verify_module
from tinymlaas.storage import keys
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.storage.pins import PinStore

MONTH = timedelta(days=30)


class Farm:
    """A store with a pinned and an unpinned module, whose key has just been rotated."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.store, self.now = folder, MemoryStore(), datetime.now(UTC)
        own_keyring.create_key(folder, BUILDER, None, self.now)
        signer = key_folder.signing_key(folder, BUILDER).signer
        self.first_key = signer.public_key.fingerprint
        self.pinned = store_module(self.store, "release", signer=signer)
        self.other = store_module(self.store, "trial", signer=signer)
        PinStore(self.store, "acme").add(self.pinned.digest, None, "")
        self.rotate()

    def rotate(self) -> None:
        own_keyring.rotate(self.folder, BUILDER, MONTH, None, self.now)

    def sign(self, *, after_overlap: bool = False) -> SigningReport:
        return sign_pinned(self.store, "s", self.folder, self.now, after_overlap=after_overlap)

    def verify(self, module: Stored, tenant: str | None = "acme") -> VerifiedModule:
        keyring = own_keyring.read_keyring(self.folder)
        assert keyring is not None
        copy = keys.ModuleCopy(tenant, module.digest)
        files = [info.key for info in self.store.list() if keys.module_of(info.key) == copy]
        envelopes = dsse.join_envelopes(map(self.store.get, filter(keys.signer_of, files)))
        archive = self.store.get(copy.key_for(keys.module_archive(module.digest)))
        return verify_module(archive, envelopes, keyring.trusted_keys(self.now))


@pytest.fixture
def farm(tmp_path: Path) -> Farm:
    return Farm(tmp_path / "keys")


def test_pinned_module_verifies_after_more_rotations_than_a_file_has_signatures(farm: Farm) -> None:
    statement = farm.verify(farm.pinned).statement
    for _ in range(dsse.MAX_ENVELOPES + 1):
        assert farm.sign() == SigningReport(store="s", modules=1, signed=1, problems=())
        assert farm.sign().signed == 0
        farm.now += 3 * MONTH
        for tenant in ("acme", None):
            assert farm.verify(farm.pinned, tenant).statement == statement
        farm.rotate()
    assert farm.store.head(keys.module_envelope(farm.pinned.digest, farm.first_key))
    with pytest.raises(VerificationError, match="rotated out"):
        farm.verify(farm.other)


def test_key_past_its_overlap_is_accepted_only_on_request(farm: Farm) -> None:
    farm.now += 2 * MONTH
    (problem,) = farm.sign().problems
    assert "--after-overlap" in problem
    assert farm.sign(after_overlap=True).signed == 1
    farm.verify(farm.pinned)


def test_module_signed_by_a_revoked_key_is_never_signed_again(farm: Farm) -> None:
    own_keyring.revoke(farm.folder, farm.first_key, "stolen", farm.now)
    report = farm.sign(after_overlap=True)
    assert report.signed == 0
    assert "was revoked" in report.problems[0]


def test_envelope_of_another_module_is_not_signed(farm: Farm) -> None:
    others = farm.store.get(keys.module_envelope(farm.other.digest, farm.first_key))
    for key in filter(keys.signer_of, farm.pinned.evidence):
        farm.store._objects[key] = others
    report = farm.sign()
    assert (report.signed, len(report.problems)) == (0, 1)


def test_pinned_module_without_an_envelope_is_reported(farm: Farm) -> None:
    for key in filter(keys.signer_of, farm.pinned.evidence):
        farm.store.delete(key)
    (problem,) = farm.sign().problems
    assert problem.startswith(f"module {farm.pinned.digest[:16]}: no key of the keyring")


def test_damaged_current_signature_is_reported_and_older_ones_are_kept(farm: Farm) -> None:
    farm.sign()
    farm.rotate()
    before = {info.key for info in farm.store.list()}
    farm.sign()
    after = {info.key for info in farm.store.list()}
    for key in after - before:
        farm.store._objects[key] = b"{}"
    farm.now += 3 * MONTH
    (problem,) = farm.sign().problems
    assert min(after - before).path in problem
    assert {info.key for info in farm.store.list()} == after
    for key in after - before:
        farm.store.delete(key)
    assert farm.sign(after_overlap=True).problems == ()
    farm.verify(farm.pinned)


def test_signature_of_a_key_that_is_not_valid_yet_stays(farm: Farm) -> None:
    farm.sign()
    farm.now += 3 * MONTH
    builder = pool_builder("native")
    own_keyring.create_key(farm.folder, builder, None, farm.now + MONTH)
    signer = key_folder.signing_key(farm.folder, builder).signer
    store_module(farm.store, "release", signer=signer)
    signed = list(farm.store.list())
    assert farm.sign().problems == ()
    assert list(farm.store.list()) == signed


def test_missing_private_key_is_reported_and_not_created(farm: Farm, tmp_path: Path) -> None:
    private = key_folder.private_path(farm.folder, BUILDER)
    private.unlink()
    assert "no valid private key of tvm" in farm.sign().problems[0]
    assert not private.exists()
    with pytest.raises(UsageError, match="has no keyring"):
        sign_pinned(farm.store, "s", tmp_path, farm.now)
