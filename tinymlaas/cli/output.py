"""Prints results on stdout and messages on stderr."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

from tinymlaas.client.reports import terminal
from tinymlaas.contract.quoting import escape_controls

if TYPE_CHECKING:
    from rich.console import RenderableType

    from tinymlaas.contract.base import Model
    from tinymlaas.contract.progress import Progress

_LABEL_COLUMNS = 12


class Output:
    """A command's output streams. With `as_json`, stdout gets one JSON object and nothing else."""

    def __init__(self, as_json: bool = False) -> None:
        """Write to this process's stdout and stderr."""
        self.as_json = as_json

    @contextlib.contextmanager
    def progress(self, *, details: bool = True) -> Iterator[Progress]:
        """Yield a progress display on stderr: live on a terminal, otherwise one line per stage.

        Either shows that the command is at work, even if it reports no stage.
        Without `details`, the candidates of a compile are counted but not named.
        """
        from tinymlaas.cli.progress import open_line_display
        from tinymlaas.client.reports.progress.condensed import CondensedProgress
        from tinymlaas.contract.progress import Silent

        console = terminal.live_console()
        if console is not None:
            from tinymlaas.client.reports.progress.spinner import open_spinner_display

            with open_spinner_display(console) as live:
                yield live if details else CondensedProgress(live, is_live=True)
        elif self.as_json:
            yield Silent()
        else:
            with open_line_display(once=not details) as lines:
                yield lines if details else CondensedProgress(lines, is_live=False)

    def line(self, text: str) -> None:
        """Print `text` on one line, however narrow the terminal is."""
        terminal.write(sys.stdout, text)

    def facts(self, facts: Iterable[tuple[str, str]]) -> None:
        """Print a line for each label and its text, folded to the terminal's width."""
        import textwrap

        width = max(terminal.terminal_width() - _LABEL_COLUMNS, _LABEL_COLUMNS)
        for label, text in facts:
            first, *later_lines = textwrap.wrap(text, width, break_on_hyphens=False) or [""]
            self.line(f"{label:<{_LABEL_COLUMNS}}{first}")
            for part in later_lines:
                self.line(f"{'':<{_LABEL_COLUMNS}}{part}")

    def columns(self, rows: Iterable[Sequence[str]]) -> None:
        """Print a line for each row, with its cells aligned and never folded."""
        rows = list(rows)
        widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
        for row in rows:
            self.line("  ".join(map(str.ljust, row, widths)).rstrip())

    def show(self, *parts: RenderableType) -> None:
        """Print tables and other parts that `rich` lays out, one below the other."""
        console = terminal.console()
        for part in parts:
            console.print(part, crop=False)

    def notices(self, notices: Iterable[str]) -> None:
        """Print notes for the user on stderr, warnings first."""
        from tinymlaas.contract.levels import put_warnings_first

        for notice in put_warnings_first(notices):
            terminal.write(sys.stderr, f"note: {escape_controls(notice)}")

    def reasons(self, kind: str, reasons: Iterable[str]) -> None:
        """Print each reason on its own line on stderr, prefixed with `kind`, such as "error"."""
        for reason in reasons:
            terminal.write(sys.stderr, f"{kind}: {escape_controls(reason)}")

    def json(self, value: Model) -> None:
        """Print `value` as one JSON object on stdout, in ASCII for any encoding of the terminal."""
        import json

        from tinymlaas.contract.results.report import to_json_output

        terminal.write(sys.stdout, json.dumps(to_json_output(value), indent=2))
