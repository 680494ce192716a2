"""Nothing installs tinymlaas by its bare name, which on an index is nobody's or a stranger's."""

from __future__ import annotations

import re

import pytest

from tests.support.project.project import ROOT, tracked

_INSTALLS = r"\b(?:pip3?|pipx|conda|uv(?: pip| tool)?|poetry) (?:install|add|run)\b|\buvx\b"
_NAME = r"""[ '"]tinymlaas(?:\[[^\]]*\])?(?![\w/\[-]|\s*@)"""
BARE = re.compile(rf"(?:{_INSTALLS})(?: +-[^\s`]+)* *{_NAME}")


@pytest.mark.parametrize(
    ("line", "bare"),
    [
        ("`pip install 'tinymlaas[client]'` is enough", True),
        ("python -m pip install -U tinymlaas==0.1", True),
        ("uvx tinymlaas boards", True),
        ("pip install 'tinymlaas[laptop] @ git+file:///a/clone'", False),
        ("pip install tinymlaas-0.1.0-py3-none-any.whl", False),
        ("pip install '.[laptop]'", False),
    ],
)
def test_install_by_bare_package_name_is_detected(line: str, bare: bool) -> None:
    assert bool(BARE.search(line)) == bare


def test_no_page_or_script_installs_by_bare_package_name() -> None:
    files = (path for path in tracked() if path.parts[0] != "tests" and (ROOT / path).is_file())
    texts = {str(path): (ROOT / path).read_text("utf-8", "replace") for path in files}
    assert [name for name, text in texts.items() if BARE.search(text)] == []
