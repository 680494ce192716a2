"""Keyrings and keys are read from volumes as a kubelet mounts them."""

from datetime import UTC, datetime, timedelta

import pytest

from tests.support import kubelet_volume
from tinymlaas.module.signing import key_folder, own_keyring
from tinymlaas.module.signing.provenance import pool_builder
from tinymlaas.module.signing.trust import make_pool_key_lookup
from tinymlaas.system import files
from tinymlaas.system.settings import from_environment

BUILDER = pool_builder("tvm")


def test_the_scheduler_follows_a_rotation_in_its_mounted_keyring(tmp_path):
    keys, volume = tmp_path / "keys", tmp_path / "volume"
    signers = make_pool_key_lookup(
        from_environment({"TINYMLAAS_KEYRING": str(volume / "keyring.json")})
    )

    def publish() -> str:
        key = key_folder.signing_key(keys, BUILDER)
        kubelet_volume.write(
            volume, {"keyring.json": own_keyring.add_folder_keys(keys).read_bytes()}
        )
        return key.signer.public_key.fingerprint

    first = publish()
    assert signers("tvm") == {first}
    own_keyring.rotate(keys, BUILDER, timedelta(days=1), None, datetime.now(UTC))
    second = publish()
    assert second != first
    assert signers("tvm") == {second}


def test_a_folder_of_keys_can_be_a_mounted_secret(tmp_path):
    keys, volume = tmp_path / "keys", tmp_path / "volume"
    made = key_folder.signing_key(keys, BUILDER).signer.public_key
    own_keyring.add_folder_keys(keys)
    kubelet_volume.write(volume, {each.name: each.read_bytes() for each in keys.iterdir()}, 0o400)
    assert key_folder.signing_key(volume, BUILDER).signer.public_key == made
    assert own_keyring.read_keyring(volume) == own_keyring.read_keyring(keys)


def test_symlinked_files_can_still_be_refused(tmp_path):
    kubelet_volume.write(tmp_path, {"key": "content"})
    with pytest.raises(OSError, match="symbolic links"):
        files.read(tmp_path / "key", follow_links=False)
