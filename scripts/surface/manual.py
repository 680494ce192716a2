"""Selects the part of a tree's surface that its manual shows."""

from __future__ import annotations

import re
from pathlib import Path

from scripts.surface.listing import Part, owner_of

# These pages are about the project's own code, or about earlier releases.
_OTHER_PAGES = ("how-it-works.md", "upgrades.md")
_OTHER_FOLDERS = ("adr", "design")
_CODE = re.compile(r"```.*?```|`[^`\n]+`", re.S)
_NAME = re.compile(r"[\w-]*\w")
# A module's C names and files begin with the module's own name, which differs from page to page.
_MODULE_PREFIX = re.compile(r"^[A-Za-z]*(?=[_-])")


def read_shown_names(root: Path) -> frozenset[str]:
    """Return the names in the manual's code blocks and code spans, and in the examples."""
    pages = (root / "README.md", *root.glob("docs/**/*.md"), *root.glob("examples/**/*.md"))
    code = [
        span
        for page in pages
        if page.name not in _OTHER_PAGES and page.parent.name not in _OTHER_FOLDERS
        for span in _CODE.findall(page.read_text(encoding="utf-8"))
    ]
    for suffix in ("py", "c", "cpp", "ino"):
        code += [path.read_text(encoding="utf-8") for path in root.glob(f"examples/**/*.{suffix}")]
    # For details, the manual refers to the headers that firmware includes.
    for header in ("agent.h", "agent_port.h", "agent_inference.h", "updater.h"):
        code += [path.read_text(encoding="utf-8") for path in root.glob(f"tinymlaas/**/{header}")]
    names = set(_NAME.findall("\n".join(code)))
    # The manual offers each schema through the command or message that it describes.
    names |= {path.name.partition(".")[0] for path in root.glob("tinymlaas/**/*.schema.json")}
    return frozenset(names | {_MODULE_PREFIX.sub("", name) for name in names})


def select_shown(part: Part, shown_names: frozenset[str]) -> Part:
    """Return the things whose last name is shown, unless they belong to a thing that is not.

    A required argument or field stays with its owner, since no program can leave it out.
    """
    selection: Part = {}
    for name, facts in sorted(part.items()):
        owner = owner_of(name)
        if owner in part and owner not in selection:
            continue
        last_name = re.sub(r"^(net|NET)(?=[_-])", "", _NAME.findall(name)[-1])
        is_special_method = last_name.startswith("__")
        if last_name in shown_names or is_special_method or facts.get("required"):
            selection[name] = facts
    return selection
