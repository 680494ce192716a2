"""What the documents point at is there."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.support.project.project import ROOT, packages, tracked
from tinymlaas import __version__

PAGES = [path for path in tracked() if path.suffix == ".md"]
DECISIONS = sorted((ROOT / "docs" / "adr").glob("[0-9]*.md"))
FOLDERS = "|".join([*packages(), "scripts", "tests", "docs", "examples", "benchmarks"])


@pytest.mark.parametrize("page", PAGES, ids=str)
def test_documentation_links_resolve(page: Path) -> None:
    text = (ROOT / page).read_text(encoding="utf-8")
    text = re.sub(r"`[^`\n]+`", "", text)  # a pattern in a code span is no link
    links = [link.split("#")[0] for link in re.findall(r"\]\(([^)\s]+)\)", text)]
    local = [link for link in links if link and not link.startswith(("https:", "http:"))]
    missing = [link for link in local if not (ROOT / page.parent / link).exists()]
    assert not missing


@pytest.mark.parametrize("page", PAGES, ids=str)
def test_file_paths_in_inline_code_exist(page: Path) -> None:
    text = (ROOT / page).read_text(encoding="utf-8")
    named = re.findall(rf"`((?:{FOLDERS})/[\w./-]*)`", text)
    missing = [name for name in named if not (ROOT / name).exists()]
    assert not missing


def test_decision_records_are_numbered_and_short() -> None:
    assert len({int(record.name[:4]) for record in DECISIONS}) == len(DECISIONS)
    for record in DECISIONS:
        text = record.read_text(encoding="utf-8")
        assert text.startswith(f"# {record.name[:4]}: ")
        sections = text.split("\n## ")  # a record that others were merged into has several
        assert all(len(section.splitlines()) < 25 for section in sections), record.name
        assert all(f"**{part}" in text for part in ("Decided.", "Why.", "Follows."))


def status_of(record: Path) -> str:
    (status,) = re.findall(r"^\*\*Status\.\*\* (.*)\.$", record.read_text(encoding="utf-8"), re.M)
    return str(status)


@pytest.mark.parametrize("record", DECISIONS, ids=lambda record: record.name[:4])
def test_a_decision_is_accepted_or_names_the_later_ones_that_change_it(record: Path) -> None:
    link = r"\[(\d{4})\]\(([\w-]+\.md)\)"
    status = status_of(record)
    assert re.fullmatch(rf"Accepted|Amended by {link}((, | and ){link})*", status)
    for number, name in re.findall(link, status):
        assert record.with_name(name) in DECISIONS
        assert name[:4] == number > record.name[:4]


def test_the_index_lists_every_decision_in_order_with_its_status() -> None:
    index = (ROOT / "docs" / "adr" / "index.md").read_text(encoding="utf-8")
    rows = []
    for record in DECISIONS:
        title = record.read_text(encoding="utf-8").partition("\n")[0].partition(": ")[2]
        rows.append(f"| [{record.name[:4]}]({record.name}) | {title} | {status_of(record)} |")
    assert re.findall(r"^\| \[.*", index, re.M) == rows


def test_package_changelog_and_manual_name_one_version() -> None:
    assert f'\nversion = "{__version__}"\n' in (ROOT / "pyproject.toml").read_text(encoding="utf-8")
    assert f"\n## {__version__}\n" in (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
    for page in ("gitops.md", "container-images.md", "windows-macos.md"):
        text = (ROOT / "docs" / page).read_text(encoding="utf-8")
        assert set(re.findall(r"[ :=v](\d+\.\d+\.\d+)\b(?!\.)", text)) == {__version__}, page
