"""What a real SeaweedFS has confirmed survives a power cut, on real file systems."""

from __future__ import annotations

import contextlib
import os
import random
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from tests.support.disks import Disk, mount_new_disk
from tests.support.seaweedfs import connect
from tests.support.waiting import eventually, until
from tinymlaas.farm.services import seaweedfs
from tinymlaas.farm.services.seaweedfs import SeaweedFS

pytestmark = pytest.mark.slow

BUCKET = "tinymlaas"
WRITERS = 4
COMMAND = (sys.executable, "-m", "tinymlaas.system.durable_folder")
# Without this capability, root too can set attributes only on its own files.
AS_ORDINARY_USER = ("setpriv", "--bounding-set=-fowner", "--inh-caps=-fowner")
RISK = "a power cut can lose jobs that were reported as done"


def content_of(key: str) -> bytes:
    """Return bytes of a size from a record's to a large module's, which differ for each key."""
    generator = random.Random(key)
    return generator.randbytes(generator.choice([10, 2000, 100_000, 3_000_000]))


def write_until_power_cut(
    server: SeaweedFS,
    disk: Disk,
    prefix: str,
    count: int,
    sidecar: subprocess.Popen[str] | None = None,
) -> list[str]:
    """Cut the power amid writes, once `count` are confirmed; return the keys of all confirmed."""
    client, confirmed_keys = connect(server), list[str]()

    def write(writer: int) -> None:
        with contextlib.suppress(BotoCoreError, ClientError):
            for number in range(count):
                key = f"{prefix}/{writer}/{number}"
                client.put_object(Bucket=BUCKET, Key=key, Body=content_of(key))
                confirmed_keys.append(key)

    with ThreadPoolExecutor(WRITERS) as threads:
        threads.map(write, range(WRITERS))
        has_enough = eventually(lambda: len(confirmed_keys) >= count, pause=0.001)
        if sidecar is not None:
            sidecar.kill()
        server.kill()
    server.stop()
    assert has_enough
    disk.cut_power()
    return confirmed_keys


def find_lost(server: SeaweedFS, keys: list[str]) -> list[str]:
    client = connect(server)

    def is_whole(key: str) -> bool:
        try:
            return bool(client.get_object(Bucket=BUCKET, Key=key)["Body"].read() == content_of(key))
        except (BotoCoreError, ClientError):
            return False

    return [key for key in keys if not is_whole(key)]


@contextlib.contextmanager
def start_unprotected(folder: Path) -> Iterator[SeaweedFS]:
    """Start the server as 0.6.0 did, and as its own image does."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(seaweedfs, "make_durable", lambda _: None)
        with SeaweedFS(folder) as server:
            yield server


def test_an_unprotected_store_loses_confirmed_writes(tmp_path: Path) -> None:
    with mount_new_disk(tmp_path, "ext4") as disk:
        with start_unprotected(disk.path / "s3") as server:
            disk.flush()
            keys = write_until_power_cut(server, disk, "first", 12)
        with start_unprotected(disk.path / "s3") as server:
            assert find_lost(server, keys)


@pytest.mark.parametrize(
    ("file_system", "options"), [("ext4", "loop"), ("xfs", "loop"), ("btrfs", "loop,sync")]
)
def test_confirmed_writes_survive_repeated_power_cuts(
    tmp_path: Path, file_system: str, options: str
) -> None:
    keys = []
    with mount_new_disk(tmp_path, file_system, options) as disk:
        for count in (3, 120):  # the second fills a volume, so that SeaweedFS begins new files
            with SeaweedFS(disk.path / "s3") as server:
                assert server.durability_warning is None
                keys += write_until_power_cut(server, disk, f"of-{count}", count)
        with SeaweedFS(disk.path / "s3") as server:
            assert find_lost(server, keys) == []


def test_the_folder_of_an_earlier_release_gets_the_same_protection(tmp_path: Path) -> None:
    with mount_new_disk(tmp_path, "ext4") as disk:
        with start_unprotected(disk.path / "s3") as server:
            connect(server).put_object(Bucket=BUCKET, Key="old", Body=content_of("old"))
        with SeaweedFS(disk.path / "s3") as server:
            keys = write_until_power_cut(server, disk, "new", 12)
        with SeaweedFS(disk.path / "s3") as server:
            assert find_lost(server, ["old", *keys]) == []


@contextlib.contextmanager
def run_sidecar(volume: Path, ready_file: Path) -> Iterator[subprocess.Popen[str]]:
    command = [*AS_ORDINARY_USER, *COMMAND, str(volume), "--watch", str(ready_file)]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        try:
            until(ready_file.exists)
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize("file_system", ["ext4", "xfs"])
def test_the_sidecar_protects_a_volume_that_is_another_users(
    tmp_path: Path, file_system: str
) -> None:
    keys = []
    with mount_new_disk(tmp_path, file_system) as disk:
        volume = disk.path / "s3" / "data"
        volume.mkdir(parents=True)
        os.chown(volume, 12345, 0)
        for count in (3, 120):  # first the volume is empty, and then it has files
            ready_file = tmp_path / f"ready-{count}"
            with (
                run_sidecar(volume, ready_file) as sidecar,
                start_unprotected(disk.path / "s3") as server,
            ):
                keys += write_until_power_cut(server, disk, f"of-{count}", count, sidecar)
                assert sidecar.communicate()[1] == ""
        with start_unprotected(disk.path / "s3") as server:
            assert find_lost(server, keys) == []


def test_on_btrfs_the_store_starts_and_says_what_is_at_risk(tmp_path: Path) -> None:
    with mount_new_disk(tmp_path, "btrfs") as disk:
        with SeaweedFS(disk.path / "s3") as server:
            assert RISK in str(server.durability_warning)
        with run_sidecar(disk.path, tmp_path / "ready") as sidecar:
            assert sidecar.poll() is None
            sidecar.terminate()
            assert RISK in sidecar.communicate()[1]
