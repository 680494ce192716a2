"""A backup of a store that is in use, and its restore."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.storage.stored_modules import store_module
from tinymlaas.client.fleet.fleet import Fleet
from tinymlaas.contract.errors import UsageError, VerificationError
from tinymlaas.storage import keys
from tinymlaas.storage.backup import CHECKSUMS, back_up, restore
from tinymlaas.storage.fleet_store import FleetStore
from tinymlaas.storage.keys import Key
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.storage.port import ObjectInfo, ObjectStore

POOL = keys.pool_description("tvm")


def contents(store: ObjectStore) -> dict[Key, bytes]:
    return {info.key: store.get(info.key) for info in store.list()}


@pytest.fixture
def store() -> MemoryStore:
    made = MemoryStore()
    store_module(made, "release")
    made.put_if_absent(POOL, b"{}")
    return made


def test_restore_gives_the_same_objects_and_may_be_repeated(
    store: MemoryStore, tmp_path: Path
) -> None:
    made = back_up(store, "old", tmp_path / "new" / "backup")
    folder = Path(made.folder)
    subprocess.run(["sha256sum", "--quiet", "--strict", "-c", CHECKSUMS], cwd=folder, check=True)
    assert folder.stat().st_mode & 0o077 == 0, "it has the keys of devices"
    target = MemoryStore()
    for _ in range(2):
        assert restore(target, "old", folder) == made
        assert contents(target) == contents(store)
    assert (made.objects, made.bytes) == (10, sum(map(len, contents(store).values())))


def test_a_backup_leaves_out_the_steps_that_boards_share(
    store: MemoryStore, tmp_path: Path
) -> None:
    before = contents(store)
    store.put_if_absent(keys.step_result("cc", "1" * 64, "2" * 64), b"library")
    target = MemoryStore()
    restore(target, "new", Path(back_up(store, "old", tmp_path / "backup").folder))
    assert contents(target) == before


def test_restore_replaces_nothing(store: MemoryStore, tmp_path: Path) -> None:
    back_up(store, "old", tmp_path)
    target = MemoryStore()
    target.put_if_absent(POOL, b"newer")
    assert restore(target, "new", tmp_path).skipped == (POOL.path,)
    assert contents(target) == contents(store) | {POOL: b"newer"}


def test_backup_never_writes_into_an_earlier_one(store: MemoryStore, tmp_path: Path) -> None:
    back_up(store, "old", tmp_path)
    for taken in (tmp_path, tmp_path / CHECKSUMS):
        with pytest.raises(UsageError, match="not an empty folder"):
            back_up(MemoryStore(), "old", taken)


@pytest.mark.parametrize(
    ("file", "content", "reason"),
    [
        (POOL.path, b"[]", "missing or changed, such as pools/"),
        (POOL.path, None, "missing or changed, such as pools/"),
        (CHECKSUMS, None, "has no SHA256SUMS"),
        (CHECKSUMS, b"0  ../elsewhere\n", "line 1 of .* names no object"),
    ],
)
def test_damaged_backup_restores_nothing(
    store: MemoryStore, tmp_path: Path, file: str, content: bytes | None, reason: str
) -> None:
    back_up(store, "old", tmp_path)
    (tmp_path / file).unlink()
    if content is not None:
        (tmp_path / file).write_bytes(content)
    target = MemoryStore()
    with pytest.raises((UsageError, VerificationError), match=reason):
        restore(target, "new", tmp_path)
    assert contents(target) == {}


def test_damaged_object_is_named_and_the_rest_is_copied(store: MemoryStore, tmp_path: Path) -> None:
    store._objects[keys.blob_of(b"release")] = b"rotten"
    made = back_up(store, "old", tmp_path)
    assert (made.objects, made.skipped) == (9, (keys.blob_of(b"release").path,))


def test_fleet_that_changes_during_the_backup_is_restored_whole(tmp_path: Path) -> None:
    names = [f"pump-{number}" for number in range(300)]  # so many are stored in pages

    class Changing(MemoryStore):
        def list(self, prefix: str = "") -> Iterator[ObjectInfo]:
            found = super().list(prefix)
            if not prefix:  # this replaces the page that was just listed
                Fleet(FleetStore(self, "acme")).label(names[:1], {"run": str(len(listings))})
                listings.append(prefix)
            return found

    store, listings = Changing(), list[str]()
    enrolled = Fleet(FleetStore(store, "acme")).add(names).devices
    back_up(store, "old", tmp_path)
    target = MemoryStore()
    restore(target, "new", tmp_path)
    restored = FleetStore(target, "acme").read_enrolment().devices
    assert {name: each.key for name, each in restored.items()} == {
        name: each.key for name, each in enrolled.items()
    }
