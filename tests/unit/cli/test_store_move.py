"""A store in the cache folder is carried over once, and an interruption loses nothing."""

from __future__ import annotations

import errno
import os
import shutil
from pathlib import Path

import pytest

from tinymlaas.contract.errors import UsageError
from tinymlaas.system.settings import from_environment

FILES = {f"fleets/local/{number}.json": f"key {number}".encode() for number in range(4)}
WRITTEN_AT = 1_700_000_000


def read_files(folder: Path) -> dict[str, bytes]:
    paths = (path for path in folder.rglob("*") if path.is_file())
    return {path.relative_to(folder).as_posix(): path.read_bytes() for path in paths}


@pytest.fixture
def cached_store(tmp_path: Path) -> Path:
    store = tmp_path / ".cache/tinymlaas/store"
    for name, content in FILES.items():
        (store / name).parent.mkdir(parents=True, exist_ok=True)
        (store / name).write_bytes(content)
        os.utime(store / name, (WRITTEN_AT, WRITTEN_AT))
    return store


@pytest.fixture
def other_disk(cached_store: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Refuse to rename the store, as Linux does between two file systems (rename(2))."""
    rename = Path.rename

    def rename_on_one_disk(source: Path, target: Path) -> Path:
        if source == cached_store:
            raise OSError(errno.EXDEV, "Invalid cross-device link")
        return rename(source, target)

    monkeypatch.setattr(Path, "rename", rename_on_one_disk)


def test_store_survives_clearing_the_cache(tmp_path: Path, cached_store: Path) -> None:
    store = from_environment({"HOME": str(tmp_path)}).store
    (cached_store / "late.json").write_bytes(b"from a server that was still running")
    shutil.rmtree(tmp_path / ".cache")
    assert store == tmp_path / ".local/share/tinymlaas/store"
    assert read_files(store) == FILES | {"late.json": b"from a server that was still running"}


def test_named_store_stays_where_it_is(tmp_path: Path, cached_store: Path) -> None:
    from_environment({"HOME": str(tmp_path), "TINYMLAAS_STORE": str(cached_store)})
    assert not cached_store.is_symlink()
    assert not (tmp_path / ".local").exists()


def test_store_behind_a_link_stays_on_its_disk(tmp_path: Path, cached_store: Path) -> None:
    cached_store.rename(tmp_path / "disk")
    cached_store.symlink_to("../../disk")
    store = from_environment({"HOME": str(tmp_path)}).store
    shutil.rmtree(tmp_path / ".cache")
    assert store.resolve() == tmp_path / "disk"
    assert read_files(store) == FILES


@pytest.mark.usefixtures("other_disk")
@pytest.mark.parametrize("copied_files", range(len(FILES)))
def test_interrupted_copy_is_begun_again(
    tmp_path: Path, cached_store: Path, monkeypatch: pytest.MonkeyPatch, copied_files: int
) -> None:
    environment = {"HOME": str(tmp_path)}
    copy = shutil.copy2
    room = [copied_files]

    def copy_until_full(source: str, target: str) -> None:
        room[0] -= 1
        if room[0] < 0:
            raise OSError(errno.ENOSPC, "No space left on device")
        copy(source, target)

    monkeypatch.setattr(shutil, "copy2", copy_until_full)
    with pytest.raises(UsageError, match=r"cannot move your store .* set TINYMLAAS_STORE"):
        from_environment(environment)
    assert read_files(cached_store) == FILES
    (tmp_path / ".local/share/tinymlaas/store.unfinished/fleets").mkdir(parents=True)  # if killed
    room[0] = len(FILES)
    store = from_environment(environment).store
    assert read_files(store) == FILES
    assert {(store / name).stat().st_mtime for name in FILES} == {WRITTEN_AT}
    assert [path.name for path in store.parent.iterdir()] == ["store"]


@pytest.mark.usefixtures("other_disk")
def test_removed_device_is_not_carried_over_again(tmp_path: Path) -> None:
    removed = from_environment({"HOME": str(tmp_path)}).store / "fleets/local/0.json"
    removed.unlink()
    from_environment({"HOME": str(tmp_path)})
    assert not removed.exists()
