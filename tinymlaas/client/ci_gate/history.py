"""Finds the commit to compare with, and copies its files out of git."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterable
from pathlib import Path

from tinymlaas.contract.errors import Failure, UsageError

_FETCH_ADVICE = "fetch more history (GitHub: fetch-depth: 0, GitLab: GIT_DEPTH: 0)"


class Repository:
    """A git repository whose work tree is at `root`."""

    def __init__(self, root: Path) -> None:
        """Remember the work tree's `root`; git is not run yet."""
        self.root = root

    @classmethod
    def find_containing(cls, folder: Path) -> Repository | None:
        """Return the git repository that contains the resolved `folder`, or None."""
        return next((cls(up) for up in (folder, *folder.parents) if (up / ".git").exists()), None)

    def resolve_commit(self, revision: str) -> str:
        """Resolve a git revision, such as a branch name, to a commit hash.

        Raises:
            UsageError: there is none.
        """
        commit = self._try_resolve_commit(revision)
        if commit is None:
            raise UsageError(
                f"git cannot find the commit {revision[:80]}: check the name, or {_FETCH_ADVICE}"
            )
        return commit

    def find_baseline_commit(self, files: Iterable[Path]) -> str | None:
        """Return the baseline commit: HEAD if any of `files` has changed since, else its parent.

        The result is None if there is no such commit.

        Raises:
            UsageError: the parent was not cloned.
        """
        head = self._try_resolve_commit("HEAD")
        paths = [path for file in files if (path := self._relative_path_or_none(file))]
        if head is None or self._run_git("diff", "--name-only", head, "--", *paths):
            return head
        parent = self._try_resolve_commit("HEAD~1")
        # A commit that names a parent which git cannot find is the end of a shallow clone.
        if parent is None and b"\nparent " in self._run_git("cat-file", "commit", head):
            raise UsageError(f"this clone does not have the previous commit: {_FETCH_ADVICE}")
        return parent

    def copy_from_commit(self, commit: str, file: Path, into: Path) -> Path | None:
        """Copy a file or folder as it was in `commit`; return the copy, None if git has none."""
        path = self._relative_path_or_none(file)
        members = self._list_files(commit, path, "-r") if path else []
        if path is None or not members:
            return None
        for member in members:
            self._extract_file(commit, member, into)
        if path.lower().endswith(".onnx") and members == [path]:
            model = (into / path).read_bytes()  # it names the files that have its weights
            for sibling in self._list_files(commit, f"{Path(path).parent}/"):
                if Path(sibling).name.encode(errors="replace") in model:
                    self._extract_file(commit, sibling, into)
        return into / path

    def _relative_path_or_none(self, file: Path) -> str | None:
        real = file.resolve()
        return real.relative_to(self.root).as_posix() if real.is_relative_to(self.root) else None

    def _list_files(self, commit: str, path: str, *options: str) -> list[str]:
        """Return the regular files that git has under `path` in `commit`."""
        listing = self._run_git("ls-tree", "-z", *options, commit, "--", path)
        lines = listing.decode(errors="surrogateescape").split("\0")
        # A line begins with the mode, which is 100644 or 100755 for a regular file.
        file_paths = (line.partition("\t")[2] for line in lines if line.startswith("100"))
        return [file_path for file_path in file_paths if ".." not in Path(file_path).parts]

    def _extract_file(self, commit: str, path: str, into: Path) -> None:
        target = into / path
        if not target.exists():
            target.parent.mkdir(parents=True, exist_ok=True)
            # With filters, a file of Git LFS comes as its content.
            target.write_bytes(self._run_git("cat-file", "--filters", f"{commit}:{path}"))

    def _try_resolve_commit(self, revision: str) -> str | None:
        arguments = ("--quiet", "--verify", "--end-of-options", f"{revision}^{{commit}}")
        return self._run_git("rev-parse", *arguments).decode().strip() or None

    def _run_git(self, *arguments: str) -> bytes:
        if shutil.which("git") is None:
            raise Failure("git is not installed: apt-get install git")
        command = ["git", "--literal-pathspecs", *arguments]
        done = subprocess.run(command, cwd=self.root, capture_output=True, check=False)
        # With --quiet, status 1 only means that the revision does not exist.
        if done.returncode and not (done.returncode == 1 and "--quiet" in arguments):
            raise Failure(
                f"git {arguments[0]}: {done.stderr.decode(errors='replace')}. Check the repository "
                "with 'git status'"
            )
        return done.stdout
