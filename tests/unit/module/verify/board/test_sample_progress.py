"""A long run on a board says how far it is, but not for every sample."""

from __future__ import annotations

from tinymlaas.contract.progress import Progress
from tinymlaas.module.verify.board.sample_progress import with_progress


class Recorded(Progress):
    def __init__(self) -> None:
        self.lines: list[str] = []

    def stage(self, who: str, what: str) -> None:
        self.lines.append(what)

    end = stage


def test_progress_estimates_the_time_that_is_left() -> None:
    progress, done = Recorded(), []
    for sample in with_progress(range(1000), progress, clock=lambda: 0.5 * len(done)):
        done.append(sample)
    assert done == list(range(1000))
    assert progress.lines[:2] == ["0 of 1,000 samples", "4 of 1,000 samples, about 8 min left"]
    assert progress.lines[-2:] == ["996 of 1,000 samples, about 2 s left", "1,000 of 1,000 samples"]
