"""Links written for the repository lead to the right pages of the site."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from scripts import docs_hook


def turned(uri: str, markdown: str) -> str:
    page: Any = SimpleNamespace(file=SimpleNamespace(src_uri=uri))
    nothing: Any = None
    return docs_hook.on_page_markdown(markdown, page=page, config=nothing, files=nothing)


@pytest.mark.parametrize(
    ("uri", "link", "there"),
    [
        ("index.md", "farm/store.md#pins", "farm/store.md#pins"),
        ("index.md", "../CHANGELOG.md#new", "changelog.md#new"),
        ("changelog.md", "docs/farm/store.md#pins", "farm/store.md#pins"),
        ("changelog.md", "README.md", "index.md"),
        ("changelog.md", "changelogs/", "source/changelogs/index.md"),
        ("source/changelogs/0.8.0.md.md", "../docs/farm/store.md", "../../farm/store.md"),
        ("reference/messages.md", "../../asyncapi.yaml", "../source/asyncapi.yaml.md"),
        ("index.md", "../examples/plugin/", "source/examples/plugin/index.md"),
        ("source/examples/plugin/index.md", "elementwise.py", "elementwise.py.md"),
        ("source/examples/publish/README.md.md", "../../docs/index.md", "../../../index.md"),
        ("farm/store.md", "../screenshots/overview.png", "../screenshots/overview.png"),
        ("index.md", "https://example.com/x", "https://example.com/x"),
        ("index.md", "gone.md", "gone.md"),
        ("index.md", "#roles", "#roles"),
    ],
)
def test_repository_link_is_rewritten_for_the_site(uri: str, link: str, there: str) -> None:
    assert turned(uri, f"see [it]({link}).") == f"see [it]({there})."


def test_links_in_code_blocks_are_not_rewritten() -> None:
    code = "```\n[x](../CHANGELOG.md)\n```"
    assert turned("index.md", f"{code}\n[x](../CHANGELOG.md)") == f"{code}\n[x](changelog.md)"


def test_site_uri_and_repository_path_round_trip() -> None:
    for path in ("SECURITY.md", "docs/farm/store.md", "examples/plugin", "asyncapi.yaml"):
        assert docs_hook.repository_path(docs_hook.site_uri(path)) == path
