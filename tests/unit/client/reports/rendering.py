"""Renders a part of a report as text."""

import contextlib
import io

from tinymlaas.cli.output import Output


def shown(monkeypatch, *parts: object, columns: int = 80) -> str:
    monkeypatch.setenv("COLUMNS", str(columns))
    said = io.StringIO()
    with contextlib.redirect_stdout(said):
        Output().show(*parts)
    return said.getvalue()
