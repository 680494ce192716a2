"""`.gitattributes` marks the files that commands write."""

from __future__ import annotations

import re

from tests.support.project.project import ROOT, tracked

_NAMES_ITS_COMMAND = re.compile(
    rb"^(#|<!--|\"\"\").*(generated|written|locked) by `?(make |python |scripts/)", re.I | re.M
)
_HEAD_BYTES = 200


def test_a_file_that_names_the_command_that_writes_it_is_marked_as_generated() -> None:
    files = tracked(":(exclude,attr:linguist-generated)")
    unmarked = [
        path
        for path in files
        if (ROOT / path).is_file()
        and _NAMES_ITS_COMMAND.search((ROOT / path).read_bytes()[:_HEAD_BYTES])
    ]
    assert unmarked == []


def test_every_marked_pattern_has_a_file() -> None:
    patterns = re.findall(r"^/(\S+) linguist-", (ROOT / ".gitattributes").read_text(), re.M)
    assert patterns
    assert [pattern for pattern in patterns if not tracked(f":(glob){pattern}")] == []
