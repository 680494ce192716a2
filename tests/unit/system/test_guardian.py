"""However a process ends, what it has started ends too and its scratch folders are gone."""

import contextlib
import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support import processes
from tests.support.project.project import ROOT
from tests.support.waiting import eventually
from tinymlaas.system import guardian, guardian_program

# Starts a session that writes on and on into a scratch folder, and says so.
WORK = """
import os, pathlib, signal, subprocess, sys, time
from tinymlaas.system import guardian
with guardian.scratch_folder("test", pathlib.Path(sys.argv[1])) as folder:
    script = "sleep 1000 & while :; do date > $(mktemp -p .); done"
    child = subprocess.Popen(["sh", "-c", script], cwd=folder, start_new_session=True)
    with guardian.guard_process_group(child.pid):
        print(child.pid, flush=True)
        time.sleep(1000)
"""


def group_is_gone(leader: int) -> bool:
    """No process but zombies, which wait for whoever is init here, is left in the group."""
    found = filter(None, map(processes.stat, processes.pids()))
    return not any(int(fields[2]) == leader and fields[0] != "Z" for fields in found)


def start(tmp_path: Path) -> tuple[subprocess.Popen[str], int]:
    worker = subprocess.Popen(
        [sys.executable, "-c", WORK, str(tmp_path)], cwd=ROOT, stdout=subprocess.PIPE, text=True
    )
    assert worker.stdout is not None
    leader = int(worker.stdout.readline())
    assert not group_is_gone(leader)
    assert eventually(lambda: len(list(tmp_path.glob("*/*"))) > 3)
    return worker, leader


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM, signal.SIGSEGV])
def test_children_and_scratch_folders_go_when_the_parent_is_killed(
    tmp_path: Path, number: signal.Signals
) -> None:
    worker, leader = start(tmp_path)
    worker.send_signal(number)
    assert worker.wait() == -number
    assert eventually(lambda: group_is_gone(leader))
    assert eventually(lambda: not list(tmp_path.iterdir()))


def test_guardian_uses_the_last_complete_line_and_expands_no_names(tmp_path: Path) -> None:
    names = ("released", "* $(exit) 'ä\n", "torn")
    for name in names:
        (tmp_path / name).mkdir()
    lines = (guardian_program.encode_argument("folder", str(tmp_path / name)) for name in names)
    guardian._spawn_guardian().communicate("\n".join(lines).encode())
    assert sorted(path.name for path in tmp_path.iterdir()) == ["released", "torn"]


def test_a_guardian_outlasts_the_signals_that_end_its_parent(tmp_path: Path) -> None:
    process = guardian._spawn_guardian()
    assert guardian._send_cleanup_list(
        process, {"0" * (1 << 17)}
    )  # more than a pipe holds: it is reading
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        process.send_signal(number)
    process.communicate(f"{guardian_program.encode_argument('folder', str(tmp_path))}\n".encode())
    assert not tmp_path.exists()


def test_a_guardian_that_was_killed_is_replaced(tmp_path: Path) -> None:
    with guardian.scratch_folder("first", tmp_path):
        first = guardian._guardian._process
        assert first is not None
        os.kill(first.pid, signal.SIGKILL)
        first.wait()
        with guardian.scratch_folder("second", tmp_path):
            second = guardian._guardian._process
            assert second is not None
            assert second.pid != first.pid
            assert second.poll() is None


def test_scratch_folder_is_private_and_removed_with_its_context(tmp_path: Path) -> None:
    with guardian.scratch_folder("test", tmp_path) as folder:
        assert folder.stat().st_mode & 0o777 == 0o700
        assert folder.name.startswith(".tinymlaas-test-")
        (folder / "below").mkdir()
    assert not folder.exists()
    with pytest.raises(KeyError), guardian.scratch_folder("test") as elsewhere:
        raise KeyError
    assert not elsewhere.exists()


def test_released_process_group_is_not_killed(tmp_path: Path) -> None:
    """What has ended well must not be killed later, when its number may be another's."""
    code = """
import subprocess
from tinymlaas.system import guardian
null = subprocess.DEVNULL
child = subprocess.Popen(["sleep", "1000"], stdout=null, stderr=null, start_new_session=True)
with guardian.guard_process_group(child.pid):
    pass
print(child.pid)
"""
    done = subprocess.run(
        [sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True
    )
    leader = int(done.stdout)
    assert not group_is_gone(leader)
    os.killpg(leader, signal.SIGKILL)


def test_scope_kills_only_its_own_process_groups() -> None:
    """A race that is over must not end what others of its process run: servers, another race."""
    with contextlib.ExitStack() as stack:
        begun = [
            stack.enter_context(
                subprocess.Popen(["sleep", "1000"], stdout=subprocess.DEVNULL, process_group=0)
            )
            for _ in range(3)
        ]
        for child in begun:
            stack.callback(guardian.kill_group, child.pid)
        outside, ended, inside = begun
        scope = guardian.TaskProcessScope()
        stack.enter_context(guardian.guard_process_group(outside.pid))
        with scope.track_children(), guardian.guard_process_group(ended.pid):
            pass
        with scope.track_children(), ThreadPoolExecutor(1) as thread:
            elsewhere = thread.submit(
                lambda: stack.enter_context(guardian.guard_process_group(outside.pid))
            )
            elsewhere.result()  # a thread that has not entered it is none of its
            stack.enter_context(guardian.guard_process_group(inside.pid))
        scope.kill_all()
        assert inside.wait(20) == -signal.SIGKILL
        assert [outside.poll(), ended.poll()] == [None, None]
