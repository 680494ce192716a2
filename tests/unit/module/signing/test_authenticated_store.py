"""A stored result is used only if a key of its pool has signed it for its place."""

from __future__ import annotations

import base64
import hashlib
import itertools
import json
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from tests.support.module import modules
from tinymlaas.contract.base import Model
from tinymlaas.contract.errors import VerificationError
from tinymlaas.contract.module.board_times import BoardTime
from tinymlaas.module.archive_layout import pack
from tinymlaas.module.signing import key_folder, own_keyring
from tinymlaas.module.signing.authenticated_store import AuthenticatedStore
from tinymlaas.module.signing.dsse import pae, parse
from tinymlaas.module.signing.keys import LocalSigner, PublicKey, SignatureRefused
from tinymlaas.module.signing.permission import SigningPolicy, SigningRefused
from tinymlaas.module.signing.provenance import PAYLOAD_TYPE, Builder, pool_builder, sign_module
from tinymlaas.module.signing.result_keys import (
    PoolResultKeys,
    WorkerResultSigner,
    open_local_results,
)
from tinymlaas.module.signing.result_statement import encode_result_statement
from tinymlaas.module.signing.verify import trusted_key, verify_module
from tinymlaas.storage import keys
from tinymlaas.storage.board_times import read_board_times, store_board_time
from tinymlaas.storage.finished_work import CachedWork
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.storage.port import ObjectDamaged, ObjectNotAuthentic
from tinymlaas.system.settings import Settings

SIGNER = LocalSigner.generate()
DIGEST = "1" * 64
OUTCOME = keys.action_outcome("tvm", DIGEST)
SUMMARY = keys.model_summary(DIGEST, "v1")
RESULTS = [
    OUTCOME,
    SUMMARY,
    keys.quantisation_outcome(DIGEST),
    keys.accuracy("tvm", DIGEST),
    keys.model_reference("tvm", DIGEST, DIGEST),
    keys.step_result("tvm", DIGEST, DIGEST),
]
CONTENT = b'{"size":{"flash":1}}'


@pytest.fixture
def settings(tmp_path: Path) -> Settings:
    return Settings(tmp_path / "store", tmp_path / "cache", tmp_path / "keys", ())


@pytest.mark.parametrize("key", RESULTS, ids=lambda key: key.path.replace(DIGEST, "_"))
def test_changed_moved_and_unsigned_results_are_refused(key: keys.Key) -> None:
    bucket = MemoryStore()
    store = AuthenticatedStore(bucket, SIGNER)
    other = keys.Key(key.path.replace(DIGEST, "2" * 64, 1))
    store.put_if_absent(key, CONTENT)
    store.overwrite(other, CONTENT)
    assert store.get(key) == store.get(other) == CONTENT
    good = bucket.get(key)
    truncated = [good[:length] for length in range(len(good))]
    for bad in (good.replace(b":1}", b":2}"), bucket.get(other), CONTENT, good + b" ", *truncated):
        bucket.overwrite(key, bad)
        with pytest.raises(ObjectDamaged, match=key.path):
            store.get(key)


def test_a_signed_record_is_json_that_verifies_as_documented() -> None:
    bucket = MemoryStore()
    AuthenticatedStore(bucket, SIGNER).put_if_absent(OUTCOME, CONTENT)
    document = json.loads(bucket.get(OUTCOME))
    key_id, signature = document.pop("attestation").split(":")
    assert (document, key_id) == (json.loads(CONTENT), SIGNER.public_key.fingerprint[:16])
    payload = f'{{"key":"{OUTCOME.path}","sha256":"{hashlib.sha256(CONTENT).hexdigest()}"}}'
    signed = f"DSSEv1 40 application/vnd.tinymlaas.result.v1+json {len(payload)} {payload}"
    public = serialization.load_pem_public_key(SIGNER.public_key.pem)
    public.verify(base64.b64decode(signature), signed.encode(), ec.ECDSA(hashes.SHA256()))


def test_a_key_counts_for_its_own_pool_until_it_is_revoked(settings: Settings) -> None:
    bucket = MemoryStore()
    signer = key_folder.signing_key(settings.keys, pool_builder("tvm")).signer
    for key in (OUTCOME, SUMMARY):
        AuthenticatedStore(bucket, signer).put_if_absent(key, CONTENT)
    reader = AuthenticatedStore(bucket, pool_keys=PoolResultKeys(settings))
    with pytest.raises(ObjectNotAuthentic):
        reader.get(OUTCOME)
    own_keyring.add_folder_keys(settings.keys)
    now = datetime.now(UTC)
    own_keyring.rotate(settings.keys, pool_builder("tvm"), timedelta(0), None, now)
    assert reader.get(OUTCOME) == CONTENT
    with pytest.raises(ObjectNotAuthentic):
        reader.get(SUMMARY)
    own_keyring.revoke(settings.keys, signer.public_key.key_id, "stolen", now)
    with pytest.raises(ObjectNotAuthentic):
        reader.get(OUTCOME)


def test_a_signer_signs_only_the_results_of_its_pool() -> None:
    policy = SigningPolicy(pool_builder("tvm"), "tvm")
    statement = encode_result_statement(OUTCOME, CONTENT)
    assert policy.check(statement) is None
    foreign = (SUMMARY, keys.action_outcome("tvm-2", DIGEST), keys.job_result("tvm", "job"))
    for data in (b"x" + statement, *(encode_result_statement(key, CONTENT) for key in foreign)):
        with pytest.raises(SigningRefused):
            policy.check(data)
    with pytest.raises(SigningRefused):
        SigningPolicy(pool_builder("tvm"), only_images=True).check(statement)


def test_the_key_of_prepare_cannot_sign_a_module() -> None:
    builder = pool_builder("prepare")
    compiler = modules.manifest().compiler.model_copy(update={"name": "prepare"})
    archive = pack(modules.manifest(compiler=compiler), modules.MEMBERS)
    envelope = sign_module(archive, modules.asked(compiler="prepare"), SIGNER, Builder(id=builder))
    policy = SigningPolicy(builder, "prepare")
    assert policy.check(encode_result_statement(SUMMARY, CONTENT)) is None
    with pytest.raises(SigningRefused, match="only stored results"):
        policy.check(pae(PAYLOAD_TYPE, parse(envelope).payload))
    with pytest.raises(VerificationError, match="not trusted"):
        verify_module(archive, envelope, [trusted_key(SIGNER.public_key.pem, builder)])


@dataclass
class RefusingSigner:
    """Refuses to sign a result's statement."""

    public_key: PublicKey = SIGNER.public_key

    def sign(self, data: bytes) -> bytes:
        raise SignatureRefused("the signer refuses: it is not a DSSE-encoded provenance statement")


@pytest.mark.parametrize(
    ("signer", "step"),
    [(None, "give it a signer"), (RefusingSigner(), "start its signer"), (SIGNER, "KEYRING")],
)
def test_a_worker_without_a_trusted_key_reuses_its_own_results_and_names_the_step(
    settings: Settings, signer: LocalSigner | None, step: str
) -> None:
    bucket = MemoryStore()
    WorkerResultSigner("tvm", signer, settings).authenticate(bucket).put_if_absent(OUTCOME, CONTENT)
    later = WorkerResultSigner("tvm", signer, settings)
    assert later.authenticate(bucket).get(OUTCOME) == CONTENT
    assert step in later.find_missing_step()


def test_a_boards_worker_reuses_only_signed_times_and_the_scheduler_reads_all(
    settings: Settings,
) -> None:
    bucket = MemoryStore()
    worker = WorkerResultSigner("lab", None, settings).authenticate(bucket)
    scheduler = AuthenticatedStore(bucket, keyless_pools=["lab"])
    unsigned = BoardTime(board="board", clock_hz=1000, place="RAM", cycles=1)
    measured = unsigned.model_copy(update={"cycles": 500})
    store_board_time(bucket, "lab", DIGEST, unsigned)
    assert read_board_times(scheduler, "lab", [DIGEST], unsigned) == {DIGEST: unsigned}
    assert read_board_times(worker, "lab", [DIGEST], unsigned) == {}
    assert store_board_time(worker, "lab", DIGEST, measured) == measured
    for reader in (worker, scheduler):
        assert read_board_times(reader, "lab", [DIGEST], measured) == {DIGEST: measured}


class Answer(Model):
    worker: str


@pytest.mark.parametrize("earlier_requests", range(4))
def test_a_worker_gets_its_result_whenever_another_replaces_it(earlier_requests: int) -> None:
    bucket = MemoryStore()
    requests = itertools.count()

    def run_other_worker() -> None:
        store = AuthenticatedStore(bucket, LocalSigner.generate())
        CachedWork(SUMMARY, Answer, lambda: Answer(worker="other")).load_or_compute(store)

    class InterruptedBucket:
        def __getattr__(self, name: str) -> object:
            if next(requests) >= earlier_requests:
                run_other_worker()
            return getattr(bucket, name)

    run_other_worker()
    store = AuthenticatedStore(InterruptedBucket(), SIGNER)
    assert (
        CachedWork(SUMMARY, Answer, lambda: Answer(worker="own")).load_or_compute(store).worker
        == "own"
    )


def test_a_laptop_keeps_its_results_if_its_folder_of_keys_cannot_be_written(
    settings: Settings,
) -> None:
    settings.keys.write_text("not a folder")
    open_local_results(settings).put_if_absent(OUTCOME, CONTENT)
    assert open_local_results(settings).get(OUTCOME) == CONTENT
