"""What the documents point at is there."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.support.project.project import ROOT, packages, tracked
from tinymlaas import __version__

PAGES = [path for path in tracked() if path.suffix == ".md"]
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


def test_the_index_of_the_design_lists_every_page() -> None:
    folder = ROOT / "docs" / "design"
    links = re.findall(r"\]\(([\w-]+\.md)\)", (folder / "index.md").read_text(encoding="utf-8"))
    assert {"index.md", *links} == {page.name for page in folder.glob("*.md")}


def test_each_section_of_the_navigation_is_one_folder_with_all_its_pages() -> None:
    navigation = (ROOT / "mkdocs.yml").read_text(encoding="utf-8").partition("\nnav:\n")[2]
    for section in navigation.split("\n  - ")[1:]:
        pages = {ROOT / "docs" / name for name in re.findall(r"\S+/\S+\.md", section)}
        (folder,) = {page.parent for page in pages}
        assert pages == set(folder.glob("*.md"))
    assert [page.name for page in (ROOT / "docs").glob("*.md")] == ["index.md"]


def test_the_changelog_names_each_step_of_the_latest_upgrade() -> None:
    guide = (ROOT / "docs/reference/upgrades.md").read_text(encoding="utf-8")
    latest_upgrade = guide.split("\n## ")[1]
    steps = re.findall(r"^#### (.*)", latest_upgrade, re.M)
    anchors = {re.sub(r"[^\w -]", "", step.lower()).replace(" ", "-") for step in steps}
    changelog = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
    latest_changes = changelog.split("\n## ")[1]
    assert set(re.findall(r"upgrades\.md#([\w-]+)", latest_changes)) == anchors


def test_package_changelog_and_manual_name_one_version() -> None:
    assert f'\nversion = "{__version__}"\n' in (ROOT / "pyproject.toml").read_text(encoding="utf-8")
    changelog = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
    assert re.findall(r"^## (?!Unreleased$)(.*)", changelog, re.M) == [__version__], (
        "others: changelogs/"
    )
    for page in ("farm/gitops.md", "farm/container-images.md", "start/install.md"):
        text = (ROOT / "docs" / page).read_text(encoding="utf-8")
        assert set(re.findall(r"[ :=v](\d+\.\d+\.\d+)\b(?!\.)", text)) == {__version__}, page
