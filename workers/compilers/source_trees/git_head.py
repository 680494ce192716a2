"""Reads which commit a checkout is at, as gitrepository-layout(5) describes it.

git itself may be missing, and refuses a repository that belongs to another user.
"""

from __future__ import annotations

import re
from pathlib import Path

_COMMIT = re.compile(r"[0-9a-f]{40,64}")


def git_folders(root: Path) -> tuple[Path, ...]:
    """Return the git folder of the checkout `root`, and the one that worktrees share."""
    git_folder = root / ".git"
    if git_folder.is_file():  # a submodule or a worktree
        git_folder = root / _read_or_empty(git_folder).removeprefix("gitdir:").strip()
    if not (git_folder / "HEAD").is_file():
        return ()
    return git_folder.resolve(), (git_folder / _read_or_empty(git_folder / "commondir")).resolve()


def read_head_commit(root: Path) -> str | None:
    """Return the hash of a git checkout's HEAD; None unless `root` is the top of a checkout."""
    if not (folders := git_folders(root)):
        return None
    git_folder, shared = folders
    head = _read_or_empty(git_folder / "HEAD")
    if head.startswith("ref:"):
        name = head.removeprefix("ref:").strip()
        # A branch is a file of its own, or a line "<hash> <name>" in packed-refs.
        packed = (line.split() for line in _read_or_empty(shared / "packed-refs").splitlines())
        head = _read_or_empty(shared / name) or next((w[0] for w in packed if w[1:] == [name]), "")
    return head if _COMMIT.fullmatch(head) else None


def _read_or_empty(path: Path) -> str:
    try:
        return path.read_text(errors="replace").strip()
    except OSError:
        return ""
