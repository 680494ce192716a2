"""Saves the tool output of a failed local build task in a log file."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from pathlib import Path

from tinymlaas.contract.job.pool_messages import PoolTask, TaskEnd, TaskStatus
from tinymlaas.system import files, fork_server, guardian

_MAX_KEPT_LOGS = 50


def run_task(
    task: PoolTask, do: Callable[[], TaskEnd], folder: Path, remark: Callable[[str], None]
) -> TaskEnd:
    """Run a task with `do`. If it fails, save its log in `folder` and report the path."""
    with contextlib.ExitStack() as stack:
        try:
            log = stack.enter_context(guardian.scratch_folder("task")) / "log"
        except OSError:  # run without a log; a task that needs the disk reports the error itself
            return do()
        with fork_server.redirect_thread_logs(log):
            end = do()
        if end.status is TaskStatus.FAILED and not guardian.was_killed():
            with contextlib.suppress(OSError):
                if (printed := log.read_bytes()).strip():
                    log_path = _save_log(folder / f"{task.pool}-{task.action[:12]}.log", printed)
                    remark(f"{task.pool} has failed; its log is {log_path}")
        return end


def _save_log(path: Path, printed: bytes) -> Path:
    files.make_private_folder(path.parent)
    files.replace(path, printed, path.parent)
    with contextlib.suppress(OSError):  # another process removes them too
        for old in sorted(path.parent.glob("*.log"), key=lambda log: log.stat().st_mtime)[
            :-_MAX_KEPT_LOGS
        ]:
            old.unlink()
    return path
