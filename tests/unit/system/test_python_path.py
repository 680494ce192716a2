"""Jobs start the Python that we run in, however it was named."""

from __future__ import annotations

import sys
from pathlib import Path

from tinymlaas.system import tool_paths


def test_its_path_loses_the_dots_and_keeps_the_link(tmp_path: Path, monkeypatch) -> None:
    link = tmp_path / "venv" / "bin" / "python"
    link.parent.mkdir(parents=True)
    link.symlink_to(sys.executable)
    monkeypatch.setattr(sys, "executable", f"{tmp_path}/other/../venv/bin/python")
    assert tool_paths.python() == str(link)
    assert link.parent in tool_paths.folders()
