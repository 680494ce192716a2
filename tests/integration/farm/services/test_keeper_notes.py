"""The keeper forgets no hidden object. A script stands in for SeaweedFS, to fail on cue."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.waiting import until
from tinymlaas.farm.services.seaweedfs import KEEPER

pytestmark = pytest.mark.slow

PATH = "/buckets/tinymlaas/jobs/a/b/result.json"


@contextlib.contextmanager
def run_keeper(folder: Path, notes: str, shell: str, before_zeroing: str = ":") -> Iterator[Path]:
    """Yield the log. The server logs what is added to `said`, and `shell` is `weed shell`."""
    scripts = {
        "weed": f"case $2 in server) exec tail -s 0.05 -f said ;; shell) {shell} ;; esac",
        "head": f'[ ! -e asked ] || {{ {before_zeroing}; }}; exec {shutil.which("head")} "$@"',
    }
    for name, script in scripts.items():
        (folder / name).write_text(f"#!/bin/sh\n{script}\n")
        (folder / name).chmod(0o700)
    (folder / "said").touch()
    (folder / "ballast").touch()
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


def read_notes(folder: Path) -> set[str]:
    return set((folder / "repairs").read_text().replace("\0", "").split())


def test_notes_stay_if_the_shell_dies_without_a_word(tmp_path: Path) -> None:
    with run_keeper(tmp_path, f"{PATH}\n", "exit 2") as log:
        until(lambda: "keeper: " in log.read_text())
        assert "cannot repair the store yet: error: weed shell has ended" in log.read_text()
        assert read_notes(tmp_path) == {PATH}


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
    line = f"E0105 12:00:00.000000 filer.go:1 create parent directories of {PATH}.logged: x"
    additions = f"echo '{line}' >>said; echo {PATH}.added >>repairs; sleep 0.5"
    with run_keeper(tmp_path, f"{PATH}\n", "cat >>asked", additions) as log:
        until(lambda: "has repaired" in log.read_text() and line in log.read_text())
        assert read_notes(tmp_path) == {f"{PATH}.logged", f"{PATH}.added"}
