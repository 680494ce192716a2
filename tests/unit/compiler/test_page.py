"""The page on adding an operator quotes the code as it is."""

from tests.support.docs.pages import blocks
from tests.support.project.project import ROOT


def test_add_operator_page_excerpts_match_the_sources():
    page = (ROOT / "docs" / "design" / "add-an-operator.md").read_text()
    folders = (ROOT / "tinymlaas/compiler", ROOT / "tinymlaas/models/graph")
    files = [file for folder in folders for file in folder.rglob("*")]
    code = " ".join(" ".join(f.read_text().split()) for f in files if f.suffix in (".py", ".j2"))
    excerpts = [
        " ".join(each.split()) for each in (*blocks(page, "python"), *blocks(page, "jinja"))
    ]
    assert len(excerpts) == 11
    assert [each for each in excerpts if each not in code] == []
