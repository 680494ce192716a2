"""Finds a source tree in the folder that a user names: the tree itself, or an SDK with one."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path

UNKNOWN = "unknown"
# These read the XML description of a CMSIS pack, Arm's format for software packages.
_COMMENT = re.compile(r"<!--.*?-->", re.DOTALL)
_RELEASE = re.compile(r"""<release\b[^>]*?\bversion\s*=\s*["'](\d[0-9A-Za-z.-]{0,40})""")


@dataclass(frozen=True)
class TreeUse:
    """A vendor source tree that a compiler locates through an environment `variable`.

    `root` is None if the variable is not set. The sandbox must be able to read `root` and `more`.
    `how` tells users what to set the variable to.
    """

    title: str
    variable: str
    how: str
    root: Path | None = None
    release: str = ""
    more: tuple[Path, ...] = ()

    def __str__(self) -> str:
        """Return a line that says where the vendor's sources are, or how to supply them."""
        if self.root is None:
            return f"no {self.title}: {self.how}"
        release = "of unknown version" if self.release == UNKNOWN else self.release
        return f"{self.title} {release} in {self.root}"


def resolve_folder(text: str) -> Path:
    """Resolve a folder given in an environment variable, expanding a leading ``~``."""
    return Path(text).expanduser().resolve()


def find(
    folder: Path, patterns: Iterable[str], proof: str, release: Callable[[Path], str]
) -> Path | None:
    """Find a source tree in `folder`: the first of the glob `patterns` with the file `proof`.

    Of several that match one pattern, such as the versions of a pack, it is the newest `release`.
    """
    for pattern in ("", *patterns):
        matches = sorted(folder.glob(pattern)) if pattern else [folder]
        if trees := [match for match in matches if _has_file(match, proof)]:
            return max(trees, key=lambda tree: _release_sort_key(release(tree))).resolve()
    return None


def _has_file(folder: Path, name: str) -> bool:
    try:
        return (folder / name).is_file()
    except OSError:  # a neighbour of the tree that the user may not enter
        return False


def _release_sort_key(release: str) -> tuple[list[int], bool, bool]:
    """Return a key that sorts by number, and then ``7.0.0-rc1`` < ``7.0.0`` < ``7.0.0+later``."""
    # Split before the first character that is neither a digit nor a dot.
    numbers, rest = re.split(r"(?![\d.])", release, maxsplit=1)
    return [int(n) for n in numbers.split(".") if n], not rest.startswith("-"), bool(rest)


def read_pack_version(root: Path, description: str) -> str | None:
    """Return the version in a CMSIS pack's `description`, which lists the newest release first.

    In a git checkout of CMSIS-NN before 8.1 it is 0.0.0, which means nothing.
    """
    if not (root / description).is_file():
        return None
    match = _RELEASE.search(_COMMENT.sub("", (root / description).read_text(errors="replace")))
    return match[1] if match and match[1] != "0.0.0" else None


def version_of(release: str, digest: str) -> str:
    """Return a tree's version: its `release`, and the `digest` that tells patched copies apart."""
    return f"{release}{'.' if '+' in release else '+'}tree.{digest[:12]}"


def licences(root: Path) -> list[Path]:
    """Return the licence files at the top of a tree."""
    names = ("LICENSE*", "COPYING*", "NOTICE*")
    return sorted(path for name in names for path in root.glob(name) if path.is_file())
