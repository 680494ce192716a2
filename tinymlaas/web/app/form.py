"""Renders the page for compiling, with a field for each option of a job."""

from __future__ import annotations

from collections import defaultdict
from enum import Enum
from functools import cache
from pathlib import Path

from jinja2 import Environment

from tinymlaas.contract.requests import options
from tinymlaas.contract.requests.options import OPTIONS, Option, flag

_SECTION_OF_GROUP: dict[str | None, str] = {
    options.BOARD: "Board",
    options.INTEGERS: "Samples",
    options.CHOICE: "Limits",
    options.JOB: "The job",
}
_SECTION_OF_OPTION = {
    **{"data": "Samples", "sequence": "Samples", "accept_loss": "Limits"},
    **dict.fromkeys(("fastest", "student"), "Limits"),
    **dict.fromkeys(("options", "first", "budget"), "Compiler"),
    # The page has lists of its own for the first two, and other fields set `race`.
    **dict.fromkeys(("compiler", "objective", "race"), ""),
}
_FILES = (*options.FILES, options.FEATURES, options.CLASSES)
_MAX_BOARD_VALUE_LENGTH = 64  # as `GET /v1/boards` takes


@cache
def render_page() -> bytes:
    """Return the page's HTML."""
    sections = defaultdict(list)
    for name, option in OPTIONS.items():
        usual = _SECTION_OF_GROUP.get(option.group, "Details of the model")
        sections[_SECTION_OF_OPTION.get(name, usual)].append(_describe_field(name, option))
    source = Path(__file__).with_name("index.html").read_text("utf-8")
    template = Environment(autoescape=True, trim_blocks=True).from_string(source)
    return template.render(sections=sections).encode()


def _describe_field(name: str, option: Option) -> tuple[object, ...]:
    """Return a field's name, control, label, help, HTML attributes and choices."""
    control, text, choices = "text", option.help, list[Enum]()
    if isinstance(option.default, bool):
        control = "checkbox"
    elif isinstance(option.default, Enum):
        control, choices = "select", list(type(option.default))
    elif option.written in _FILES:
        control = "file"
    elif option.written in options.REPEATABLE:
        control, text = "textarea", f"{text} One {option.written} on each line."
    elif "," in option.written:
        text = f"{text} Write {option.written}"
    attributes = {
        **{"id": name, "name": name, "aria-describedby": f"{name}-help"},
        "data-flags": flag(name).removeprefix("--"),
        "maxlength": _MAX_BOARD_VALUE_LENGTH if option.group == options.BOARD else None,
    }
    label = option.label or name.replace("_", " ").capitalize()
    return name, control, label, text, attributes, choices
