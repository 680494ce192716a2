"""Tests which reports of a task's progress are sent, in simulated time."""

from __future__ import annotations

from tinymlaas.workers.tasks.progress import CoalescedProgress

Report = tuple[int, str, str | None]  # tenths of a second, stage, end of the log


def list_sent(*reports: Report, pause: int = 10) -> list[Report]:
    sent: list[Report] = []
    clock = [0]
    progress = CoalescedProgress(lambda *r: sent.append((clock[0], *r)), pause, lambda: clock[0])
    due = {at: rest for at, *rest in reports}
    for now in range(50):
        clock[0] = now
        if now in due:
            progress.report(*due[now])
        progress.send_if_due()
    return sent


QUICK = (0, "starting", None), (1, "compiling", None), (2, "linking", None), (3, "running", None)


def test_first_stage_is_sent_at_once_and_the_latest_after_the_pause() -> None:
    assert list_sent(*QUICK) == [(1, "compiling", None), (11, "running", None)]


def test_slow_start_is_reported() -> None:
    assert list_sent((0, "starting", None)) == [(10, "starting", None)]


def test_every_change_of_the_log_is_sent_at_once() -> None:
    reports = (1, "compiling", "a"), (2, "compiling", "a\nb"), (3, "linking", "a\nb\nc")
    assert list_sent(*reports) == list(reports)


def test_without_a_pause_every_stage_is_sent() -> None:
    assert list_sent(*QUICK, pause=0) == list(QUICK)
