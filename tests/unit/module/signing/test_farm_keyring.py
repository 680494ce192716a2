"""The scheduler's view of the keyring follows a key through its life."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tinymlaas.contract.job.faults import Cause, StoreFault
from tinymlaas.module.signing import own_keyring
from tinymlaas.module.signing.farm_keyring import FarmKeyring
from tinymlaas.module.signing.provenance import pool_builder

TVM, DAY = pool_builder("tvm"), timedelta(days=1)


def test_keyring_explains_why_a_key_may_not_sign(tmp_path: Path) -> None:
    folder, now = tmp_path / "keys", datetime.now(UTC)
    keyring = FarmKeyring(folder / "keyring.json")

    def problem(pool: str, key: str) -> str | None:
        keyring.refresh()
        fault = keyring.distrust(pool, key)
        return fault and fault.summary.removeprefix(f"the signing key {key[:16]} ")

    assert (keyring.refresh(), problem("tvm", "a" * 64)) == (False, None)
    first = own_keyring.create_key(folder, TVM, None, now).keyring.keys[0].fingerprint
    assert problem("tvm", first) is None
    assert (keyring.names("tvm"), keyring.names("tflm")) == (True, False)
    for pool, key in (("tflm", first), ("tvm", "a" * 64)):
        assert problem(pool, key) == "is not in the farm's keyring for this pool"
    second = own_keyring.rotate(folder, TVM, DAY, None, now).keyring.keys[1].fingerprint
    assert (problem("tvm", first), problem("tvm", second)) == (
        "has been replaced by another one",
        None,
    )
    own_keyring.revoke(folder, second, "lost", now)
    assert (problem("tvm", first), problem("tvm", second)) == (None, "is revoked")
    old = own_keyring.create_key(folder, pool_builder("emx"), DAY, now - 2 * DAY).keyring.keys[-1]
    assert problem("emx", old.fingerprint) == "has expired or is not valid yet"


def test_keyring_fault_shows_tenants_the_cause_and_logs_the_path(tmp_path: Path) -> None:
    with pytest.raises(StoreFault, match=str(tmp_path)) as caught:
        FarmKeyring(tmp_path).refresh()
    assert caught.value.fault.cause is Cause.KEYRING
    assert caught.value.fault.summary == "the keyring cannot be read: Is a directory"
