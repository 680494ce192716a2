"""Gives codes to the lines of a task's log that tell its progress, since a log is plain text."""

from __future__ import annotations

import re

from tinymlaas.contract.codes import Code

_INPUTS_DONE = re.compile(r"(\d[\d,]{0,18}) of (\d[\d,]{0,18}) inputs done")
_NOT_YET_VERIFIED = re.compile(r"not yet verified: (.*)")


def code_log_line(line: str | None, stage: str | None) -> str | None:
    """Return a log's last `line`, with its code if it has figures or counts a run's inputs."""
    if figures := _NOT_YET_VERIFIED.fullmatch(line or ""):
        return Code.NOT_YET_VERIFIED(figures=figures[1])
    match = _INPUTS_DONE.fullmatch(line or "")
    # The last count of a run stays the log's last line during later stages.
    if match is None or not (stage or "").startswith("running"):
        return line
    done, total = (int(digits.replace(",", "")) for digits in match.groups())
    return Code.INPUTS_DONE(done=done, total=total)
