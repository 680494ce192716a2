"""What `make compose` decides without an engine: what to replace, adopt, restore and refuse.

tests/integration/deploy/compose/ does all this to a running farm.
"""

import json
import shutil
import signal
import subprocess
import sys
from datetime import UTC, datetime, timedelta

import pytest
import yaml

from deploy.compose import (
    backup,
    nightly,
    ownership,
    replacement,
    state,
    state_link,
    switches,
    withdrawn_trust,
)
from deploy.compose.__main__ import main
from deploy.compose.state import TenantChanges, read_own_keys, write_state
from tinymlaas.contract.errors import UsageError
from tinymlaas.module.signing import dsse, key_folder, own_keyring
from tinymlaas.module.signing.keyring import open_keyring
from tinymlaas.module.signing.provenance import pool_builder
from tinymlaas.storage import keys
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.system import files

SERVICES = yaml.safe_load(state.COMPOSE_FILE.read_text())["services"]
URL = "http://127.0.0.1:9100"


@pytest.fixture(scope="module")
def first_state(tmp_path_factory):
    return write_state(tmp_path_factory.mktemp("first") / "state", TenantChanges(("acme", "lab")))


@pytest.fixture
def folder(first_state, tmp_path):
    """A copy of `first_state` that the test may change."""
    return shutil.copytree(first_state.folder, tmp_path / "state")


def changed_services(before: state.ComposeState, after: state.ComposeState) -> set[str]:
    return {name for name, _ in before.checksums.items() ^ after.checksums.items()}


def rotate_key(folder, pool: str) -> None:
    key_path, now = folder / "secrets" / "keys", datetime.now(UTC)
    own_keyring.rotate(key_path, pool_builder(pool), timedelta(days=30), None, now)


def load_variables(path) -> dict[str, str]:
    """Return the variables that a shell has after it has read the file `path`."""
    output = subprocess.check_output(["sh", "-c", '. "$0" && env', path], env={}, text=True)
    return dict(line.split("=", 1) for line in output.splitlines())


def test_a_second_run_changes_no_service(first_state, folder):
    second_state = write_state(folder)
    assert second_state.api_tokens == first_state.api_tokens
    assert changed_services(first_state, second_state) == set()


@pytest.mark.parametrize(
    "change", [{"added": ("new",)}, {"removed": ("lab",)}, {"renewed": ("lab",)}]
)
def test_a_change_of_tenants_replaces_only_the_scheduler(first_state, folder, change):
    second_state = write_state(folder, TenantChanges(**change))
    assert second_state.api_tokens["acme"] == first_state.api_tokens["acme"]
    assert changed_services(first_state, second_state) == {"scheduler"}
    assert list(replacement.plan_stops(SERVICES, {"scheduler"})) == [{"scheduler"}]


def test_a_rotated_key_replaces_a_pools_worker_and_then_its_signer(first_state, folder):
    rotate_key(folder, "tvm")
    changed = changed_services(first_state, write_state(folder))
    assert list(replacement.plan_stops(SERVICES, changed)) == [{"worker-tvm"}, {"signer-tvm"}]
    former_keys = {key.fingerprint for key in read_own_keys(first_state.folder)}
    assert former_keys < {key.fingerprint for key in read_own_keys(folder)}


def test_workers_stop_before_the_store():
    users, relay, store = replacement.plan_stops(SERVICES, {"seaweedfs"})
    assert {"scheduler", "worker-tvm", "worker-prepare"} <= users
    assert (relay, store) == ({"s3"}, {"seaweedfs"})


def test_a_removed_tenant_keeps_a_useless_identity_and_loses_its_files(first_state, folder):
    former_secret = state.store_variables(folder, "tenant-lab", 1)["AWS_SECRET_ACCESS_KEY"]
    write_state(folder).write_client_files(URL, {})
    second_state = write_state(folder, TenantChanges(removed=("lab", "typo")))
    assert second_state.write_client_files(URL, {}) == [folder / "tenant-acme.env"]
    assert not list(folder.glob("tenant-lab*"))
    (warning,) = second_state.warnings
    assert "typo" in warning
    text = (folder / "mounts" / "seaweedfs-identities" / "s3.json").read_text()
    (identity,) = (item for item in json.loads(text)["identities"] if item["name"] == "tenant-lab")
    assert identity["actions"] == []
    assert former_secret not in text


def test_clients_get_the_broker_and_the_store_only_while_their_ports_are_published(folder):
    written_state = write_state(folder)
    written_state.write_client_files(URL, {state.AMQP_PORT: 1234, state.S3_PORT: 5678})
    passwords = json.loads((folder / "secrets" / "passwords.json").read_text())
    for role in ("tenant-lab", "operator"):
        variables = load_variables(folder / f"{role}.env")
        assert (
            variables["TINYMLAAS_AMQP_URL"] == f"amqp://{role}:{passwords[role]}@127.0.0.1:1234/%2F"
        )
        assert variables["TINYMLAAS_S3_ENDPOINT"] == "http://127.0.0.1:5678"
        assert variables["AWS_SECRET_ACCESS_KEY"] == passwords[f"s3 {role}"]
    written_state.write_client_files(URL, {})
    variables = load_variables(folder / "tenant-lab.env")
    assert variables["TINYMLAAS_API_TOKEN"] == written_state.api_tokens["lab"]
    assert not {"TINYMLAAS_AMQP_URL", "AWS_ACCESS_KEY_ID"} & {*variables}
    assert not (folder / "operator.env").exists()


def test_folders_that_docker_made_in_place_of_lost_files_are_replaced(tmp_path):
    settings = tmp_path / "state" / "mounts" / "rabbitmq" / "rabbitmq.conf"
    settings.mkdir(parents=True)
    assert list(write_state(tmp_path / "state").api_tokens) == ["default"]
    assert "load_definitions" in settings.read_text()


def test_a_refused_start_leaves_no_state_behind(tmp_path):
    with pytest.raises(UsageError), state.provisional_state(tmp_path / "state"):  # noqa: PT012
        state.write_programs(tmp_path / "state")
        raise UsageError("refused")
    assert list(tmp_path.iterdir()) == []


@pytest.fixture
def link(first_state, tmp_path, monkeypatch):
    """The state of a clone, after it was moved out of that clone."""
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))
    path = shutil.copytree(first_state.folder, tmp_path / "clone" / "state")
    state_link.move_out_of_clone(path)
    return path


def read_root_key(folder):
    return read_own_keys(folder)[0].fingerprint


@pytest.mark.parametrize("has_rebooted", [False, True])
def test_the_link_to_the_keys_is_restored(first_state, link, has_rebooted):
    assert list(link.parent.iterdir()) == [link]
    assert link.stat().st_mode & 0o777 == 0o700
    (link / replacement.STARTED_FILE).touch()
    link.unlink()
    if has_rebooted:  # Docker creates what its containers mount
        (link / "mounts" / "keyring").mkdir(parents=True)
    assert state.may_have_keys(state_link.find_state(link))
    with state_link.own_state(link):
        assert write_state(link).api_tokens == first_state.api_tokens
    assert link.is_symlink()
    assert (link / replacement.STARTED_FILE).exists() is not has_rebooted


def test_a_moved_clone_keeps_its_state_and_a_new_one_gets_none(first_state, link, tmp_path):
    moved_link = link.parent.rename(tmp_path / "moved") / "state"
    state_link.restore_link(moved_link)
    moved_link.unlink()
    state_link.restore_link(moved_link)
    assert read_root_key(moved_link) == read_root_key(first_state.folder)
    link.parent.mkdir()
    with pytest.raises(UsageError), state_link.own_state(link):  # noqa: PT012
        assert read_own_keys(link) == []
        raise UsageError("refused")
    assert list(link.parent.iterdir()) == []
    assert list(state_link.states_folder().iterdir()) == [moved_link.resolve()]


def test_a_link_to_a_disk_that_is_not_mounted_outlasts_a_refused_start(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))
    own_link = tmp_path / "state"
    own_link.symlink_to("disk/state")
    with pytest.raises(UsageError), state_link.own_state(own_link):
        raise UsageError("refused")
    assert str(own_link.readlink()) == "disk/state"
    with state_link.own_state(own_link):  # a restore goes on with a new state
        assert own_link.resolve().parent == state_link.states_folder()


def test_a_copy_of_a_clone_does_not_write_into_the_originals_state(first_state, link, tmp_path):
    copy = shutil.copytree(link.parent, tmp_path / "copy", symlinks=True) / "state"
    with state_link.own_state(copy):
        write_state(copy, TenantChanges(added=("new",)))
    assert read_root_key(copy) == read_root_key(link)
    assert state.read_api_tokens(link) == first_state.api_tokens


def test_a_store_is_adopted_only_for_a_valid_signature_by_an_own_key(folder, tmp_path):
    signer = key_folder.signing_key(folder / "secrets" / "keys", pool_builder("tvm")).signer
    other_signer = key_folder.signing_key(tmp_path / "other").signer
    rotate_key(folder, "tvm")
    store = MemoryStore()
    store.put_if_absent(keys.pool_description("tvm"), b"damaged")
    for digest, module_signer, is_adopted in (("0", other_signer, False), ("1", signer, True)):
        key = keys.module_envelope(digest * 64, signer.public_key.fingerprint)
        store.put_if_absent(key, dsse.sign("text/plain", b"statement", module_signer))
        assert ownership.has_signed_work(store, read_own_keys(folder)) is is_adopted


@pytest.fixture
def backup_folder(first_state, tmp_path):
    shutil.copytree(first_state.folder / "secrets", tmp_path / "backup" / "state" / "secrets")
    (tmp_path / "backup" / "store").mkdir()
    (tmp_path / "backup" / "store" / "SHA256SUMS").touch()
    return tmp_path / "backup"


def test_a_restore_keeps_a_newer_state_of_the_same_farm(backup_folder, folder):
    write_state(folder, TenantChanges(removed=("lab",)))
    backup.restore_files(backup_folder, folder)
    assert list(write_state(folder).api_tokens) == ["acme"]


def test_a_restore_refuses_another_farms_state_and_an_unfinished_backup(backup_folder, tmp_path):
    other_state = write_state(tmp_path / "other")
    with pytest.raises(UsageError, match="keys of another farm"):
        backup.restore_files(backup_folder, other_state.folder)
    (backup_folder / "store" / "SHA256SUMS").unlink()
    with pytest.raises(UsageError, match="not a complete backup"):
        backup.restore_files(backup_folder, tmp_path / "new")


def test_a_restore_that_was_killed_while_copying_can_be_repeated(
    first_state, backup_folder, tmp_path, monkeypatch
):
    real_replace = files.replace

    def replace_until_a_key_is_written(target, data, scratch):
        real_replace(target, data, scratch)
        if target.suffix == ".key":
            raise SystemExit

    folder = tmp_path / "new"
    with monkeypatch.context() as patch, pytest.raises(SystemExit):  # noqa: PT012
        patch.setattr(files, "replace", replace_until_a_key_is_written)
        backup.restore_files(backup_folder, folder)
    backup.restore_files(backup_folder, folder)
    assert write_state(folder).api_tokens == first_state.api_tokens
    assert read_own_keys(folder) == read_own_keys(first_state.folder)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--backup="], "BACKUP is empty"),
        (["--backup=folder", "--tenant=lab"], "BACKUP changes nothing"),
        (["--tenant=lab", "--without=lab"], "WITHOUT=lab"),
        (["--client-ports=5672"], "write on or off"),
        (["--nightly-gc=30"], "say the unit"),
        (["--nightly-gc=30m"], "at least 1h"),
    ],
)
def test_a_wrong_option_is_refused_before_anything_runs(monkeypatch, capsys, arguments, message):
    monkeypatch.setenv("PATH", "")
    assert main(arguments) == 2
    assert message in capsys.readouterr().err


def test_switches_keep_the_operators_other_variables(tmp_path):
    path = tmp_path / ".env"
    path.write_text("# ours\nexport GATEWAY_REPLICAS=0\nSCHEDULER_PORT=9200")
    switches.save_variables(path, switches.parse_switches("ON", "2w"))
    switches.save_variables(path, switches.parse_switches(None, "off"))
    assert path.read_text().splitlines() == [
        "# ours",
        "SCHEDULER_PORT=9200",
        "GATEWAY_REPLICAS=1",
        "STORE_GC_AGE=2w",
        "STORE_GC_REPLICAS=0",
    ]


@pytest.mark.parametrize(
    ("now", "start"),
    [("2026-12-31 03:16:59", "2026-12-31 03:17"), ("2026-12-31 03:17:00", "2027-01-01 03:17")],
)
def test_the_nightly_command_runs_once_a_day(now, start):
    moment = nightly.next_run("03:17", datetime.fromisoformat(f"{now}Z"))
    assert moment == datetime.fromisoformat(f"{start}Z")


def test_the_nightly_program_ends_on_sigterm():
    command = [sys.executable, nightly.__file__, "03:17", "true"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline().startswith(b"next run at")
        process.send_signal(signal.SIGTERM)
        assert process.wait(30) == 0  # the default action, which process 1 lacks, would give -15


def restore_over_volumes(backup_folder, live_state, tmp_path, added=()):
    """Return the state that a restore makes, on volumes that `live_state` has marked."""
    words = {*withdrawn_trust.list_mark_words(live_state)}
    backup.restore_files(backup_folder, tmp_path / "restored")
    withdrawals = withdrawn_trust.withdraw_again(tmp_path / "restored", words, TenantChanges(added))
    return write_state(tmp_path / "restored", withdrawals.changes)


def test_a_restore_brings_back_no_revoked_or_rotated_key(backup_folder, folder, tmp_path):
    live_keys = state.keys_folder(folder)
    former_keys = key_folder.public_keys(live_keys)
    revoked = former_keys[pool_builder("tvm")].fingerprint
    own_keyring.revoke(live_keys, revoked, "leaked", datetime.now(UTC))
    rotate_key(folder, "native")
    restored = restore_over_volumes(backup_folder, write_state(folder), tmp_path)
    keyring = open_keyring((restored.folder / "mounts/keyring/keyring.json").read_bytes())
    live_keyring = own_keyring.read_keyring(live_keys)
    assert keyring.find_entry(revoked).status == "revoked"
    assert set(live_keyring.keys) < set(keyring.keys), "what later keys have signed still verifies"
    assert keyring.version > live_keyring.version, "else verifiers refuse it"
    signing_keys = key_folder.public_keys(state.keys_folder(restored.folder))
    assert {keyring.find_entry(key.fingerprint).status for key in signing_keys.values()} == {
        "active"
    }
    assert signing_keys.keys() == former_keys.keys()


@pytest.mark.parametrize(
    ("history", "added", "tenants"),
    [
        ([{"removed": ("lab",)}], (), {"acme"}),
        ([{"removed": ("lab",)}], ("lab",), {"acme", "lab"}),
        ([{"renewed": ("lab",)}], (), {"acme", "lab"}),
        ([{"removed": ("lab",)}, {"added": ("lab",)}], (), {"acme", "lab"}),
    ],
)
def test_a_restore_brings_back_no_withdrawn_credentials(
    first_state, backup_folder, folder, tmp_path, history, added, tenants
):
    live_state = [write_state(folder, TenantChanges(**change)) for change in history][-1]
    restored = restore_over_volumes(backup_folder, live_state, tmp_path, added)
    assert restored.api_tokens.keys() == tenants
    assert restored.api_tokens["acme"] == first_state.api_tokens["acme"]
    passwords = json.loads((first_state.folder / "secrets" / "passwords.json").read_text())
    mounted = "".join(path.read_text() for path in restored.folder.glob("*/**/*") if path.is_file())
    assert not [name for name in passwords if "lab" in name and passwords[name] in mounted]
    is_readded = bool(added) or len(history) > 1
    variables = (restored.folder / "env" / "scheduler.env").read_text()
    assert ("TINYMLAAS_READDED_TENANTS=lab=" in variables) is is_readded


def test_the_volumes_own_state_needs_no_withdrawal(folder):
    live_state = write_state(folder, TenantChanges(removed=("lab",)))
    words = {*withdrawn_trust.list_mark_words(live_state)}
    withdrawals = withdrawn_trust.withdraw_again(folder, words, TenantChanges())
    next_state = write_state(folder, withdrawals.changes)
    assert (withdrawals.notes, next_state) == ((), live_state)


def test_a_farm_starts_with_a_new_root_key(folder):
    words = {*withdrawn_trust.list_mark_words(write_state(folder))}
    for name in ("root.key", "root.pub", "keyring.json"):
        (state.keys_folder(folder) / name).unlink()
    assert withdrawn_trust.withdraw_again(folder, words, TenantChanges()).notes == ()
    assert own_keyring.read_keyring(state.keys_folder(folder)).version == 1
