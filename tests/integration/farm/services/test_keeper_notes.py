"""The keeper's sizes and notes. A script stands in for SeaweedFS, to fail on cue."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.disks import mount_new_disk
from tests.support.waiting import until
from tinymlaas.farm.services.room import reserve_bytes
from tinymlaas.farm.services.seaweedfs import KEEPER

pytestmark = pytest.mark.slow

MIB = 1 << 20
PATH = "/buckets/tinymlaas/jobs/a/b/result.json"
FULL = "write 000001.log: no space left on device"


@contextlib.contextmanager
def run_keeper(folder: Path, notes: str, shell: str, before_zeroing: str = ":") -> Iterator[Path]:
    """Yield the log. The server logs what is added to `said`, and `shell` is `weed shell`."""
    server = "echo $* >flags; exec tail -s 0.05 -f said"
    scripts = {
        "weed": f"case $2 in shell) {shell} ;; -*) {server} ;; esac",
        "head": f'[ ! -e asked ] || {{ {before_zeroing}; }}; exec {shutil.which("head")} "$@"',
    }
    for name, script in scripts.items():
        (folder / name).write_text(f"#!/bin/sh\n{script}\n")
        (folder / name).chmod(0o700)
    (folder / "said").touch()
    (folder / "repairs").write_text(notes)
    with (folder / "log").open("wb") as log:
        keeper = subprocess.Popen(
            ["/bin/sh", KEEPER, "./weed", "-dir=."],
            cwd=folder,
            env={"PATH": f"{folder}:{os.environ['PATH']}"},
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
    try:
        yield folder / "log"
    finally:
        os.killpg(keeper.pid, signal.SIGKILL)
        keeper.wait()


def format_log_line(message: str) -> str:
    fields = {"level": "ERROR", "file": "filer.go", "line": 1, "msg": f"request_id:1A {message}"}
    return json.dumps(fields, separators=(",", ":"))


def read_notes(folder: Path) -> set[str]:
    return set((folder / "repairs").read_text().replace("\0", "").split())


def test_notes_stay_if_the_shell_dies_without_a_word(tmp_path: Path) -> None:
    with run_keeper(tmp_path, f"{PATH}\n", "exit 2") as log:
        until(lambda: "keeper: " in log.read_text())
        assert "cannot repair the store yet: error: weed shell has ended" in log.read_text()
        assert read_notes(tmp_path) == {PATH}


def test_a_volume_that_does_not_exist_is_forgotten(tmp_path: Path) -> None:
    shell = "! grep -q volume.mark || { echo 'error: volume 7 not found'; exit 1; }"
    with run_keeper(tmp_path, "7\n", shell) as log:
        until(lambda: "keeper: " in log.read_text())
        assert not read_notes(tmp_path)


def test_paths_that_are_left_out_are_named_and_reach_no_shell(tmp_path: Path) -> None:
    odd_paths = ["/buckets/tinymlaas/../a/b", "/buckets/tinymlaas/a;b\\c/d"]
    notes = "".join(f"{line}\n" for line in (PATH, "7", *odd_paths))
    with run_keeper(tmp_path, notes, "cat >>asked") as log:
        until(lambda: "has repaired" in log.read_text())
        lines = log.read_text().splitlines()
        assert [line.split()[-1] for line in lines if "left out" in line] == odd_paths
        commands = (tmp_path / "asked").read_text().splitlines()
        assert [command for command in commands if "/" in command] == [f"fs.ls -la {PATH}"]
        assert not read_notes(tmp_path)


def test_paths_that_come_while_the_notes_are_cleared_stay(tmp_path: Path) -> None:
    line = format_log_line(f"create parent directories of {PATH}.logged: {FULL}")
    additions = f"echo '{line}' >>said; echo {PATH}.added >>repairs; sleep 0.5"
    with run_keeper(tmp_path, f"{PATH}\n", "cat >>asked", additions) as log:
        until(lambda: "has repaired" in log.read_text() and line in log.read_text())
        assert read_notes(tmp_path) == {f"{PATH}.logged", f"{PATH}.added"}


@pytest.mark.parametrize("disk_mib", [400, 4000, 40_000, 1_000_000])
def test_ballast_and_reserve_leave_room_to_work(tmp_path: Path, disk_mib: int) -> None:
    """The disk is a sparse file, and its filler is only allocated."""
    options = ("-N", "2000", "-J", "size=8", "-O", "sparse_super2,^resize_inode", "-b", "4096")
    with mount_new_disk(tmp_path, "ext4", "loop,noinit_itable", disk_mib * MIB, options) as disk:
        reserve = reserve_bytes(shutil.disk_usage(disk.path).total)
        assert reserve <= min(1024, disk_mib // 10) * MIB
        for free_bytes in (8 * reserve, 2 * reserve, reserve + 4 * MIB):
            folder = disk.path / str(free_bytes)
            folder.mkdir()
            with (folder / "filler").open("wb") as filler:
                os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(folder).free - free_bytes)
            with (folder / "ballast").open("wb") as ballast:  # as 0.8.0 could leave it
                os.posix_fallocate(ballast.fileno(), 0, free_bytes)
            with run_keeper(folder, "", "cat"):
                until(lambda path=folder / "flags": path.exists() and path.read_text())
            (min_free_mib,) = re.findall(r"minFreeSpace=(\d+)MiB", (folder / "flags").read_text())
            assert 0 < (folder / "ballast").stat().st_size <= reserve
            work_bytes = shutil.disk_usage(folder).free - int(min_free_mib) * MIB
            assert work_bytes >= (free_bytes - reserve) / 2 - MIB
            (folder / "ballast").unlink()
