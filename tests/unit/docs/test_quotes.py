"""The messages that the runbooks and the troubleshooting page quote exist in the code."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator

import pytest

from tests.support.project.project import ROOT

FOLDERS = ("tinymlaas", "broker", "scheduler", "storage", "workers")
RUNBOOKS = (ROOT / "docs/farm/runbooks.md").read_text(encoding="utf-8")
# Words in backticks that no command, path or name begins with.
QUOTED = re.compile(
    r"`((?:a|the|no|internal|cannot|does|refuses|job|RabbitMQ) ?[^`]* [^`]*|refuses: …)`"
)
TROUBLESHOOTING = (ROOT / "docs/start/troubleshooting.md").read_text(encoding="utf-8")
# The first cell of each row of its tables.
MESSAGES = re.findall(r"^\| `([^`]+)` \|", TROUBLESHOOTING, re.MULTILINE)


def phrases(tree: ast.AST) -> Iterator[str]:
    """Yield the texts of a module, with `…` for what is put into them, but no docstrings."""
    docstrings = {node.value for node in ast.walk(tree) if isinstance(node, ast.Expr)}
    for node in ast.walk(tree):
        if node in docstrings:
            continue
        if isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield node.value
        elif isinstance(node, ast.JoinedStr):
            yield "".join(
                str(part.value) if isinstance(part, ast.Constant) else "…" for part in node.values
            )


@pytest.fixture(scope="module")
def said() -> str:
    files = [file for folder in FOLDERS for file in (ROOT / folder).rglob("*.py")]
    return "\n".join(text for file in files for text in phrases(ast.parse(file.read_bytes())))


@pytest.mark.parametrize("quoted", sorted(set(QUOTED.findall(RUNBOOKS))))
def test_message_quoted_in_a_runbook_exists_in_the_code(quoted: str, said: str) -> None:
    for part in filter(None, (part.strip() for part in quoted.split("…"))):
        assert part in said


def test_runbooks_quote_several_messages() -> None:
    assert len(set(QUOTED.findall(RUNBOOKS))) > 8


@pytest.mark.parametrize("message", MESSAGES)
def test_a_message_of_the_troubleshooting_page_is_in_the_source(message: str, said: str) -> None:
    parts = (re.escape(part.strip()) for part in message.split("…") if part.strip())
    assert re.search(".*".join(parts), said), "no string has these parts in this order"


def test_every_row_of_the_troubleshooting_page_is_checked() -> None:
    rows = re.findall(r"^\| (?!message |--- )", TROUBLESHOOTING, re.MULTILINE)
    assert len(MESSAGES) == len(rows) >= 50
