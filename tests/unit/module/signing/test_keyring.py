from __future__ import annotations

import contextlib
import json
from datetime import timedelta
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pydantic import ValidationError

from tests.support.signing.keyrings import DAY, NOW, ROOT, entry, keyring, retiring, revoked
from tinymlaas.contract.digest import canonical_json
from tinymlaas.contract.errors import StoreError, VerificationError
from tinymlaas.module.signing import dsse
from tinymlaas.module.signing.keyring import (
    KEYRING_TYPE,
    KeyStatus,
    merge_entries,
    open_keyring,
    sign_keyring,
)
from tinymlaas.module.signing.keyring_versions import check_version
from tinymlaas.module.signing.keys import LocalSigner

ONE, TWO = LocalSigner.generate(), LocalSigner.generate()
SECOND = timedelta(seconds=1)


def test_keyring_round_trips_and_is_deterministic() -> None:
    ring = keyring(entry(ONE), retiring(TWO, NOW + DAY), threshold=2)
    data = sign_keyring(ring, ROOT)
    assert open_keyring(data) == ring
    assert open_keyring(data, ROOT.public_key.fingerprint) == ring
    assert sign_keyring(open_keyring(data), ROOT) == data


def test_keyring_must_be_signed_by_its_root() -> None:
    ring = keyring(entry(ONE))
    with pytest.raises(VerificationError, match="a different root"):
        sign_keyring(ring, ONE)
    other = LocalSigner.generate()
    forged = dsse.sign(KEYRING_TYPE, canonical_json(ring.model_dump(mode="json")), other)
    with pytest.raises(VerificationError, match="not signed by its root key"):
        open_keyring(forged)
    theirs = keyring(entry(ONE), root=other.public_key.pem.decode())
    with pytest.raises(VerificationError, match="is signed by root"):
        open_keyring(sign_keyring(theirs, other), ROOT.public_key.fingerprint)


def test_envelope_of_another_type_is_refused_as_a_keyring() -> None:
    payload = canonical_json(keyring(entry(ONE)).model_dump(mode="json"))
    with pytest.raises(VerificationError, match="the wrong payload type"):
        open_keyring(dsse.sign("application/vnd.in-toto+json", payload, ROOT))


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"format": 2}, "upgrade tinymlaas"),
        ({"version": 0}, "version"),
        ({"surplus": 1}, "surplus"),
        ({"threshold": 0}, "threshold"),
        ({"root": "no key"}, "root"),
        ({"made": "2026-06-01"}, "must be a UTC time"),
        ({"made": "2026-06-01T12:00:00+02:00"}, "must be a UTC time"),
        ({"keys": "x"}, "keys"),
    ],
)
def test_malformed_keyrings_say_what_is_wrong(change: dict[str, object], reason: str) -> None:
    value = keyring(entry(ONE)).model_dump(mode="json") | change
    with pytest.raises(VerificationError, match=reason):
        open_keyring(dsse.sign(KEYRING_TYPE, canonical_json(value), ROOT))


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"fingerprint": "0" * 64}, "fingerprint does not match"),
        ({"status": "retiring"}, "no overlap_end"),
        ({"status": "revoked"}, "revoked_at and reason"),
        ({"reason": "x"}, "revoked_at and reason"),
        ({"builders": []}, "builders"),
        ({"builders": ["a b"]}, "builders"),
        ({"public_key": "-----BEGIN"}, "no public key"),
        ({"public_key": ONE.private_pem().decode()}, "private key"),
        ({"status": "trusted"}, "status"),
    ],
)
def test_malformed_entries_say_what_is_wrong(change: dict[str, object], reason: str) -> None:
    value = keyring(entry(ONE)).model_dump(mode="json")
    value["keys"][0] |= change
    with pytest.raises(VerificationError, match=reason):
        open_keyring(dsse.sign(KEYRING_TYPE, canonical_json(value), ROOT))


@pytest.mark.parametrize("change", [{"version": "1"}, {"version": True}, {"version": 1.0}])
def test_non_canonical_keyring_is_refused(change: dict[str, object]) -> None:
    value = keyring(entry(ONE)).model_dump(mode="json") | change
    with pytest.raises(VerificationError, match="malformed"):
        open_keyring(dsse.sign(KEYRING_TYPE, canonical_json(value), ROOT))
    spaced = canonical_json(keyring(entry(ONE)).model_dump(mode="json")).replace(b",", b", ", 1)
    with pytest.raises(VerificationError, match="not in canonical form"):
        open_keyring(dsse.sign(KEYRING_TYPE, spaced, ROOT))


NAMES = st.sampled_from(["format", "version", "made", "root", "threshold", "keys", "x"])
ENTRY = st.sampled_from(["fingerprint", "builders", "not_before", "status", "reason", "revoked_at"])
VALUES = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.text(max_size=12)
    | st.sampled_from(["0000-99-99T99:99:99Z", "9999-12-31T23:59:59Z", "\ud800"]),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(NAMES, inner, max_size=3),
    max_leaves=6,
)


@settings(derandomize=True, database=None, deadline=None, max_examples=200)
@given(NAMES, ENTRY, VALUES)
def test_fuzzed_signed_keyring_raises_only_verification_errors(
    name: str, field: str, value: object
) -> None:
    """Nothing but our own refusal comes of any keyring, though its root signed it."""
    whole = keyring(entry(ONE)).model_dump(mode="json")
    for odd in (
        whole | {name: value},
        whole | {"keys": [whole["keys"][0] | {field: value}]},
        value,
    ):
        data = dsse.sign(KEYRING_TYPE, json.dumps(odd).encode(), ROOT)
        with contextlib.suppress(VerificationError):
            open_keyring(data)


def test_keyring_refuses_duplicate_keys_and_the_root_as_a_signer() -> None:
    with pytest.raises(ValidationError, match="listed twice"):
        keyring(entry(ONE), entry(ONE))
    with pytest.raises(ValidationError, match="root key"):
        keyring(entry(ROOT))


def test_key_validity_is_exact_to_the_second() -> None:
    lap = retiring(ONE, NOW)
    assert lap.refusal(NOW - SECOND) is None
    assert "overlap ended 2026-06-01 12:00 UTC" in str(lap.refusal(NOW))
    ends = entry(ONE, not_after=NOW)
    assert ends.refusal(NOW - SECOND) is None
    assert "was valid until" in str(ends.refusal(NOW))
    begins = entry(ONE, not_before=NOW)
    assert begins.refusal(NOW) is None
    assert "not valid before" in str(begins.refusal(NOW - SECOND))


def test_revocation_wins_over_everything_at_any_time() -> None:
    gone = revoked(ONE, overlap_end=NOW + DAY, not_after=NOW + DAY)
    for moment in (NOW - 100 * DAY, NOW, NOW + 100 * DAY):
        assert gone.refusal(moment) == "was revoked on 2026-05-31: laptop lost"


def test_keyring_change_increments_its_version() -> None:
    ring = keyring(entry(ONE))
    after = merge_entries(ring, [revoked(ONE), entry(TWO)], NOW + DAY)
    assert (after.version, after.made) == (2, NOW + DAY)
    assert [each.status for each in after.keys] == [KeyStatus.REVOKED, KeyStatus.ACTIVE]
    assert [key.refusal is None for key in after.trusted_keys(NOW)] == [False, True]


def test_keyring_version_rollback_is_refused(tmp_path: Path) -> None:
    folder = tmp_path / "seen"
    old = keyring(entry(ONE))
    new = merge_entries(old, [revoked(ONE)], NOW)
    signed = {ring.version: sign_keyring(ring, ROOT) for ring in (old, new)}
    assert check_version(folder, old, signed[1])
    assert not check_version(folder, old, signed[1])
    assert not check_version(folder, new, signed[2])
    with pytest.raises(VerificationError, match="version 1, and version 2 was seen"):
        check_version(folder, old, signed[1])
    assert not check_version(folder, new, signed[2])
    twin = keyring(entry(TWO), version=2)
    with pytest.raises(VerificationError, match="two keyrings of version 2"):
        check_version(folder, twin, sign_keyring(twin, ROOT))


def test_keyring_versions_are_tracked_per_root(tmp_path: Path) -> None:
    other = LocalSigner.generate()
    theirs = keyring(entry(TWO), root=other.public_key.pem.decode())
    ours = keyring(entry(ONE), version=7)
    assert check_version(tmp_path, ours, sign_keyring(ours, ROOT))
    assert check_version(tmp_path, theirs, sign_keyring(theirs, other))


def test_keyring_is_refused_if_its_version_cannot_be_recorded(tmp_path: Path) -> None:
    (tmp_path / "seen").write_text("a file where the folder should be")
    ring = keyring(entry(ONE))
    with pytest.raises(StoreError, match="cannot record"):
        check_version(tmp_path / "seen", ring, sign_keyring(ring, ROOT))


def test_keyring_json_has_canonical_timestamps() -> None:
    payload = json.loads(canonical_json(keyring(entry(ONE)).model_dump(mode="json")))
    assert payload["made"] == "2026-06-01T12:00:00Z"
