"""Renders templates to HTML; all text is escaped, and invisible characters are written out."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from jinja2 import Environment, FileSystemLoader, StrictUndefined
from markupsafe import Markup

from tinymlaas.client.reports import report_text
from tinymlaas.client.reports.report_text import sanitise
from tinymlaas.contract.models.left_out import format_left_out
from tinymlaas.contract.names import display_name
from tinymlaas.contract.results.report import NOT_APPLICABLE, name_of
from tinymlaas.data.evaluate.text import describe_gaps
from tinymlaas.system.template_cache import TemplateCache

FOLDER = Path(__file__).parent
STYLE_SHEET = FOLDER / "static" / "style.css"
"""The style that the report shares with the pages of a farm."""
_SHORT_JOB_ID_CHARS = 12
# The symbol for each state. U+FE0E asks for the plain glyph instead of an emoji.
_SIGNS = {
    "queued": "○",
    "waiting": "○",
    "planning": "◔",
    "training": "◔",
    "compiling": "◐",
    "running": "◐",
    "done": "✓",
    "verified": "✓",
    "near": "≈",
    "evaluated": "≈",
    "undecided": "△",
    "built": "△",
    "failed": "✕",
    "rejected": "⊘",
    "quarantined": "⚠\ufe0e",
    "cancelled": "–",
    "skipped": "–",
    NOT_APPLICABLE: "–",
    "online": "✓",
    "offline": "○",
    "paused": "‖",
    "stopped": "–",
    "back": "←",
}


class Templates:
    """All templates, compiled once; safe to share between threads."""

    def __init__(self, *folders: Path) -> None:
        """Set up Jinja for the report's templates and those in `folders`, loaded on first use."""
        self._known = Environment(
            loader=FileSystemLoader([*folders, FOLDER / "templates"]),
            bytecode_cache=TemplateCache(FOLDER / "__pycache__", __file__),
            autoescape=True,
            undefined=StrictUndefined,
            finalize=_escape_if_text,
            trim_blocks=True,
            lstrip_blocks=True,
        )
        self._known.filters |= {
            "clock": format_clock_time,
            "digits": report_text.format_3_digits,
            "display_name": display_name,
            "duration": report_text.format_duration,
            "iso": format_iso_time,
            "left_out": format_left_out,
            "gaps": describe_gaps,
            "name": name_of,
            "number": report_text.number,
            "reference": report_text.describe_reference,
            "short": _shorten_job_id,
            "sign": lambda state: _SIGNS.get(str(state), "·"),
            "took": format_duration,
        }

    def render_page(self, name: str, **facts: Any) -> bytes:
        """Return the page that the template `name` makes of `facts`."""
        return self._known.get_template(name).render(**facts).encode()


def format_clock_time(time: datetime) -> str:
    """Format a time as ``HH:MM:SS UTC``."""
    return f"{time.astimezone(UTC):%H:%M:%S} UTC"


def format_iso_time(time: datetime) -> str:
    """Return date and time as RFC 3339 has them."""
    return f"{time.astimezone(UTC):%Y-%m-%dT%H:%M:%SZ}"


def format_duration(value: float) -> str:
    """Format a duration for the status page, to a tenth of a second if it is under 10 s."""
    return f"{value:.1f} s" if value < 10 else report_text.format_duration(value)


def _escape_if_text(value: object) -> object:
    return sanitise(value) if isinstance(value, str) and not isinstance(value, Markup) else value


def _shorten_job_id(job_id: str) -> str:
    return job_id if len(job_id) <= _SHORT_JOB_ID_CHARS + 1 else f"{job_id[:_SHORT_JOB_ID_CHARS]}…"
